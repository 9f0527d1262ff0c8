//! Tests what applications and agents ask about databases and branches.

use covenant_codec::ids;
use covenant_proto::v1::action_service_client::ActionServiceClient;
use covenant_proto::v1::agent_service_client::AgentServiceClient;
use covenant_proto::v1::saga_service_client::SagaServiceClient;

use crate::agents::*;
use crate::played::*;

const ANOTHER_LOG: covenant_rules::Lineage = covenant_rules::Lineage(7);

#[tokio::test]
async fn a_database_is_described_also_after_a_restart_while_its_agent_is_away() {
    let (coordinator, mut orders) = start_with_database().await;
    let connected = coordinator.attend(ORDERS, "", Vec::new()).await;
    let refused = coordinator.database("odrers").await.unwrap_err();
    assert_status(&refused, Code::FailedPrecondition, Some("DATABASE_UNKNOWN"));
    assert!(refused.message().contains("are orders. Correct"), "{refused}");
    let before = coordinator.database(ORDERS).await.unwrap();
    assert_eq!(
        before.identity,
        coordinator.hello(ORDERS, 1).hello.unwrap().lineage
    );
    let branch = coordinator.begin(1).await;
    let xid = coordinator.commit_branch(&branch, &mut orders).await;
    let log = async |coordinator: &Coordinator| {
        let database = ORDERS.to_owned();
        let answer = coordinator.agents().get_log(GetLogRequest { database }).await;
        let GetLogResponse {
            log,
            joined,
            acknowledged,
            ..
        } = answer.unwrap().into_inner();
        (log, joined, acknowledged)
    };
    assert_eq!(log(&coordinator).await, (before.log, true, Some(ids::xid(xid))));

    drop((orders, connected));
    let coordinator = coordinator.restart().await;
    let after = coordinator.database(ORDERS).await.unwrap();
    assert_eq!((after.log, after.identity), (before.log, before.identity));
    assert_eq!(log(&coordinator).await, (before.log, false, Some(ids::xid(xid))));
    let told = committed(&coordinator, xid).await;
    assert_eq!(told.operation, list(std::slice::from_ref(&branch)).operation);
    assert_eq!(coordinator.judge(&branch, false).await.xid, Some(ids::xid(xid)));
    coordinator.stop().await;
}

async fn committed(coordinator: &Coordinator, xid: Xid) -> GetCommittedOperationResponse {
    let request = GetCommittedOperationRequest {
        database: ORDERS.to_owned(),
        xid: Some(ids::xid(xid)),
    };
    let answer = coordinator.agents().get_committed_operation(request).await;
    answer.unwrap().into_inner()
}

/// The refusal of a request, which must be the same on a stream of calls.
async fn refusal(coordinator: &Coordinator, request: ExecuteRequest) -> Status {
    let refused = in_time(coordinator.send(request.clone())).await.unwrap_err();
    let (number, execute) = (1, Some(request));
    let frame = ExecuteManyRequest {
        calls: vec![NumberedCall { number, execute }],
        left: Vec::new(),
    };
    let answers = coordinator.caller().execute_many(tokio_stream::once(frame)).await;
    let frame = in_time(answers.unwrap().into_inner().message()).await;
    let answer = frame.unwrap().unwrap().answers.remove(0).answer;
    assert!(
        matches!(&answer, Some(numbered_answer::Answer::Error(error)) if error.message == refused.message()),
        "{answer:?}"
    );
    refused
}

#[tokio::test]
async fn a_list_that_is_malformed_or_would_not_run_is_refused() {
    let (coordinator, mut orders) = start_with_database().await;
    let branch = coordinator.begin(1).await;
    let changed = |change: &dyn Fn(&mut ExecuteRequest)| {
        let mut request = commit_of(&branch);
        change(&mut request);
        request
    };
    let named = |participant: String, branches: &[BranchId]| Branch {
        participant,
        ..list(branches)
    };
    let foreign = BranchId {
        log: ANOTHER_LOG,
        ..branch.clone()
    };
    let other_list = named("stock".into(), std::slice::from_ref(&foreign));
    let long_lists = Vec::from_iter((0..9).map(|at| named(format!("d{at}"), &vec![branch.clone(); 32])));
    for (request, words) in [
        (changed(&|one| one.transaction_id = "T".into()), "32 hex digits"),
        (
            changed(&|one| one.branches[0].operation = "covenant-sql/2".into()),
            "cannot be read",
        ),
        (
            changed(&|one| one.created.as_mut().unwrap().seconds += 1),
            "the same time",
        ),
        (
            changed(&|one| one.branches.push(other_list.clone())),
            "all must name one",
        ),
        (
            changed(&|one| one.branches = long_lists.clone()),
            "MAX_LISTS_BYTES is 4096",
        ),
    ] {
        let refused = refusal(&coordinator, request).await;
        assert_status(&refused, Code::InvalidArgument, Some("INVALID_ARGUMENT"));
        assert!(refused.message().contains(words), "{refused}");
    }
    let refused = refusal(&coordinator, commit_of(&foreign)).await;
    assert_status(&refused, Code::FailedPrecondition, Some("OTHER_LOG"));
    let old = BranchId {
        created: 1,
        ..branch.clone()
    };
    let refused = refusal(&coordinator, commit_of(&old)).await;
    assert_status(&refused, Code::FailedPrecondition, Some("NOT_RUN"));
    assert!(
        refused.message().contains("before this coordinator's log"),
        "{refused}"
    );

    // None of them left a record, and a retained outcome is answered whichever log the list names.
    coordinator.commit_branch(&branch, &mut orders).await;
    let again = coordinator.send(commit_of(&branch)).await.unwrap();
    assert_eq!(again.outcome(), Outcome::Committed);
    let refused = refusal(&coordinator, commit_of(&foreign)).await;
    assert_status(&refused, Code::AlreadyExists, Some("OTHER_CONTENT"));
    coordinator.stop().await;
}

