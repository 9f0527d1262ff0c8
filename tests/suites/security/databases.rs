//! A caller uses only the databases that its certificate or token names, and an agent speaks only for its own.

use covenant_proto::v1::*;
use covenant_tests::prelude::*;
use covenant_tests::tls::link;

use super::common::*;

#[tokio::test]
async fn a_database_is_used_only_with_its_right_and_served_only_under_its_name() -> Result<()> {
    let cluster = Plan::new()?.with_tls()?.start().await?;
    let (pki, url) = (cluster.pki(), cluster.coordinator.url());
    let transaction_id = "a".repeat(32);
    let branches = vec![Branch {
        participant: "orders".into(),
        operation: format!("covenant-sql/1 {} 1000 2000 {}", "b".repeat(32), "c".repeat(12)).into(),
    }];
    let execute = ExecuteRequest {
        transaction_id: transaction_id.clone(),
        created: Some((std::time::UNIX_EPOCH + std::time::Duration::from_secs(1)).into()),
        branches: branches.clone(),
        ..Default::default()
    };
    let release = ReleaseBranchesRequest {
        transaction_id,
        branches,
    };
    pki.issue("caller ci --token --database stock --database orders")?;
    pki.issue("caller shop --database orders,stock")?;
    // A renewal keeps the rights.
    pki.run("renew caller shop")?;
    pki.run("renew caller ci")?;
    for (credentials, may) in [
        (pki.issue("caller orders")?, false),
        (pki.issue("caller other --database stock")?, false),
        (pki.of("caller shop"), true),
        (pki.of("caller ci"), true),
        (pki.of("operator admin"), true),
    ] {
        let link = link(&url, &credentials)?;
        // The server reads a new token within half a second.
        eventually(async || Ok(call(&link, WATCH, ()).await.map(drop)?)).await?;
        // A string is encoded as field 1, which is the database.
        let get = call(
            &link,
            "/covenant.v1.DatabaseService/GetDatabase",
            "orders".to_owned(),
        )
        .await;
        let said = get.as_ref().err().context("no agent has joined")?.message();
        contains(
            said,
            &[if may {
                "no agent has joined"
            } else {
                "pki issue caller NAME --database"
            }],
        )?;
        for answer in [
            call(&link, "/covenant.v1.TransactionService/Execute", execute.clone()).await,
            call(
                &link,
                "/covenant.v1.DatabaseService/ReleaseBranches",
                release.clone(),
            )
            .await,
        ] {
            assert_eq!(code(answer) != "WRONG_NAME", may, "{credentials:?}");
        }
        a_stream_of_calls_is_checked_too(&link, &execute, may).await?;
    }
    an_agent_speaks_only_for_its_own(&pki, &url).await
}

#[tokio::test]
async fn an_xa_resource_is_scanned_and_listed_only_with_its_right() -> Result<()> {
    let cluster = Plan::new()?.with_tls()?.start().await?;
    let (pki, url) = (cluster.pki(), cluster.coordinator.url());
    let execute = ExecuteRequest {
        transaction_id: "a".repeat(32),
        created: Some((std::time::UNIX_EPOCH + std::time::Duration::from_secs(1)).into()),
        branches: vec![Branch {
            participant: "broker".into(),
            operation: format!("covenant-xa/1 {} 1000 2000 {}", "b".repeat(32), "c".repeat(12)).into(),
        }],
        ..Default::default()
    };
    for (caller, may) in [
        ("other --database stock", false),
        ("desk --database broker", true),
    ] {
        let link = link(&url, &pki.issue(&format!("caller {caller}"))?)?;
        let scan = call(
            &link,
            "/covenant.v1.ResourceService/ScanResource",
            "broker".to_owned(),
        )
        .await;
        let commit = call(&link, "/covenant.v1.TransactionService/Execute", execute.clone()).await;
        let is_denied = (code(scan) == "WRONG_NAME", code(commit) == "WRONG_NAME");
        assert_eq!(is_denied, (!may, !may), "{caller}");
    }
    Ok(())
}

async fn a_stream_of_calls_is_checked_too(
    link: &covenant_client::Link,
    execute: &ExecuteRequest,
    may: bool,
) -> Result<()> {
    let (number, execute) = (1, Some(execute.clone()));
    let frame = ExecuteManyRequest {
        calls: vec![NumberedCall { number, execute }],
        left: Vec::new(),
    };
    let mut client = transaction_service_client::TransactionServiceClient::new(link.channel());
    let answers = client
        .execute_many(link.request(tokio_stream::once(frame)))
        .await?;
    let answers = format!("{:?}", answers.into_inner().message().await?);
    contains(
        &answers,
        &[if may {
            "prepared for the log"
        } else {
            "may not use the database orders"
        }],
    )?;
    Ok(())
}

async fn an_agent_speaks_only_for_its_own(pki: &covenant_tests::tls::Pki, url: &str) -> Result<()> {
    let database = Some(Database {
        name: "orders".into(),
        ..Default::default()
    });
    let attend = AttendRequest {
        report: Some(AgentReport {
            database,
            branches: Vec::new(),
        }),
        results: Vec::new(),
    };
    for (name, is_refused) in [("stock", true), ("orders", false)] {
        let link = link(url, &pki.issue(&format!("participant {name}"))?)?;
        for rpc in ["GetLog", "JudgeBranch", "GetCommittedOperation"] {
            let answer = call(
                &link,
                &format!("/covenant.v1.AgentService/{rpc}"),
                "orders".to_owned(),
            )
            .await;
            assert_eq!(code(answer) == "WRONG_NAME", is_refused, "{rpc}");
        }
        let mut stream = call(&link, "/covenant.v1.AgentService/Attend", attend.clone()).await?;
        assert_eq!(
            code(stream.message().await),
            if is_refused { "WRONG_NAME" } else { "Ok" }
        );
    }
    Ok(())
}
