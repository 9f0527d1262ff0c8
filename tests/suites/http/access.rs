//! Every route has the roles of its RPC, with certificates and with tokens.

use covenant_net::{Role, roles};
use covenant_tests::prelude::*;
use serde_json::json;

use crate::http::curl::{Curl, transfer};

#[tokio::test]
async fn no_route_admits_a_role_or_a_name_that_its_rpc_refuses() -> Result<()> {
    let plan = Plan::new()?.with_tls()?;
    let pki = plan.pki();
    let holders = [
        (Role::Caller, pki.issue("caller shop --token --database x")?),
        (Role::Viewer, pki.issue("viewer ann")?),
        (Role::Consumer, pki.issue("consumer x --token")?),
        (Role::Participant, pki.issue("participant x")?),
    ];
    // A running server would learn of new tokens only a moment later.
    let cluster = plan.start().await?;
    std::fs::copy(holders[0].1.join("ca.crt"), cluster.directory().join("ca.crt"))?;
    let reference = std::fs::read_to_string(repository().join("docs/reference/http.md"))?;
    let mut routes = 0;
    for url in [cluster.coordinator.url(), cluster.ledger_a.url()] {
        let anonymous = Curl(url.clone(), cluster.directory());
        anonymous.gives("GET /openapi.json", "http=401").await?;
        let document = Curl(url.clone(), &holders[1].1)
            .gives("GET /openapi.json", "http=200")
            .await?;
        for (path, methods) in document["paths"].as_object().context("no paths")? {
            for (method, operation) in methods.as_object().context("no methods")? {
                let route = format!("{} {path}", method.to_uppercase());
                contains(&reference, &[&format!("`{route}`")])?;
                let line = route.split(['{', '}']).step_by(2).collect::<Vec<_>>().join("x");
                anonymous.gives(&line, "http=401 code=NO_CREDENTIALS").await?;
                let allowed = roles::allowed(operation.text("x-rpc")?).context(route)?;
                for (role, directory) in &holders {
                    let answer = Curl(url.clone(), directory).send(&line).await?;
                    let may =
                        allowed.contains(role) && !(*role == Role::Viewer && line.contains("/consumers/"));
                    ensure!((answer["http"] != 403) == may, "{role}: {line} gave {answer}");
                    ensure!(
                        answer["http"] != 401 && answer["http"] != 503,
                        "{line} gave {answer}"
                    );
                }
                routes += 1;
            }
        }
    }
    assert_eq!(routes, 22);

    names_and_credentials([0, 1, 2].map(|at| Curl(cluster.coordinator.url(), &holders[at].1))).await?;
    cluster.ends_with(2).await
}

async fn names_and_credentials([caller, viewer, consumer]: [Curl<'_>; 3]) -> Result<()> {
    viewer
        .with("PUT /v1/transactions/T", &transfer(1), "http=403 code=WRONG_ROLE")
        .await?;
    consumer
        .gives("POST /v1/consumers/other/read", "http=403 code=WRONG_NAME")
        .await?;
    let list = json!({"branches": [{"participant": "orders", "text": "covenant-sql/1 x"}]});
    caller.with("PUT /v1/transactions/T", &list, "http=403").await?;
    viewer
        .gives(
            "GET /v1/status --oauth2-bearer wrong",
            "http=401 code=TOKEN_REFUSED",
        )
        .await?;
    let clear = Curl(caller.0.replace("https", "http"), caller.1);
    clear
        .with(
            "PUT /v1/transactions/T",
            &transfer(1),
            "http=401 code=TLS_REQUIRED",
        )
        .await?;
    for (id, version) in [("T", "--http1.1"), ("U", "--http2")] {
        caller
            .with(
                &format!("PUT /v1/transactions/{id} {version}"),
                &transfer(1),
                "http=200",
            )
            .await?;
    }
    Ok(())
}