#[tokio::test]
async fn sagas_and_one_phase_commit_refuse_a_list() {
    let (coordinator, _orders) = start_with_database().await;
    let Branch {
        participant,
        operation,
    } = list(&[coordinator.begin(1).await]);
    let one_phase = ExecuteOnePhaseRequest {
        transaction_id: "T".into(),
        participant: participant.clone(),
        operation: operation.clone(),
        cancel: false,
    };
    let mut actions = ActionServiceClient::new(coordinator.channel.clone());
    let one_phase = actions.execute_one_phase(one_phase).await.unwrap_err();
    let branch = StepBranch {
        participant,
        operation,
        ..Default::default()
    };
    let step = SagaStep {
        name: "a".into(),
        kind: StepKind::NoUndo.into(),
        forward: Some(StepWork {
            branches: vec![branch],
            ..Default::default()
        }),
        ..Default::default()
    };
    let (name, steps) = ("s".into(), vec![step]);
    let start = StartSagaRequest {
        saga_id: "S".into(),
        created: Some(std::time::SystemTime::now().into()),
        definition: Some(SagaDefinition { name, steps }),
        ..Default::default()
    };
    let mut sagas = SagaServiceClient::new(coordinator.channel.clone());
    for refused in [one_phase, sagas.start_saga(start).await.unwrap_err()] {
        assert_status(&refused, Code::InvalidArgument, Some("INVALID_ARGUMENT"));
        assert!(refused.message().contains("only Execute"), "{refused}");
    }
    coordinator.stop().await;
}

#[tokio::test]
async fn a_branch_is_judged_by_the_durable_decision_of_its_id() {
    let (coordinator, mut orders) = start_with_database().await;
    let verdict = async |branch: &BranchId, fence| coordinator.judge(branch, fence).await.verdict();
    let branch = coordinator.begin(1).await;
    assert_eq!(verdict(&branch, false).await, BranchVerdict::NotFound);
    let answer = coordinator.send(commit_of(&branch));
    let xid = orders.prepare().await;
    assert_eq!(verdict(&branch, false).await, BranchVerdict::InProgress);
    assert_eq!(committed(&coordinator, xid).await, Default::default());
    orders.say(ToCoordinator::Vote(xid, Vote::Yes)).await;
    answer.await.unwrap();
    let told = committed(&coordinator, xid).await;
    assert_eq!(told.transaction_id, branch.transaction_id.as_str());
    orders.commit(xid).await;
    let (mut foreign, mut old) = (branch.clone(), coordinator.begin(2).await);
    (foreign.log, old.created) = (ANOTHER_LOG, 1);
    for fence in [false, true] {
        assert_eq!(verdict(&branch, fence).await, BranchVerdict::Commit);
        assert_eq!(verdict(&sibling(&branch), fence).await, BranchVerdict::Rollback);
        assert_eq!(verdict(&foreign, fence).await, BranchVerdict::OtherLog);
        assert_eq!(verdict(&old, fence).await, BranchVerdict::Unknown);
    }

    let running = coordinator.begin(3).await;
    let answer = coordinator.send(commit_of(&running));
    let xid = orders.prepare().await;
    foreign.transaction_id = running.transaction_id.clone();
    assert_eq!(verdict(&foreign, true).await, BranchVerdict::OtherLog);
    assert_eq!(verdict(&running, false).await, BranchVerdict::InProgress);
    assert_eq!(verdict(&running, true).await, BranchVerdict::Rollback);
    assert_eq!(answer.await.unwrap().outcome(), Outcome::Aborted);
    assert_eq!(committed(&coordinator, xid).await, Default::default());

    let of_another = JudgeBranchRequest {
        database: "stock".into(),
        xa_id: xa_id(&branch).to_string(),
        fence: true,
    };
    let refused = coordinator.agents().judge_branch(of_another).await.unwrap_err();
    assert_status(&refused, Code::InvalidArgument, Some("INVALID_ARGUMENT"));
    coordinator.stop().await;
}

