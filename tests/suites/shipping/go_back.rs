//! Replaces one server at a time under load, as the manual says for upgrading and going back.
//!
//! `tests/scripts/go-back` names the older command in `OLD_COVENANT`. In the short form both versions are this one.

use covenant_tests::load::Load;
use covenant_tests::prelude::*;

#[tokio::test]
async fn servers_are_replaced_one_at_a_time_and_the_books_agree() -> Result<()> {
    let new = binary()?.as_os_str();
    let old = &*std::env::var_os("OLD_COVENANT").unwrap_or(new.into());
    let version = |who, launch: Launch, command: &std::ffi::OsStr| {
        let verb = if who == Who::Coordinator {
            "serve"
        } else {
            "ledger"
        };
        launch.program(vec![command.into(), verb.into()])
    };
    let mut plan = Plan::new()?;
    for who in Who::ALL {
        plan = plan.with(who, |launch| version(who, launch.checkpoint_after(100), old));
    }
    let mut cluster = plan.start().await?;
    let load = Load::start(&cluster, 8, WAIT_LIMIT, Duration::from_millis(5));
    for (round, command) in [new, old, new, old].into_iter().enumerate() {
        for who in [Who::LedgerA, Who::Coordinator, Who::LedgerB] {
            load.reach(cluster.bob().await? as usize + 60).await?;
            let server = cluster.server(who);
            // The second time by a kill, which leaves the other version work in doubt.
            if round < 2 {
                server.stop().await?;
            } else {
                server.kill()?;
            }
            *server = version(who, server.launch().plain(), command).start().await?;
        }
        for order in ["drain", "undrain"] {
            cluster
                .exits(0, &format!("coordinator {order} --reason test --yes"))
                .await?;
        }
    }
    cluster.check(&load.end().await).await?;
    cluster.json(0, "status").await?.has("quarantined=0 in_doubt=0")?;
    cluster.json(0, "audit verify").await?.has("entries=8")?;
    let reconcile = format!(
        "reconcile --endpoint {} {}",
        cluster.coordinator.url(),
        cluster.ledger_flags()
    );
    Cmd::new(old).words(reconcile).exits(0).await?;
    cluster.stop().await
}
