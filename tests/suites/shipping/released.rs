//! What release 78e7338 stored and sent still works. `tests/fixtures/write` wrote the fixture and shows what is in it.
//!
//! The coordinator's clock is set relative to the fixture's time, so retention gives the same result in any year.

use std::collections::BTreeSet;
use std::fs::{read, read_to_string};
use std::path::Path;

use covenant_tests::faults::clock::{self, Clock};
use covenant_tests::postgres::{Postgres, connect};
use covenant_tests::prelude::*;
use prost::Message;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};
use tempfile::TempDir;

/// Each ledger of the fixture: its name, branches in doubt, audit entries, and balance when everything has ended.
const LEDGERS: [(&str, u32, u32, u32); 3] = [
    ("sled", 2, 2, 967),
    ("python", 1, 1, 1011),
    ("postgres", 2, 1, 1022),
];

pub(crate) fn unpack(name: &str) -> Result<TempDir> {
    let directory = scratch()?;
    let fixture = repository().join(format!("tests/fixtures/{name}.tar.gz"));
    program("tar xf").arg(fixture).dir(&directory).output()?;
    Ok(directory)
}

#[tokio::test]
async fn the_stores_of_the_release_continue_an_hour_later() -> Result<()> {
    continue_after(1).await
}

#[tokio::test]
async fn the_stores_of_the_release_continue_long_after_retention() -> Result<()> {
    continue_after(20 * 365 * 24).await
}

/// A clock that shows so many hours after the fixture in this directory was written; and that time.
pub(crate) fn clock_after(fixture: &Path, hours: i64) -> Result<(Clock, i64)> {
    let written: i64 = read_to_string(fixture.join("written_ms"))?.trim().parse()?;
    let then = written + hours * 3_600_000;
    let clock = Clock::new(&clock::build(fixture)?, &fixture.join("clock"))?;
    clock.step(then - jiff::Timestamp::now().as_millisecond())?;
    Ok((clock, then))
}

/// The fixture's coordinator, with its clock so many hours after the fixture was written; and that time.
fn coordinator_after(fixture: &TempDir, hours: i64) -> Result<(Launch, i64)> {
    let (clock, then) = clock_after(fixture.path(), hours)?;
    let coordinator = Launch::coordinator(&fixture.path().join("coordinator"))?;
    Ok((clock.governs(coordinator), then))
}

async fn continue_after(hours: i64) -> Result<()> {
    let fixture = unpack("78e7338")?;
    let path = |name: &str| fixture.path().join(name);
    let (coordinator, then) = coordinator_after(&fixture, hours)?;
    // A server of its own, because the names of prepared transactions are unique on a server.
    let postgres = Postgres::new(&["max_prepared_transactions=64"])?;
    let database = postgres.server.url("postgres");
    for file in ["postgres.sql", "prepared.sql"] {
        let sql = read_to_string(path(file))?;
        connect(&database).await?.batch_execute(&sql).await?;
    }

    // The ledgers start first, so what they show comes from their stores alone.
    let ledger = |name| Launch::ledger(name, &path(name), &coordinator.url());
    let python = covenant_tests::python::ledger().await?;
    let mut ledgers = [
        ledger("sled")?.spawn()?,
        ledger("python")?.program(python).spawn()?,
        ledger("postgres")?.in_database(&database).spawn()?,
    ];
    for (ledger, (_, in_doubt, audited, _)) in ledgers.iter_mut().zip(LEDGERS) {
        ledger.wait_ready().await?;
        ledger.ready().has(&format!("in_doubt={in_doubt}"))?;
        let audit = ledger.json(0, "audit verify").await?;
        audit.has(&format!("entries={audited}"))?;
    }
    let mut coordinator = coordinator.start().await?;
    coordinator.ready().has("suspect=false in_progress=2")?;
    if hours == 1 {
        let outcomes = coordinator.json(0, "tx list").await?;
        outcomes.row("transactions", "transaction_id=finished-1 outcome=COMMITTED")?;
        outcomes.row("transactions", "transaction_id=refused outcome=ABORTED")?;
    }
    let settled = "joined=3 in_doubt=0 quarantined=0";
    eventually(async || coordinator.json(0, "status").await?.has(settled)).await?;

    // New work goes round in a circle, so it leaves the balances as they were.
    let created = jiff::Timestamp::from_millisecond(then)?;
    for (from, to) in [("sled", "python"), ("python", "postgres"), ("postgres", "sled")] {
        let what = format!("--id new-{from} --created {created} --from {from}/main --to {to}/main");
        coordinator
            .exits(0, &format!("transfer {what} --amount 7 --wait completed"))
            .await?;
    }
    coordinator
        .exits(0, "coordinator drain --reason new --yes")
        .await?;
    coordinator.kill_and_restart().await?;
    coordinator.json(0, "audit verify").await?.has("entries=3")?;
    for (ledger, (name, _, _, balance)) in ledgers.iter_mut().zip(LEDGERS) {
        ledger.kill_and_restart().await?;
        let ask = |line| covenant(line).arg("--ledger").arg(ledger.url()).json(0);
        let expected = format!("account=main posted={balance} pending_debit=0 pending_credit=0");
        eventually(async || ask("accounts").await?.row("accounts", &expected).map(drop)).await?;
        let entries = ask("entries --account main").await?.to_string();
        contains(&entries, &["finished-", "\"decided-", &format!("new-{name}")])?;
    }
    Ok(())
}

