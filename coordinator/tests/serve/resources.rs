//! Tests the answers to scans of XA resources, and what operators see of them (protocol.md, section 17).

use covenant_agent::xa::{self, RESOURCE_SERVER, Tag, XaId};
use covenant_proto::v1::loss_service_client::LossServiceClient;
use covenant_proto::v1::operate_request::Order;
use covenant_proto::v1::participant_service_client::ParticipantServiceClient;
use covenant_proto::v1::resource_service_client::ResourceServiceClient;
use tokio_stream::StreamExt;
use tonic_types::StatusExt;

use crate::agents::*;
use crate::played::*;

const BROKER: &str = "broker";

fn text(branch: &BranchId) -> String {
    let (branch, tag) = (branch.clone(), Tag::of(BROKER));
    XaId { branch, tag }.to_string()
}

fn listed(branch: &BranchId) -> ListedBranch {
    ListedBranch {
        xa_id: text(branch),
        ..Default::default()
    }
}

fn in_broker(branch: &BranchId) -> Branch {
    Branch {
        participant: BROKER.to_owned(),
        operation: xa::write_resource_list(std::slice::from_ref(branch))
            .unwrap()
            .into(),
    }
}

fn reason(refusal: &Status) -> String {
    refusal.get_details_error_info().unwrap().reason
}

impl Coordinator {
    async fn try_scan(&self, name: &str, scan: Option<ResourceScan>) -> Result<ScanResourceResponse, Status> {
        let resource = name.to_owned();
        let mut service = ResourceServiceClient::new(self.channel.clone());
        Ok(service
            .scan_resource(ScanResourceRequest { resource, scan })
            .await?
            .into_inner())
    }

    /// What to commit, to roll back and to forget.
    async fn scan(&self, branches: &[ListedBranch]) -> [Vec<String>; 3] {
        let (branches, problem) = (branches.to_vec(), String::new());
        let answer = self
            .try_scan(BROKER, Some(ResourceScan { problem, branches }))
            .await
            .unwrap();
        [answer.commit, answer.roll_back, answer.forget]
    }

    /// A branch whose deadline has passed. A new log is dated back by 5 s.
    async fn overdue(&self, transaction: u128) -> BranchId {
        let mut branch = self.begin(transaction).await;
        (branch.created, branch.deadline) = (branch.created - 2, branch.created - 1);
        branch
    }

    async fn commit_in_broker(&self, branch: &BranchId) -> Result<Transaction, Status> {
        let branches = vec![in_broker(branch)];
        let wait = Wait::Completed.into();
        self.send(ExecuteRequest {
            branches,
            wait,
            ..commit_of(branch)
        })
        .await
    }

    async fn states(&self) -> Vec<DatabaseBranchState> {
        let request = ListDatabaseBranchesRequest::default();
        let page = self.databases().list_database_branches(request).await.unwrap();
        page.into_inner()
            .branches
            .iter()
            .map(DatabaseBranch::state)
            .collect()
    }

    async fn needs(&self) -> Vec<String> {
        let in_doubt_after = Some(Duration::from_millis(1).try_into().unwrap());
        let status = self
            .operators()
            .get_status(GetStatusRequest { in_doubt_after })
            .await;
        status
            .unwrap()
            .into_inner()
            .needs
            .into_iter()
            .map(|one| one.code)
            .collect()
    }

    async fn order(&self, order: Order, etag: String) {
        let (actor, reason, order) = ("operator".to_owned(), "a test".to_owned(), Some(order));
        let request = OperateRequest {
            etag,
            actor,
            reason,
            order,
            ..Default::default()
        };
        self.operators().operate(request).await.unwrap();
    }

    async fn resolve_in_broker(&self, branch: &BranchId, resolution: BranchResolution) -> Result<(), Status> {
        let request = ResolveDatabaseBranchRequest {
            actor: "operator".to_owned(),
            reason: "a test".to_owned(),
            validate_only: false,
            database: BROKER.to_owned(),
            xa_id: text(branch),
            resolution: resolution.into(),
        };
        self.databases().resolve_database_branch(request).await.map(drop)
    }
}

async fn start_with_broker() -> (Coordinator, Played) {
    let (coordinator, orders) = start_with_database().await;
    coordinator.scan(&[]).await;
    (coordinator, orders)
}

const NOTHING: [Vec<String>; 3] = [Vec::new(), Vec::new(), Vec::new()];

