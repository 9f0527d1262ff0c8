//! The runs of `chaos` that repeat the short ones with other faults, or that bound a time.
//!
//! A run keeps its seed if it must meet faults that few plans of its length have.

use covenant_tests::prelude::*;
use covenant_tests::python;

use crate::chaos::holds;

#[tokio::test]
async fn transfers_survive_kills_with_a_ledger_of_each_kind() -> Result<()> {
    python::python().await?;
    let arguments = "--duration 12s --ledgers sled,postgres,python --kill --cut";
    holds(tier::seed(9)?, arguments, &["kill_database", "kill_participant"]).await?;
    Ok(())
}

#[tokio::test]
async fn transfers_survive_full_disks_as_root() -> Result<()> {
    holds(3, "--duration 8s --disk-full", &["disk_full"]).await?;
    Ok(())
}

#[tokio::test]
async fn transfers_survive_hosts_that_are_cut_from_each_other_as_root() -> Result<()> {
    let report = holds(
        7,
        "--namespaces --duration 12s --kill coordinator,participant --cut",
        &["cut"],
    )
    .await?;
    let injected = &report["injected"];
    for cut in ["unplug", "lose_up", "lose_down"] {
        let met = |cuts: &str| injected[cuts][cut]["met"].as_u64().unwrap_or_default();
        let (all, long) = (met("cuts"), met("long_cuts"));
        ensure!(long > 0 && all > long, "{cut}: {injected}");
    }
    ensure!(injected["packets_lost"].as_u64() > Some(0), "{injected}");
    Ok(())
}

/// The restored coordinator starts no transaction for a minute, so this test mostly waits.
#[tokio::test]
async fn a_restored_coordinator_charges_nobody_twice_and_lists_and_ends_the_sagas_that_it_lost() -> Result<()>
{
    let report = holds(1, "--duration 3s --rate 200 --restore coordinator", &[]).await?;
    ensure!(report.number("injected.restore.lost_sagas")? > 0.0);
    Ok(())
}

#[tokio::test]
async fn a_restored_ledger_is_corrected_by_what_reconcile_proposes_and_nobody_pays_twice() -> Result<()> {
    let report = holds(1, "--duration 3s --rate 200 --restore ledger", &[]).await?;
    ensure!(report.number("injected.restore.corrections")? > 0.0);
    Ok(())
}

/// No ledger may hold money for longer than the lease and the margin.
#[tokio::test]
async fn transfers_survive_every_kind_of_take_over() -> Result<()> {
    let arguments = "--etcd --duration 1s --rate 40 --participants 2 --lease-ms 3000 --margin-ms 2000";
    let report = holds(tier::seed(7)?, arguments, &[]).await?;
    ensure!(report.number("injected.kinds.pause_owner.longest_held_ms")? > 1_500.0);
    Ok(())
}

#[tokio::test]
async fn owners_and_agents_are_replaced_without_a_command() -> Result<()> {
    let arguments = "--databases --etcd --takeovers 1 --lease-ms 3000 --rate 3 --prepared-margin-ms 20000";
    let report = holds(tier::seed(7)?, arguments, &[]).await?;
    // A stall that the measurement misses would be shorter than half the lease.
    ensure!(report.number("injected.stalls.freeze_owner.longest_ms")? > 1_500.0);
    Ok(())
}

#[tokio::test]
async fn the_bank_survives_faults_at_every_step_with_its_log_in_postgres() -> Result<()> {
    let arguments =
        "--databases --log-in-postgres --duration 60s --lease-ms 3000 --rate 10 --prepared-margin-ms 20000";
    holds(tier::seed(7)?, arguments, &[]).await.map(drop)
}

#[tokio::test]
async fn every_accident_is_explained_exactly_and_the_runbook_repairs_it() -> Result<()> {
    let arguments = "--databases --accidents --duration 10s --rate 40";
    holds(tier::seed(7)?, arguments, &[]).await.map(drop)
}

#[tokio::test]
async fn a_log_that_goes_back_with_its_database_is_explained_and_the_hints_of_status_repair_it() -> Result<()>
{
    let arguments = "--databases --log-in-postgres --accidents --duration 10s --rate 40";
    holds(tier::seed(7)?, arguments, &[]).await.map(drop)
}
