//! Every RPC is open to exactly its roles, and nobody acts under another's name.

use std::collections::BTreeSet;

use covenant_net::{Role, roles};
use covenant_proto::v1::*;
use covenant_tests::prelude::*;
use covenant_tests::rogue::{final_status, hello};
use covenant_tests::tls::{link, page};
use prost::Message;

use super::common::*;

/// The path of every RPC that a server can have.
fn every_rpc() -> Result<BTreeSet<String>> {
    let reflection = |version| format!("/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo");
    let mut paths = BTreeSet::from(["v1", "v1alpha"].map(reflection));
    let sets = [
        covenant_proto::FILE_DESCRIPTOR_SET,
        tonic_health::pb::FILE_DESCRIPTOR_SET,
    ]
    .concat();
    for file in prost_types::FileDescriptorSet::decode(&*sets)?.file {
        for service in &file.service {
            let prefix = format!("/{}.{}/", file.package(), service.name());
            paths.extend(service.method.iter().map(|rpc| prefix.clone() + rpc.name()));
        }
    }
    Ok(paths)
}

/// Who may call it. A new RPC is taken for an order.
fn expected(path: &str) -> &'static [Role] {
    use Role::{Caller, Consumer, Monitor, Operator, Viewer};
    match path.rsplit('/').next().unwrap_or(path) {
        "Execute" | "ExecuteMany" | "ExecuteOnePhase" | "AbortTransaction" | "StartSaga" | "CancelSaga" => {
            &[Caller, Operator]
        }
        "GetDatabase" | "ReleaseBranches" | "AbandonTransaction" | "GetDeadlock" | "ReportFailure" => {
            &[Caller, Operator]
        }
        "StartStoredSaga" | "ScanResource" => &[Caller, Operator],
        "ListDefinitions" | "ListLosses" | "AskDatabases" => &[Viewer, Operator],
        "ListCommits" | "ReportInventory" | "ListUnfinished" | "TakeLookup" | "AnswerLookup" => {
            &[Role::Participant]
        }
        "GetHolder" | "ReportOtherLogs" | "ServeStamps" => &[Role::Participant],
        "CompareLogs" | "ReleaseProofs" | "ReportUntriggered" | "ExplainProofs" => &[Role::Participant],
        "GetLog" | "JudgeBranch" | "GetCommittedOperation" | "Attend" | "ReportWaits" => &[Role::Participant],
        "ListDatabases" | "ListDatabaseBranches" | "ListWaits" => &[Viewer, Operator],
        "Join" | "ServeActions" | "CompleteAction" | "AnswerHistory" => &[Role::Participant],
        "Acknowledge" | "UpdateDeadLetters" | "ReportDelivery" => &[Consumer, Operator],
        "CopyReplica" => &[Role::Coordinator],
        "GetTransaction" | "ListTransactions" | "WatchTransactions" | "GetSaga" | "ListSagas"
        | "WatchSagas" | "ListStepKeys" | "GetAccount" | "ListAccounts" | "ListEntries"
        | "ListUndecidable" => &[Caller, Viewer, Operator],
        "DescribeTransaction"
        | "FindTransactions"
        | "GetKeys"
        | "FindKey"
        | "ListParticipants"
        | "ListReservations"
        | "ListHistory" => &[Viewer, Operator],
        "ListHeuristics" | "ListQuarantined" | "ListAudit" | "ListBranches" | "ListHolds" | "ListEffects" => {
            &[Viewer, Operator]
        }
        "Subscribe" | "ListDeadLetters" => &[Consumer, Viewer, Operator],
        "GetStatus" | "GetFigures" | "GetCluster" | "ListLackedDatabases" => &[Monitor, Viewer, Operator],
        "GetFeed" => &[Caller, Consumer, Viewer, Monitor, Operator],
        "ServerReflectionInfo" => Role::ALL,
        _ => &[Operator],
    }
}

#[tokio::test]
async fn every_rpc_has_a_row_and_is_open_to_exactly_its_roles() -> Result<()> {
    let paths = every_rpc()?;
    let mut rows = Vec::from_iter(roles::TABLE.iter().map(|(path, _)| *path));
    rows.sort_unstable();
    let is_health = |path: &str| path.starts_with("/grpc.health.");
    assert_eq!(rows, Vec::from_iter(paths.iter().filter(|path| !is_health(path))));

    let mut plan = Plan::new()?.with_tls()?;
    (plan.coordinator, plan.ledger_a) = (plan.coordinator.watched()?, plan.ledger_a.watched()?);
    let (cluster, mut served) = (plan.start().await?, BTreeSet::new());
    // The right to a database is issued only together with a role.
    let issuable = Role::ALL.iter().filter(|role| **role != Role::Database);
    for role in issuable.map(Some).chain([None]) {
        let credentials = match role {
            Some(role) => cluster.pki().issue(&format!("{role} somebody"))?,
            None => anonymous(&cluster.pki().0)?,
        };
        for server in [&cluster.coordinator, &cluster.ledger_a] {
            let known = link(&server.url(), &credentials)?;
            for path in &paths {
                // An unauthenticated connection lasts only seconds.
                let link = role.map_or_else(|| link(&server.url(), &credentials), |_| Ok(known.clone()))?;
                let answer = code(call(&link, path, ()).await);
                // A call that is let in has an empty request, which many handlers refuse.
                let possible = match role {
                    _ if is_health(path) => "Ok Unimplemented",
                    None => "NO_CREDENTIALS",
                    Some(role) if !expected(path).contains(role) => "WRONG_ROLE",
                    Some(_) => {
                        "Ok Unimplemented InvalidArgument WRONG_NAME ResourceExhausted FailedPrecondition NotFound"
                    }
                };
                assert!(possible.contains(&answer), "{role:?} calls {path}: {answer}");
                served
                    .extend((possible.starts_with("Ok") && answer != "Unimplemented").then(|| path.clone()));
            }
            if let Some(role) = role {
                let may_call = [Role::Caller, Role::Operator].contains(role);
                let answer = code(call(&known, "/shop.Shop/Buy", ()).await);
                assert_eq!(
                    answer != "WRONG_ROLE",
                    may_call,
                    "{role} calls a program's own service: {answer}"
                );
            }
            let metrics = match role {
                Some(Role::Monitor | Role::Viewer | Role::Operator) => 200,
                Some(_) => 403,
                None => 401,
            };
            let url = format!("https://{}/metrics", server.launch().metrics()?);
            assert_eq!(page(&url, &credentials, "").await?.status, metrics, "{role:?}");
        }
    }
    assert_eq!(served, paths);
    let address = cluster.coordinator.launch().metrics()?;
    for (path, status) in [("/livez", 200), ("/readyz?verbose", 200), ("/metrics", 401)] {
        let clear = covenant_tests::metrics::page(&address, path).await?;
        assert_eq!(
            (clear.status, clear.text.lines().count()),
            (status, 1),
            "{clear:?}"
        );
    }
    cluster.ends_with(0).await
}