#[test]
fn every_call_field_and_enum_value_of_the_release_is_unchanged() -> Result<()> {
    let released = wire_items(&read(unpack("78e7338")?.path().join("descriptors.bin"))?)?;
    let today = wire_items(covenant_proto::FILE_DESCRIPTOR_SET)?;
    ensure!(released.len() > 500, "{released:?}");
    let lost: Vec<_> = released.difference(&today).collect();
    ensure!(
        lost.is_empty(),
        "removed, renamed, renumbered or retyped: {lost:#?}"
    );
    Ok(())
}

/// One line for each call, field and enum value, with everything about it that a peer depends on.
fn wire_items(descriptors: &[u8]) -> Result<BTreeSet<String>> {
    let mut items = Vec::new();
    for file in FileDescriptorSet::decode(descriptors)?.file {
        items.extend(type_items(file.package(), &file.message_type, &file.enum_type));
        for service in &file.service {
            let describe = |call| format!("{}.{} {call:?}", file.package(), service.name());
            items.extend(service.method.iter().map(describe));
        }
    }
    Ok(items.into_iter().collect())
}

fn type_items(scope: &str, messages: &[DescriptorProto], enums: &[EnumDescriptorProto]) -> Vec<String> {
    let mut items = Vec::new();
    for message in messages {
        let scope = format!("{scope}.{}", message.name());
        items.extend(type_items(&scope, &message.nested_type, &message.enum_type));
        for field in &message.field {
            let oneof = field.oneof_index.map(|at| message.oneof_decl[at as usize].name());
            let kind = (field.label(), field.r#type(), field.type_name(), oneof);
            items.push(format!("{scope}.{} = {} {kind:?}", field.name(), field.number()));
        }
    }
    for one in enums {
        let values = one.value.iter().map(|value| (value.name(), value.number()));
        items.extend(values.map(|value| format!("{scope}.{} {value:?}", one.name())));
    }
    items
}

/// Eight transfers T1 to T8 with `--event`, of which the last are only in the log; `shop` read six and has a dead letter.
#[tokio::test]
async fn a_coordinator_of_format_2_has_its_events_positions_and_dead_letters() -> Result<()> {
    let fixture = unpack("format-2")?;
    let coordinator = coordinator_after(&fixture, 1)?.0.start().await?;
    let events = coordinator.json(0, "event tail").await?;
    assert_eq!(
        events.column("events", "id")?.join(" "),
        "T1/1 T2/1 T3/1 T4/1 T5/1 T6/1 T7/1 T8/1"
    );
    let consumers = coordinator.json(0, "event consumer list").await?;
    consumers.has("consumers.0.name=shop consumers.0.position=6")?;
    let letters = coordinator.json(0, "event dead list").await?;
    letters.has("letters.0.id=T2/1 letters.0.state=DEAD letters.0.subject=a/x")?;
    let repeat = "transfer --from a/x --to a/y --amount 1 --id T1";
    coordinator.exits(0, &format!("{repeat} --event")).await?;
    coordinator.exits(1, repeat).await?.says(&["OTHER_CONTENT"])?;

    let sent = covenant("notification list").dir(&fixture).json(0).await?;
    assert_eq!(sent.list("notifications")?.len(), 12);
    let relay = covenant("relay --from sqlite:shop.db --to - --no-coordinator").dir(&fixture);
    contains(&relay.spawn()?.first_line(WAIT_LIMIT).await?, &["sale-7/1"])
}

/// Sagas S1 to S6 each reserved 10 of `a/x` for a year. `open` pays 5 and is stuck at a ledger `b` that never joined.
#[tokio::test]
async fn stores_of_format_3_have_their_sagas_and_reservations() -> Result<()> {
    let fixture = unpack("format-3")?;
    let (coordinator, then) = coordinator_after(&fixture, 1)?;
    let coordinator = coordinator.start().await?;
    let sagas = coordinator.json(0, "saga list").await?;
    assert_eq!(
        sagas.column("sagas", "saga_id")?.join(" "),
        "open S6 S5 S4 S3 S2 S1"
    );
    coordinator
        .exits(8, "saga get open")
        .await?
        .prints(&["never joined"])?;
    let ledger_clock = scratch()?;
    let clock = Clock::new(
        &clock::build(ledger_clock.path())?,
        &ledger_clock.path().join("clock"),
    )?;
    clock.step(then - jiff::Timestamp::now().as_millisecond())?;
    let ledger = clock
        .governs(Launch::ledger(
            "a",
            &fixture.path().join("a"),
            &coordinator.url(),
        )?)
        .start()
        .await?;
    let accounts = covenant(format!("accounts --ledger {}", ledger.url()))
        .json(0)
        .await?;
    accounts.has("accounts.0.posted=995 accounts.0.reserved=60 accounts.0.version=1")
}
