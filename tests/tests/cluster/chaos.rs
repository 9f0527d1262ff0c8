//! A short run of `chaos --etcd`. CONTRIBUTING.md names the long run, which also bounds how long money is held.

use covenant_tests::prelude::*;

#[tokio::test]
async fn transfers_survive_every_kind_of_take_over() -> Result<()> {
    let arguments = "--etcd --duration 1s --rate 40 --participants 2 --lease-ms 1500 --margin-ms 600000";
    let chaos = Cmd::new(env!("CARGO_BIN_EXE_chaos")).words(arguments);
    let chaos = chaos.arg("--covenant").arg(binary()?);
    let report = chaos.timeout(Duration::from_secs(400)).json(0).await?;
    report.has("holds=true not_met=[]")?;
    ensure!(report.number("injected.kinds.pause_owner.longest_held_ms")? > 750.0);
    Ok(())
}
