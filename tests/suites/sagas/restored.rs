//! `covenant reconcile` with sagas and reservations, after a ledger was restored or the coordinator's log was lost.

use std::fs;

use covenant_client::v1::{ActionOutcome, SagaState};
use covenant_proto::ledger::v1::{Assertion, Operation};
use covenant_tests::load::Load;
use covenant_tests::prelude::*;
use prost::Message;

use super::played::{Played, complete, pay, reaches, saga, start};
use crate::monitoring::runbook::follow;

const RESTORE: &str = "Restore a ledger";

/// Paying this account fails, so the saga is compensated.
const NOBODY: &str = "ledger-a/nobody";

/// Reserves 1000, waits for the played service, and pays.
struct Order {
    id: String,
    payer: String,
    payee: &'static str,
    reservation: &'static str,
}

impl Order {
    fn new(id: &str, payer: &str, payee: &'static str) -> Self {
        let (id, payer, reservation) = (id.to_owned(), payer.to_owned(), "r");
        Self {
            id,
            payer,
            payee,
            reservation,
        }
    }

    async fn reserve(&self, cluster: &Cluster, service: &mut Played) -> Result<()> {
        let Self {
            id,
            payer,
            payee,
            reservation,
        } = self;
        let steps = format!(
            "{}, {{name: wait, do: {{action: played, text: x}}, undo: none}}, {{name: pay, pivot: true, \
             do: {{post: {{from: {payer}, to: {payee}, amount: 1000, reservation: {reservation}}}}}}}",
            hold(payer, reservation, true)
        );
        run(cluster, id, &steps, "").await?.exits(0)?;
        service
            .answers(&format!("{id}/2/do"), ActionOutcome::Accepted)
            .await
            .map(drop)
    }

    async fn end(&self, cluster: &Cluster) -> Result<SagaState> {
        complete(cluster, &format!("{}/2/do", self.id), b"").await?;
        eventually(async || {
            let state = cluster
                .client()
                .sagas()
                .get(&self.id, WAIT_LIMIT)
                .await?
                .0
                .state();
            ensure!([SagaState::Completed, SagaState::Compensated].contains(&state));
            Ok(state)
        })
        .await
    }
}

/// A step that reserves 1000.
fn hold(account: &str, name: &str, has_undo: bool) -> String {
    let which = format!("account: {account}, reservation: {name}");
    let undo = if has_undo {
        format!("{{release: {{{which}}}}}")
    } else {
        "none".to_owned()
    };
    format!("{{name: hold, do: {{reserve: {{{which}, amount: 1000, expires-after: 1h}}}}, undo: {undo}}}")
}

pub(super) async fn run(cluster: &Cluster, id: &str, steps: &str, flags: &str) -> Result<Ran> {
    let file = cluster.directory().join("saga.yaml");
    fs::write(&file, format!("steps: [{steps}]"))?;
    cluster
        .covenant(&format!("saga start --id {id} {flags}"))
        .arg(file)
        .await
}

async fn at(ledger: &Server, line: &str) -> Result<Value> {
    covenant(line).arg("--ledger").arg(ledger.url()).json(0).await
}

pub(super) async fn transfer(cluster: &Cluster, from: &str, to: &str, amount: i64) -> Result<()> {
    let line = format!("transfer --from {from} --to {to} --amount {amount} --wait completed");
    cluster.exits(0, &line).await.map(drop)
}

pub(super) async fn restore(cluster: &mut Cluster) -> Result<()> {
    cluster.ledger_b.kill()?;
    fs::remove_dir_all(cluster.ledger_b.data_dir())?;
    follow(cluster, RESTORE, 0).await?.exits(0)?;
    cluster.ledger_b.restart().await?;
    cluster.wait_joined().await
}

pub(super) fn apply(cluster: &Cluster, flags: &str) -> Cmd {
    let line = format!(
        "reconcile --apply --reason restored {} {flags}",
        cluster.ledger_flags()
    );
    cluster.covenant(&line)
}