#[tokio::test]
async fn a_scan_is_told_to_finish_only_what_is_decided_and_its_own() {
    let (coordinator, mut orders) = start_with_broker().await;
    let [committed, dead] = [coordinator.overdue(1).await, coordinator.overdue(2).await];
    let (dropped, mut young) = (sibling(&committed), coordinator.begin(3).await);
    young.number |= xa::ROOT_BITS;
    let mut request = commit_of(&committed);
    request.branches.push(in_broker(&committed));
    let answer = coordinator.send(request);
    let xid = orders.vote(Vote::Yes).await;
    assert_eq!(answer.await.unwrap().outcome(), Outcome::Committed);
    orders.commit(xid).await;

    let coordinator = coordinator.restart().await;
    let _orders = coordinator.join(ORDERS, 2).await;
    let mut of_other_log = dead.clone();
    of_other_log.log.0 += 1;
    let mut all = [&committed, &dropped, &dead, &young, &of_other_log]
        .map(listed)
        .to_vec();
    let others = [xa_id(&dead).to_string(), "131077:0a:0b".to_owned()];
    all.extend(others.map(|xa_id| ListedBranch {
        xa_id,
        ..Default::default()
    }));
    let expected = [
        vec![text(&committed)],
        vec![text(&dropped), text(&dead)],
        Vec::new(),
    ];
    assert_eq!(coordinator.scan(&all).await, expected);
    let late = coordinator.commit_in_broker(&dead).await.unwrap();
    assert_eq!(late.outcome(), Outcome::Aborted);
    let shown = &coordinator.known_databases().await[0];
    assert_eq!((&*shown.server, shown.connected), (RESOURCE_SERVER, true));
    assert_eq!(shown.prepared + shown.foreign, 7);

    // A decided branch need not wait for its deadline, once its owner has had time to finish it.
    coordinator.commit_in_broker(&young).await.unwrap();
    eventually(async || (coordinator.scan(&[listed(&young)]).await[0] == [text(&young)]).then_some(())).await;
    let abandoned = coordinator.begin(4).await;
    let transaction_id = abandoned.transaction_id.to_string();
    coordinator
        .databases()
        .abandon_transaction(AbandonTransactionRequest { transaction_id })
        .await
        .unwrap();
    assert_eq!(
        coordinator.scan(&[listed(&abandoned)]).await[1],
        [text(&abandoned)]
    );
    let error = "XAER_RMFAIL".to_owned();
    coordinator
        .scan(&[ListedBranch {
            error,
            ..listed(&committed)
        }])
        .await;
    assert_eq!(coordinator.states().await, [DatabaseBranchState::Stuck]);
    coordinator.stop().await;
}

#[tokio::test]
async fn a_commit_of_only_resources_publishes_its_events() {
    let (coordinator, _orders) = start_with_broker().await;
    let branch = coordinator.begin(1).await;
    let request = ExecuteRequest {
        branches: vec![in_broker(&branch)],
        events: vec![Event {
            r#type: "Answered".to_owned(),
            subject: "1".to_owned(),
            ..Default::default()
        }],
        ..commit_of(&branch)
    };
    let told = coordinator.send(request).await.unwrap();
    assert_eq!(
        (told.outcome(), told.branches[0].state()),
        (Outcome::Committed, BranchState::Committed)
    );
    eventually(async || {
        coordinator
            .metrics()
            .await
            .contains("covenant_events_total 1.0")
            .then_some(())
    })
    .await;
    coordinator.stop().await;
}

#[tokio::test]
async fn a_name_is_either_a_resource_or_a_participant() {
    let (coordinator, _orders) = start_with_broker().await;
    let branch = coordinator.begin(1).await;
    let participant = |name: &str, list| Branch {
        participant: name.to_owned(),
        ..list
    };
    let plain = Branch {
        operation: "x".into(),
        ..in_broker(&branch)
    };
    let sql = participant(BROKER, list(std::slice::from_ref(&branch)));
    for (wrong, expected) in [
        (participant(ORDERS, in_broker(&branch)), "NAME_IN_USE"),
        (sql, "NAME_IN_USE"),
        (participant("unknown", in_broker(&branch)), "PARTICIPANT_UNKNOWN"),
        (plain, "PARTICIPANT_UNKNOWN"),
    ] {
        let request = ExecuteRequest {
            branches: vec![wrong],
            ..commit_of(&branch)
        };
        assert_eq!(reason(&coordinator.send(request).await.unwrap_err()), expected);
    }
    assert_eq!(
        reason(&coordinator.try_scan(ORDERS, None).await.unwrap_err()),
        "NAME_IN_USE"
    );
    assert_eq!(
        reason(&coordinator.database(BROKER).await.unwrap_err()),
        "NAME_IN_USE"
    );
    let mut participants = ParticipantServiceClient::new(coordinator.channel.clone());
    let hello = tokio_stream::iter([coordinator.hello(BROKER, 1)]).chain(tokio_stream::pending());
    let mut frames = participants.join(hello).await.unwrap().into_inner();
    assert_eq!(reason(&frames.message().await.unwrap_err()), "NAME_IN_USE");
    coordinator.stop().await;
}