#[tokio::test]
async fn a_sweep_fences_ids_beyond_max_fences_and_never_another_logs() {
    let dir = tempfile::TempDir::new().unwrap();
    let coordinator = Coordinator::start_with(dir, |config| config.retention.max_fences = 1).await;
    let _orders = coordinator.join(ORDERS, 1).await;
    let fence = async |id: &str| {
        let (transaction_id, created) = (id.to_owned(), request(id, &[]).created);
        let request = AbortTransactionRequest {
            transaction_id,
            created,
        };
        coordinator.caller().abort_transaction(request).await
    };
    fence("A").await.unwrap();
    assert_eq!(fence("B").await.unwrap_err().code(), Code::ResourceExhausted);
    for number in 1..4 {
        let branch = coordinator.begin(number).await;
        let foreign = BranchId {
            log: ANOTHER_LOG,
            ..branch.clone()
        };
        assert_eq!(
            coordinator.judge(&foreign, true).await.verdict(),
            BranchVerdict::NotFound
        );
        assert_eq!(
            coordinator.judge(&branch, true).await.verdict(),
            BranchVerdict::Rollback
        );
        let late = coordinator.send(commit_of(&branch)).await.unwrap();
        assert_eq!(late.outcome(), Outcome::Aborted);
        let why = late.reason.unwrap();
        assert!(why.detail.contains("before a commit was accepted"), "{why:?}");
    }
    coordinator.stop().await;
}

#[tokio::test]
async fn only_branches_that_no_commit_names_are_released() {
    let (coordinator, mut orders) = start_with_database().await;
    let mut connected = coordinator.attend(ORDERS, "", Vec::new()).await;
    let release = async |branches: &[BranchId]| {
        let request = ReleaseBranchesRequest {
            transaction_id: branches[0].transaction_id.to_string(),
            branches: vec![list(branches)],
        };
        coordinator.databases().release_branches(request).await
    };
    let committed = coordinator.begin(1).await;
    coordinator.commit_branch(&committed, &mut orders).await;
    let refused = release(&[sibling(&committed), committed.clone()])
        .await
        .unwrap_err();
    assert_status(
        &refused,
        Code::FailedPrecondition,
        Some("COORDINATOR_SAYS_COMMIT"),
    );

    let running = coordinator.begin(2).await;
    let answer = coordinator.send(commit_of(&running));
    let xid = orders.prepare().await;
    let new = coordinator.begin(3).await;
    let (mut foreign, mut old) = (new.clone(), new.clone());
    (foreign.log, old.created) = (ANOTHER_LOG, 1);
    for kept in [running.clone(), foreign, old] {
        release(&[kept]).await.unwrap();
    }
    orders.say(ToCoordinator::Vote(xid, no())).await;
    answer.await.unwrap();
    // Frames keep their order, so one for the calls above would come first.
    for branch in [new, running, sibling(&committed)] {
        release(std::slice::from_ref(&branch)).await.unwrap();
        assert_eq!(
            connected.next().await.unwrap().released,
            [xa_id(&branch).to_string()]
        );
    }
    drop(connected);
    coordinator.stop().await;
}

#[tokio::test]
async fn an_agent_in_the_process_works_beside_one_on_the_network_until_the_stop() {
    let (coordinator, mut a) = start().await;
    let channel = coordinator.local_channel().await;
    let joined = Played::join(channel.clone(), coordinator.hello(ORDERS, 1)).await;
    let mut orders = joined.unwrap();
    let branch = coordinator.begin(1).await;
    let mut both = commit_of(&branch);
    both.branches.extend(request("", &["a"]).branches);
    let answer = coordinator.send(both);
    let xid = a.vote(Vote::Yes).await;
    assert_eq!(orders.vote(Vote::Yes).await, xid);
    assert_eq!(answer.await.unwrap().outcome(), Outcome::Committed);
    a.commit(xid).await;
    orders.commit(xid).await;

    let mut agent = AgentServiceClient::new(channel.clone());
    let database = ORDERS.to_owned();
    assert!(
        agent
            .get_log(GetLogRequest { database })
            .await
            .unwrap()
            .get_ref()
            .joined
    );
    let mut too_old = admission_service_client::AdmissionServiceClient::new(channel.clone());
    let refused = too_old
        .report_other_logs(ReportOtherLogsRequest::default())
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(
        refused
            .message()
            .contains("upgrade the whole site to 0.1.6 first"),
        "{refused}"
    );
    let mut caller = transaction_service_client::TransactionServiceClient::new(channel);
    let refused = caller.execute(request("T", &["a"])).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unimplemented);

    // The loop does not know a stream that has sent nothing, so only the end of its connection ends it.
    let silent = agent.attend(tokio_stream::pending()).await;
    let mut silent = silent.unwrap().into_inner();
    coordinator.stop().await;
    let ended = in_time(silent.message()).await.unwrap_err();
    assert_ne!(ended.code(), Code::InvalidArgument, "{ended}");
}
