//! A short run of `chaos --databases`. CONTRIBUTING.md names the long run, which must reach every step.

use covenant_tests::prelude::*;

#[tokio::test]
async fn a_bank_in_two_services_stays_whole_under_faults() -> Result<()> {
    // Other tests share the processors, so the sweep gets more time than in the long run.
    let arguments = "--databases --duration 16s --rate 20 --prepared-margin-ms 20000";
    let chaos = Cmd::new(env!("CARGO_BIN_EXE_chaos")).words(arguments);
    let chaos = chaos.arg("--covenant").arg(binary()?);
    let report = chaos.timeout(Duration::from_secs(400)).json(0).await?;
    report.has("holds=true not_met=[]")
}

#[tokio::test]
async fn owners_and_agents_are_replaced_without_a_command() -> Result<()> {
    let arguments = "--databases --etcd --takeovers 1 --lease-ms 3000 --rate 3 --prepared-margin-ms 20000";
    let chaos = Cmd::new(env!("CARGO_BIN_EXE_chaos")).words(arguments);
    let chaos = chaos.arg("--covenant").arg(binary()?);
    let report = chaos.timeout(Duration::from_secs(400)).json(0).await?;
    report.has("holds=true not_met=[]")?;
    // A stall that the measurement misses would be shorter than half the lease.
    ensure!(report.number("injected.stalls.freeze_owner.longest_ms")? > 1_500.0);
    Ok(())
}

#[tokio::test]
async fn every_accident_is_explained_exactly_and_the_runbook_repairs_it() -> Result<()> {
    let chaos =
        Cmd::new(env!("CARGO_BIN_EXE_chaos")).words("--databases --accidents --duration 10s --rate 40");
    let chaos = chaos.arg("--covenant").arg(binary()?);
    let report = chaos.timeout(Duration::from_secs(600)).json(0).await?;
    report.has("holds=true not_met=[]")
}