/// A cluster, and orders with their stages at the backup and at the loss: 0 not begun, 1 reserved, 2 ended.
async fn with_orders() -> Result<(Cluster, Vec<(u8, u8, Order)>)> {
    let (mut plan, mut orders) = (Plan::new()?, Vec::new());
    for (backup, loss) in [(0, 1), (0, 2), (1, 1), (1, 2), (2, 2)] {
        for (ledger, payee) in [
            (LEDGER_B, "ledger-a/shop"),
            (LEDGER_B, "ledger-b/shop"),
            (LEDGER_B, NOBODY),
            (LEDGER_A, "ledger-b/shop"),
        ] {
            let id = format!("o{}", orders.len());
            let who = if ledger == LEDGER_A {
                Who::LedgerA
            } else {
                Who::LedgerB
            };
            plan = plan.with(who, |launch| launch.open(&format!("{id}=0:THB")));
            orders.push((backup, loss, Order::new(&id, &format!("{ledger}/{id}"), payee)));
        }
    }
    let plan = plan.with(Who::LedgerA, |launch| launch.open("shop=0:THB"));
    let cluster = plan
        .with(Who::LedgerB, |launch| launch.open("shop=0:THB"))
        .start()
        .await?;
    Ok((cluster, orders))
}

/// Each payer has just enough, so a correction that misses a reservation or comes too early is refused.
#[tokio::test(flavor = "multi_thread")]
async fn the_runbook_puts_the_books_right_whatever_was_lost_of_each_saga() -> Result<()> {
    let (mut cluster, orders) = with_orders().await?;
    let mut service = Played::join(&cluster, "one").await?;
    let load = Load::start(&cluster, 4, WAIT_LIMIT, Duration::from_millis(50));
    for is_after_backup in [false, true] {
        for (backup, loss, order) in &orders {
            let stages = if is_after_backup {
                backup + 1..=*loss
            } else {
                1..=*backup
            };
            if stages.contains(&1) {
                transfer(&cluster, "ledger-a/alice", &order.payer, 1000).await?;
                order.reserve(&cluster, &mut service).await?;
            }
            if stages.contains(&2) {
                order.end(&cluster).await?;
            }
        }
        if !is_after_backup {
            follow(&cluster, "Backup", 0).await?.exits(0)?;
        }
    }
    cluster.ledger_b.kill()?;
    load.end().await;
    restore(&mut cluster).await?;
    follow(&cluster, RESTORE, 1).await?.exits(1)?;
    follow(&cluster, RESTORE, 2).await?.exits(0)?;
    for (_, _, order) in orders.iter().filter(|(_, loss, _)| *loss == 1) {
        let is_paid = order.end(&cluster).await? == SagaState::Completed;
        ensure!(is_paid == (order.payee != NOBODY), "{}", order.id);
    }
    cluster.quiet(WAIT_LIMIT).await?;
    let (a, b) = (
        at(&cluster.ledger_a, "accounts").await?,
        at(&cluster.ledger_b, "accounts").await?,
    );
    for (_, _, order) in &orders {
        let left = if order.payee == NOBODY { 1000 } else { 0 };
        let books = if order.payer.starts_with(LEDGER_A) { &a } else { &b };
        books.row(
            "accounts",
            &format!("account={} posted={left} reserved=0", order.id),
        )?;
    }
    a.row("accounts", "account=shop posted=5000")?;
    b.row("accounts", "account=shop posted=10000")?;
    let alice = a.row("accounts", "account=alice")?.number("posted")? as i64;
    ensure!(alice + cluster.bob().await? + 20_000 == OPENING);
    follow(&cluster, RESTORE, 1).await?.exits(0)?;
    cluster
        .shows(0, "heuristic list", "heuristics=[]")
        .await
        .map(drop)
}