#[tokio::test]
async fn a_mismatch_is_stored_before_the_resource_may_forget_it() {
    let (coordinator, _orders) = start_with_broker().await;
    let branch = coordinator.begin(1).await;
    let xid = coordinator.commit_in_broker(&branch).await.unwrap().xid;
    let decided = |what: Heuristic| {
        [ListedBranch {
            heuristic: what.into(),
            ..listed(&branch)
        }]
    };
    assert_eq!(
        coordinator.scan(&decided(Heuristic::Commit)).await[2],
        [text(&branch)]
    );
    assert!(coordinator.needs().await.is_empty());
    assert_eq!(coordinator.scan(&decided(Heuristic::Abort)).await, NOTHING);
    eventually(async || coordinator.scan(&decided(Heuristic::Abort)).await[2].pop()).await;

    let coordinator = coordinator.restart().await;
    let _orders = coordinator.join(ORDERS, 2).await;
    assert_eq!(coordinator.needs().await, ["HEURISTIC_DAMAGE"]);
    let listed = coordinator
        .operators()
        .list_heuristics(ListHeuristicsRequest::default())
        .await;
    let (participant, etag) = (
        BROKER.to_owned(),
        listed.unwrap().into_inner().heuristics.remove(0).etag,
    );
    coordinator
        .order(Order::Forget(ForgetOrder { xid, participant }), etag)
        .await;
    let open = async || {
        coordinator
            .operators()
            .list_heuristics(ListHeuristicsRequest::default())
            .await
    };
    eventually(async || {
        open()
            .await
            .unwrap()
            .into_inner()
            .heuristics
            .is_empty()
            .then_some(())
    })
    .await;
    let told = coordinator.get(branch.transaction_id.as_str()).await;
    assert_eq!(
        (told.outcome(), told.heuristic()),
        (Outcome::Committed, Heuristic::Abort)
    );
    coordinator.stop().await;
}

#[tokio::test]
async fn an_operator_decides_only_what_the_log_cannot() {
    let (coordinator, orders) = start_with_broker().await;
    let (young, mut old) = (coordinator.begin(1).await, coordinator.begin(2).await);
    (old.created, old.deadline) = (old.created - 60_000, old.created - 30_000);
    let both = [listed(&young), listed(&old)];
    assert_eq!(coordinator.scan(&both).await, NOTHING);
    let expected = [DatabaseBranchState::Prepared, DatabaseBranchState::Undecided];
    assert_eq!(coordinator.states().await, expected);
    assert_eq!(coordinator.needs().await, ["BRANCH_UNDECIDED"]);
    let refused = coordinator
        .resolve_in_broker(&young, BranchResolution::Commit)
        .await;
    assert_eq!(reason(&refused.unwrap_err()), "COORDINATOR_SAYS_PENDING");

    drop(orders);
    let mut losses = LossServiceClient::new(coordinator.channel.clone());
    let evidence = losses
        .ask_databases(AskDatabasesRequest {
            xa_ids: vec![text(&old)],
        })
        .await;
    assert_eq!(
        evidence.unwrap().into_inner().databases[0].problem,
        "an XA resource keeps no proofs"
    );

    let heuristic = Heuristic::Abort.into();
    let rolled_back = [ListedBranch {
        heuristic,
        ..listed(&old)
    }];
    let scans = async {
        loop {
            assert_eq!(coordinator.scan(&rolled_back).await, NOTHING);
        }
    };
    let too_late = tokio::select! {
        result = coordinator.resolve_in_broker(&old, BranchResolution::Commit) => result,
        () = scans => unreachable!(),
    };
    assert_eq!(reason(&too_late.unwrap_err()), "BRANCH_NOT_RESOLVED");

    let replica = async {
        assert_eq!(
            eventually(async || coordinator.scan(&both).await[0].pop()).await,
            text(&old)
        );
        coordinator.scan(&both[..1]).await
    };
    let (result, _) = tokio::join!(
        coordinator.resolve_in_broker(&old, BranchResolution::Commit),
        replica
    );
    result.unwrap();
    coordinator.stop().await;
}

#[tokio::test]
async fn a_resource_that_nobody_scans_is_shown_after_a_restart_until_it_is_retired() {
    let coordinator = start_with_broker().await.0.restart().await;
    let _orders = coordinator.join(ORDERS, 2).await;
    let shown = coordinator.known_databases().await;
    assert_eq!((&*shown[0].name, shown[0].connected), (BROKER, false));
    let status = coordinator
        .operators()
        .get_status(GetStatusRequest::default())
        .await;
    assert_eq!(status.unwrap().into_inner().participants, 1);
    let page = coordinator.metrics().await;
    assert!(page.contains(r#"covenant_resource_scan_age_seconds{database="broker"}"#));
    assert!(page.contains(r#"covenant_database_up{database="broker"} 1.0"#));

    let failed = ResourceScan {
        problem: "no route".to_owned(),
        branches: Vec::new(),
    };
    coordinator.try_scan(BROKER, Some(failed.clone())).await.unwrap();
    let expected = ["RESOURCE_NOT_SCANNED", "DATABASE_UNAVAILABLE"];
    eventually(async || (coordinator.needs().await == expected).then_some(())).await;
    // Another replica can reach it.
    coordinator.scan(&[]).await;
    coordinator.try_scan(BROKER, Some(failed)).await.unwrap();
    assert!(coordinator.needs().await.is_empty());

    let by_name = ListParticipantsRequest {
        name: BROKER.to_owned(),
        ..Default::default()
    };
    let listed = coordinator.operators().list_participants(by_name).await;
    let etag = listed.unwrap().into_inner().participants.remove(0).etag;
    coordinator.order(Order::Retire(BROKER.to_owned()), etag).await;
    let coordinator = coordinator.restart().await;
    assert!(coordinator.known_databases().await.is_empty());
    coordinator.stop().await;
}