#[tokio::test]
async fn nobody_joins_under_the_name_of_another() -> Result<()> {
    let cluster = Plan::new()?.with_tls()?.start().await?;
    let (pki, url) = (cluster.pki(), cluster.coordinator.url());
    let credentials = pki.issue("participant other")?;
    let other = link(&url, &credentials)?;

    let join = JoinRequest {
        hello: Some(hello(LEDGER_B, 1)),
        ..Default::default()
    };
    let refused = match call(&other, "/covenant.v1.ParticipantService/Join", join).await {
        Ok(mut session) => final_status(&mut session).await?,
        Err(status) => status,
    };
    assert_eq!(code::<()>(Err(refused)), "WRONG_NAME");
    let ledger = Launch::ledger("third", &cluster.directory().join("third"), &url)?;
    let ledger = ledger.tls(&credentials, &credentials).spawn()?;
    for side in [&ledger, &cluster.coordinator] {
        side.says(&["participant third", "participant other", "covenant pki issue"])
            .await?;
    }
    let (a, c1) = (cluster.ledger_a.url(), &url);
    for (line, url, role) in [
        ("status --endpoint", &a, "coordinator"),
        ("relay --consumer a --to - --endpoint", &a, "coordinator"),
        ("accounts --ledger", c1, "participant"),
    ] {
        let command = covenant(line).arg(url).tls(&pki.of("operator admin"));
        command.exits(5).await?.says(&["wrong address", role])?;
    }
    cluster.commits(&Transfer::new("T", 1)).await.map(drop)
}

#[tokio::test]
async fn nobody_serves_completes_or_consumes_under_the_name_of_another() -> Result<()> {
    let cluster = Plan::new()?.with_tls()?.start().await?;
    let (pki, url) = (cluster.pki(), cluster.coordinator.url());
    let other = link(&url, &pki.issue("participant other --also consumer")?)?;
    let shop = link(&url, &pki.issue("participant shop --also consumer")?)?;
    let hello = Some(ServiceHello {
        name: "shop".into(),
        barrier: "b".into(),
    });
    let serve = ServeActionsRequest {
        hello,
        answers: Vec::new(),
    };
    let mut session = call(&other, "/covenant.v1.ActionService/ServeActions", serve.clone()).await?;
    assert_eq!(code(session.message().await), "WRONG_NAME");
    let frames = tokio_stream::StreamExt::chain(tokio_stream::once(serve), tokio_stream::pending());
    let mut service = action_service_client::ActionServiceClient::new(shop.channel());
    let mut session = service.serve_actions(frames).await?.into_inner();
    std::fs::write(
        pki.0.join("saga"),
        "steps: [{name: a, undo: none, do: {action: shop}}]",
    )?;
    eventually(async || {
        cluster
            .covenant("saga start saga --id S")
            .dir(&pki.0)
            .exits(0)
            .await
    })
    .await?;
    while session
        .message()
        .await?
        .context("the session ended")?
        .actions
        .is_empty()
    {}

    let answer = Some(ActionAnswer {
        outcome: ActionOutcome::Done.into(),
        ..Default::default()
    });
    let complete = CompleteActionRequest {
        key: "S/1/do".into(),
        answer,
    };
    for (link, is_refused) in [(&other, true), (&shop, false)] {
        let answer = call(
            link,
            "/covenant.v1.ActionService/CompleteAction",
            complete.clone(),
        )
        .await;
        assert_eq!(code(answer), if is_refused { "WRONG_NAME" } else { "Ok" });
        for rpc in ["Subscribe", "Acknowledge", "UpdateDeadLetters", "ListDeadLetters"] {
            // A string is encoded as field 1, which is the consumer in all of these.
            let answer = call(
                link,
                &format!("/covenant.v1.EventService/{rpc}"),
                "shop".to_owned(),
            )
            .await;
            assert_eq!(code(answer) == "WRONG_NAME", is_refused, "{rpc}");
        }
    }
    Ok(())
}