#[tokio::test]
async fn the_printed_commands_fit_each_reservation_also_after_a_second_restore() -> Result<()> {
    let plan = Plan::new()?.with(Who::LedgerB, |launch| {
        launch.open("dan=3000:THB").open("eve=1000:THB")
    });
    let mut cluster = plan.start().await?;
    let mut service = Played::join(&cluster, "one").await?;
    // Three sagas use one name in turn.
    let [first, second, third] =
        ["o1", "o2", "o3"].map(|id| Order::new(id, "ledger-b/dan", "ledger-a/alice"));
    let early = Order::new("early", "ledger-b/eve", "ledger-a/alice");
    first.reserve(&cluster, &mut service).await?;
    follow(&cluster, "Backup", 0).await?.exits(0)?;
    first.end(&cluster).await?;
    second.reserve(&cluster, &mut service).await?;
    second.end(&cluster).await?;
    third.reserve(&cluster, &mut service).await?;
    early.reserve(&cluster, &mut service).await?;
    for round in 0..2 {
        restore(&mut cluster).await?;
        // It goes on before the books are corrected, and finds its reservation gone.
        ensure!(round > 0 || early.end(&cluster).await? == SagaState::Compensated);
        let found = cluster.reconcile().await?.exits(1)?.json()?;
        let legs = found.column("differences", "legs.0")?;
        ensure!(
            legs.len() == 3 && legs[..2] == ["post dan 1000 THB r", "debit dan 1000 THB"],
            "{found}"
        );
        ensure!(legs[2].starts_with("reserve dan 1000 THB r 3"), "{found}");
        shell(found.column("differences", "next.0")?.join("\n"))
            .exits(0)
            .await?;
        cluster.reconcile().await?.exits(0)?;
    }
    let open = at(&cluster.ledger_b, "reservations").await?;
    ensure!(open.column("reservations", "account")? == ["dan"]);
    ensure!(third.end(&cluster).await? == SagaState::Completed);
    let books = at(&cluster.ledger_b, "accounts").await?;
    books.row("accounts", "account=dan posted=0 reserved=0")?;
    books.row("accounts", "account=eve posted=1000 reserved=0")?;
    cluster.reconcile().await?.exits(0).map(drop)
}

#[tokio::test]
async fn corrections_are_booked_once_in_order_although_the_command_is_interrupted() -> Result<()> {
    let plan = Plan::new()?.with(Who::LedgerB, |launch| launch.open("cy=0:THB").open("di=0:THB"));
    let mut cluster = plan.crash_at(Who::LedgerB, "p.vote.sent:LAST").start().await?;
    follow(&cluster, "Backup", 0).await?.exits(0)?;
    cluster.commits(&Transfer::new("FIRST", 7).completed()).await?;
    // Each needs the money of the one before.
    for (from, to) in [("b/bob", "b/cy"), ("b/cy", "b/di"), ("b/di", "a/alice")] {
        transfer(&cluster, &format!("ledger-{from}"), &format!("ledger-{to}"), 7).await?;
    }
    cluster.commits(&Transfer::new("LAST", 20)).await?;
    cluster.ledger_b.died_at("p.vote.sent").await?;
    // The operations must come from the coordinator's log.
    cluster.coordinator.kill_and_restart().await?;
    restore(&mut cluster).await?;
    let plan = apply(&cluster, "--dry-run").json(0).await?;
    plan.has(
        "totals.0.participant=ledger-b totals.0.corrections=5 totals.0.credited=41 totals.0.debited=21",
    )?;
    apply(&cluster, "").exits(2).await?.says(&["--yes"])?;
    ensure!(cluster.bob().await? == 0);

    cluster.ledger_b.kill()?;
    let crashing = cluster
        .ledger_b
        .launch()
        .plain()
        .crash_at("p.vote.sent:correction:ledger-b:FIRST");
    cluster.ledger_b.respawn_as(&crashing)?;
    cluster.ledger_b.wait_ready().await?;
    let mut interrupted = apply(&cluster, "--yes").spawn()?;
    cluster.ledger_b.died_at("p.vote.sent").await?;
    interrupted.kill()?;
    cluster.ledger_b.restart().await?;
    apply(&cluster, "--yes").json(0).await?.has("differences=[]")?;
    apply(&cluster, "--yes").json(0).await?.has("corrections=[]")?;
    let books = at(&cluster.ledger_b, "accounts").await?;
    for expected in ["bob posted=20", "cy posted=0", "di posted=0"] {
        books.row("accounts", &format!("account={expected}"))?;
    }
    let booked = at(&cluster.ledger_b, "effects --id-prefix correction:").await?;
    let notes = booked.column("effects", "note")?;
    ensure!(
        notes.len() == 5 && notes.iter().all(|note| note.ends_with(": restored")),
        "{booked}"
    );
    cluster
        .shows(0, "heuristic list", "heuristics=[]")
        .await
        .map(drop)
}

/// Operations of this size are not kept, as none were by older releases.
#[tokio::test]
async fn without_a_kept_operation_a_step_comes_from_its_saga_and_nothing_else_is_guessed() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    follow(&cluster, "Backup", 0).await?.exits(0)?;
    let (account, currency) = ("bob".to_owned(), "THB".to_owned());
    let padding = Operation {
        assertions: vec![
            Assertion {
                account,
                at_least: 0,
                currency
            };
            64
        ],
        ..Operation::default()
    };
    let pad = |operation: &[u8]| [operation, &padding.encode_to_vec()].concat().into();
    let (mut step, mut plain) = (pay(5), Transfer::new("T", 30).completed().transaction());
    let branch = &mut step.forward.as_mut().context("its work")?.branches[1];
    branch.operation = pad(&branch.operation);
    plain.branches[1].operation = pad(&plain.branches[1].operation);
    start(&cluster, &saga("S", &[step])).await?;
    reaches(&cluster, "S", "Completed: Done").await?;
    cluster.send(plain).await??.is("COMMITTED")?;
    restore(&mut cluster).await?;
    let left = apply(&cluster, "--yes").json(1).await?;
    ensure!(left.column("corrections", "id")? == ["correction:ledger-b:S/1/do"]);
    left.has("differences.0.transaction_id=T differences.0.legs=[]")?;
    contains(
        left.text("differences.0.detail")?,
        &["no record shows the account"],
    )?;
    ensure!(cluster.bob().await? == 5);
    Ok(())
}

#[tokio::test]
async fn a_correction_without_funds_is_held_back_and_keeps_its_id() -> Result<()> {
    let mut cluster = Plan::new()?
        .with(Who::LedgerB, |launch| launch.open("dan=9:THB"))
        .start()
        .await?;
    follow(&cluster, "Backup", 0).await?.exits(0)?;
    cluster
        .exits(
            0,
            "transfer --from ledger-b/dan --to ledger-a/alice --amount 9 --id T --wait completed",
        )
        .await?;
    restore(&mut cluster).await?;
    transfer(&cluster, "ledger-b/dan", "ledger-b/bob", 1).await?;
    apply(&cluster, "--yes")
        .json(1)
        .await?
        .has("corrections.0.result=NOT_SENT")?;
    transfer(&cluster, "ledger-b/bob", "ledger-b/dan", 1).await?;
    apply(&cluster, "--yes")
        .json(0)
        .await?
        .has("corrections.0.id=correction:ledger-b:T")
}

async fn lists_by_prefix_and_page(cluster: &Cluster) -> Result<()> {
    let mut listed = Vec::new();
    let mut line = "reservations --page-size 2".to_owned();
    for _ in 0..2 {
        let page = at(&cluster.ledger_a, &line).await?;
        listed.extend(
            page.column("reservations", "transaction_id")?
                .into_iter()
                .map(str::to_owned),
        );
        line += &format!(
            " --page-token {}",
            page["next_page_token"].as_str().unwrap_or_default()
        );
    }
    ensure!(listed == ["completed/1/do", "open/1/do", "stuck/1/do"]);
    let one = at(&cluster.ledger_a, "reservations --id-prefix stuck/").await?;
    ensure!(one.column("reservations", "reservation")? == ["stuck"]);
    let newer = at(&cluster.ledger_a, "effects --id-prefix comp --page-size 1").await?;
    ensure!(newer.column("effects", "legs.0")? == ["reserve alice 1000 THB compensated 3600s"]);
    let line = format!(
        "effects --id-prefix comp --page-token {}",
        newer.text("next_page_token")?
    );
    ensure!(
        at(&cluster.ledger_a, &line)
            .await?
            .column("effects", "transaction_id")?
            == ["completed/1/do"]
    );
    Ok(())
}

#[tokio::test]
async fn only_reservations_that_nobody_will_end_are_released() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let fail = format!("do: {{transfer: {{from: ledger-a/alice, to: {NOBODY}, amount: 1}}}}");
    for (id, then, code) in [
        ("completed", String::new(), 0),
        ("compensated", format!(", {{name: fail, pivot: true, {fail}}}"), 1),
        (
            "stuck",
            format!(", {{name: fail, must-succeed: true, {fail}}}"),
            8,
        ),
    ] {
        let steps = hold("ledger-a/alice", id, false) + &then;
        run(&cluster, id, &steps, "--wait").await?.exits(code)?;
    }
    let mut service = Played::join(&cluster, "one").await?;
    Order::new("open", "ledger-a/alice", "ledger-b/bob")
        .reserve(&cluster, &mut service)
        .await?;
    let events = format!("reconcile --events --grace 1ms {}", cluster.ledger_flags());
    let found = cluster.json(1, &events).await?;
    ensure!(
        found.column("differences", "kind")? == ["RESERVATION_LEFT", "SAGA_STUCK"],
        "{found}"
    );
    found.has("differences.0.transaction_id=compensated/1/do")?;
    apply(&cluster, "--yes").exits(1).await?;

    lists_by_prefix_and_page(&cluster).await?;

    cluster.coordinator.kill()?;
    fs::remove_dir_all(cluster.coordinator.data_dir())?;
    cluster.coordinator.restart().await?;
    cluster.wait_joined().await?;
    let found = cluster.reconcile().await?.exits(1)?.json()?;
    ensure!(
        found.column("differences", "kind")? == ["RESERVATION_LEFT"; 3],
        "{found}"
    );
    apply(&cluster, "--yes")
        .json(0)
        .await?
        .has("totals.0.reservations_ended=3 totals.0.debited=0")?;
    at(&cluster.ledger_a, "reservations")
        .await?
        .has("reservations=[]")
}

/// The step committed, and the ledger was lost before it acknowledged that.
#[tokio::test]
async fn a_step_that_was_under_way_is_booked_once_and_its_saga_ends() -> Result<()> {
    let plan = Plan::new()?.with(Who::LedgerB, |launch| launch.open("dan=1000:THB"));
    let mut cluster = plan.crash_at(Who::LedgerB, "p.vote.sent:S/3/do").start().await?;
    let mut service = Played::join(&cluster, "one").await?;
    Order::new("S", "ledger-b/dan", "ledger-a/alice")
        .reserve(&cluster, &mut service)
        .await?;
    follow(&cluster, "Backup", 0).await?.exits(0)?;
    complete(&cluster, "S/2/do", b"").await?;
    cluster.ledger_b.died_at("p.vote.sent").await?;
    cluster.shows(0, "tx get S/3/do", "outcome=COMMITTED").await?;
    restore(&mut cluster).await?;
    // Closing the hazard ends the transaction, and only then does the saga see it.
    let booked = apply(&cluster, "--yes -o json").await?.json()?;
    ensure!(booked.column("corrections", "legs.0")? == ["post dan 1000 THB r"]);
    booked.has("heuristics_closed=1")?;
    reaches(&cluster, "S", "Stuck: Done Done Stuck").await?;
    cluster
        .exits(0, "saga resolve done S --evidence booked --reason restored --yes")
        .await?;
    apply(&cluster, "--yes").json(0).await?.has("corrections=[]")?;
    let books = at(&cluster.ledger_b, "accounts").await?;
    books.row("accounts", "account=dan posted=0 reserved=0").map(drop)
}
