//! What operators see of branches in databases, in the command and on the page, and how they settle them.

mod children;
mod keys;
mod page;
mod reconcile;
mod resources;
pub(crate) mod restored;
mod waits;

use covenant_client::Branch;
use covenant_kit::operation;
use covenant_tests::databases::{Databases, Manual, Open, Setup};
use covenant_tests::prelude::*;

pub(crate) use page::Visitor;

/// The transaction whose COMMIT is the last thing that the coordinator of [`crashing`] writes.
const LAST: &str = "1a571a571a571a571a571a571a571a57";

/// A deadline that no test waits for.
const LONG: Duration = Duration::from_secs(60);

/// A deadline that a test waits for.
const SHORT: Duration = Duration::from_secs(1);

/// Starts the databases with a table each, and a coordinator with a page that dies at the COMMIT of [`LAST`].
async fn crashing(ledger: bool) -> Result<Databases> {
    let change = |launch: Launch| {
        let launch = launch.argument("--page=127.0.0.1:0");
        launch.crash_at(format!("c.commit.forced:{LAST}"))
    };
    let setup = Setup {
        coordinator: Some(&change),
        ledger,
        ..Setup::default()
    };
    let databases = setup.start().await?;
    for database in databases.both() {
        database.run("CREATE TABLE item (id INT PRIMARY KEY)").await?;
    }
    Ok(databases)
}

/// Inserts `item` into "orders" and then into "stock". No sweep sees the branches until they are prepared.
async fn opened(
    databases: &Databases,
    id: Option<&str>,
    item: u32,
    duration: Duration,
) -> Result<(Manual, Vec<Open>)> {
    let (mut transaction, mut branches) = (databases.begin(duration)?, Vec::new());
    transaction.id = id.map_or(transaction.id, str::to_owned);
    for database in databases.both() {
        let mut branch = transaction.open(database).await?;
        branch
            .session
            .run(&format!("INSERT INTO item VALUES ({item})"))
            .await?;
        branches.push(branch);
    }
    Ok((transaction, branches))
}

async fn prepare((transaction, branches): (Manual, Vec<Open>)) -> Result<Manual> {
    for branch in branches {
        branch.prepare().await?;
    }
    Ok(transaction)
}

async fn prepared(databases: &Databases, id: Option<&str>, item: u32, duration: Duration) -> Result<Manual> {
    prepare(opened(databases, id, item, duration).await?).await
}

/// Commits [`LAST`], and returns when the coordinator has died without telling anybody.
async fn decide_and_die(databases: &mut Databases, last: &Manual) -> Result<()> {
    tokio::select! {
        outcome = last.execute() => bail!("the coordinator answered {outcome:?}"),
        died = databases.coordinator.died_at("c.commit.forced") => died,
    }
}

/// The items of "orders" and of "stock".
async fn items(databases: &Databases) -> Result<[String; 2]> {
    let sql = "SELECT id FROM item ORDER BY id";
    let (orders, stock) = (
        databases.orders.rows(sql).await?,
        databases.stock.rows(sql).await?,
    );
    Ok([orders, stock].map(|rows| rows.concat().join(" ")))
}

/// The ledger's side of a transaction whose other side is SQL.
pub(crate) fn alice_pays(amount: i64) -> Branch {
    Branch::new(LEDGER_A, operation::post(&[("alice", -amount)], "THB"))
}

#[tokio::test]
async fn abandoned_branches_are_shown_and_swept_and_foreign_ones_are_shown_as_text_and_kept() -> Result<()> {
    let databases = crashing(false).await?;
    let hostile = "<script>x</script>'; --\u{1b}[2J\u{202e}";
    let quoted = hostile.replace('\'', "''");
    let (orders, stock) = (&databases.orders, &databases.stock);
    orders
        .run(&format!(
            "BEGIN; INSERT INTO item VALUES (9); PREPARE TRANSACTION '{quoted}'"
        ))
        .await?;
    stock
        .run(&format!(
            "XA START '{quoted}'; INSERT INTO item VALUES (9); XA END '{quoted}'; XA PREPARE '{quoted}'"
        ))
        .await?;
    let young = prepared(&databases, None, 1, LONG).await?;
    let swept = prepared(&databases, None, 2, SHORT).await?;

    let aborted = "transaction.outcome=ABORTED transaction.reason=DEADLINE_EXCEEDED database_branches=[]";
    databases
        .shows(0, &format!("tx show {}", swept.id), aborted)
        .await?;
    let counts = "needs=[] databases.0.name=orders databases.0.prepared=1 databases.0.foreign=1 databases.1.prepared=1 databases.1.foreign=1";
    databases.shows(0, "status", counts).await?;
    databases
        .exits(0, "status")
        .await?
        .prints(&["DATABASE", "PostgreSQL"])?;
    databases
        .json(0, "reconcile")
        .await?
        .has("differences=[] databases.foreign=2")?;

    in_doubt_lists_them_as_text(&databases, &young, hostile).await?;
    let unknown = "transaction.outcome=NOT_FOUND database_branches.0.database=orders database_branches.1.state=PREPARED";
    databases
        .json(3, &format!("tx show {}", young.id))
        .await?
        .has(unknown)?;

    the_page_shows_them_as_text(&databases, &young).await?;
    refusals(&databases, &young).await?;
    young.execute().await?.is("COMMITTED")?;
    let shown = databases.json(0, &format!("tx show {}", young.id)).await?;
    shown.row(
        "database_branches",
        &format!("state=COMMITTED xa_id={}", young.branches[1].1),
    )?;
    assert_eq!(items(&databases).await?, ["1", "1"]);
    for database in databases.both() {
        assert_eq!(database.prepared().await?, [hostile]);
    }
    Ok(())
}

async fn in_doubt_lists_them_as_text(databases: &Databases, young: &Manual, hostile: &str) -> Result<()> {
    let listed = databases.json(0, "in-doubt").await?;
    let states = listed.column("database_branches", "state")?;
    assert_eq!(states, ["PREPARED", "PREPARED", "FOREIGN", "FOREIGN"]);
    let own = listed.row(
        "database_branches",
        "database=orders state=PREPARED needs_operator=false",
    )?;
    assert_eq!(own.text("xa_id")?, young.branches[0].1.to_string());
    ensure!(own.text("deadline")? > own.text("since")?);
    let foreign = listed.row(
        "database_branches",
        "database=orders state=FOREIGN transaction_id=null",
    )?;
    assert_eq!(foreign.text("xa_id")?, hostile);
    let rest = "database_branches.0.state=FOREIGN branches=[]";
    let token = databases.json(0, "in-doubt --page-size 3").await?["next_page_token"].clone();
    databases
        .json(0, &format!("in-doubt --page-token {token}"))
        .await?
        .has(rest)?;
    for line in ["in-doubt", "branch list -o wide"] {
        let table = databases.exits(0, line).await?;
        table.prints(&[
            "foreign, never touched",
            r"</script>'; --\u{1b}[2J\u{202e}",
            &young.id,
        ])?;
        ensure!(!table.stdout.contains(['\u{1b}', '\u{202e}']), "{}", table.stdout);
    }
    Ok(())
}

async fn the_page_shows_them_as_text(databases: &Databases, young: &Manual) -> Result<()> {
    let anne = Visitor::sign_in(databases).await?;
    for path in ["/", "/in-doubt"] {
        let page = anne.get(path).await?;
        contains(&page, &["foreign, never touched", "&#60;script&#62;x", &young.id])?;
        ensure!(
            !page.contains("<script>x") && !page.contains("do=database-"),
            "{page}"
        );
    }
    contains(
        &anne.get("/").await?,
        &["nothing has waited too long, and 2 branches are in doubt"],
    )?;
    let page = anne.get(&format!("/transaction?id={}", young.id)).await?;
    contains(&page, &["NOT_FOUND", &young.branches[1].1.to_string()])?;
    Ok(())
}

/// No command ends a branch that the coordinator can still decide, or a foreign one.
async fn refusals(databases: &Databases, young: &Manual) -> Result<()> {
    let (id, gid) = (&young.id, young.branches[0].1.for_postgres());
    for (exit, selection, said) in [
        (6, format!("{id} --commit"), "COORDINATOR_SAYS_PENDING"),
        (6, format!("{gid} --abort"), "COORDINATOR_SAYS_PENDING"),
        (
            0,
            "--all --all-databases --abort --unchecked".into(),
            "no branch is selected",
        ),
        (3, format!("{LAST} --abort"), "BRANCH_UNKNOWN"),
        (3, format!("{id} --abort --database order"), "did you mean orders"),
        (2, "--all --abort --database orders".into(), "--unchecked"),
        (2, "--all --abort --unchecked".into(), "--all-databases"),
        (2, "T100 --abort".into(), "--participant-endpoint"),
    ] {
        let line = format!("branch resolve {selection} --reason test --yes");
        databases.exits(exit, &line).await?.says(&[said])?;
    }
    Ok(())
}

#[tokio::test]
async fn a_wrong_manual_decision_is_reported_until_it_is_forgotten_and_is_never_a_success() -> Result<()> {
    let mut databases = crashing(true).await?;
    let mut last = prepared(&databases, Some(LAST), 1, LONG).await?;
    last.operations.push(alice_pays(100));
    let guessed = opened(&databases, None, 2, SHORT).await?;
    decide_and_die(&mut databases, &last).await?;
    let guessed = prepare(guessed).await?;
    databases.orders.commit_manually(&guessed.branches[0].1).await?;
    databases.stock.roll_back_manually(&last.branches[1].1).await?;
    let ledger = databases.ledger.as_ref().context("a ledger")?;
    ledger
        .exits(0, &format!("branch resolve {LAST} --abort --reason guess --yes"))
        .await?;
    let reconcile = format!("reconcile --ledger {LEDGER_A}={}", ledger.url());
    databases.coordinator.restart().await?;

    let (id, apply) = (&guessed.id, format!("{reconcile} --apply --reason test --yes"));
    the_commands_show_each_wrong_decision(&databases, id).await?;
    let anne = Visitor::sign_in(&databases).await?;
    contains(
        &anne.get(&format!("/transaction?id={LAST}")).await?,
        &["not in the ordinary way"],
    )?;
    let page = anne.get(&format!("/transaction?id={id}")).await?;
    contains(
        &page,
        &["ABORTED, but it needs an operator", "do=database-forget"],
    )?;

    // The ledger's part waits, because the SQL of the same transaction is missing too.
    let report = databases.json(1, &apply).await?;
    report.has("corrections=[] heuristics_closed=0")?;
    report.row(
        "differences",
        &format!("kind=HAZARD participant=stock transaction_id={LAST}"),
    )?;
    report.row("differences", "kind=BRANCH_COMMITTED_MANUALLY participant=orders")?;
    report.row("differences", "kind=EFFECT_MISSING correction=null")?;

    let form = anne.dry_run(&format!("database-forget&id={id}")).await?;
    contains(&anne.confirm(&form, "").await?, &["Done, in the name of anne"])?;
    databases
        .exits(
            0,
            &format!("heuristic forget {LAST} --participant stock --reason redone --yes"),
        )
        .await?;
    databases.shows(0, "branch list", "branches=[]").await?;
    databases
        .json(0, &apply)
        .await?
        .has("corrections.0.result=COMMITTED differences=[]")?;
    databases.shows(0, "status", "needs=[]").await?;
    let audit = databases.json(0, "audit list").await?;
    audit.row(
        "entries",
        &format!("order=ForgetBranch actor=anne transaction_id={id}"),
    )?;
    assert_eq!(items(&databases).await?, ["1 2", ""]);
    Ok(())
}

async fn the_commands_show_each_wrong_decision(databases: &Databases, id: &str) -> Result<()> {
    eventually(async || {
        let status = databases.json(1, "status").await?;
        for need in [
            "HAZARD participant=stock",
            "BRANCH_COMMITTED_MANUALLY participant=orders",
            "HEURISTIC_DAMAGE",
        ] {
            status.row("needs", &format!("code={need}"))?;
        }
        Ok(())
    })
    .await?;
    let shown = databases.json(0, &format!("tx show {LAST}")).await?;
    shown.row("branches", "participant=stock heuristic=HAZARD")?;
    shown.row("database_branches", "database=stock state=UNKNOWN")?;
    let shown = databases.exits(0, &format!("tx show {id}")).await?;
    shown.prints(&["ABORTED", "MISMATCH"])?;
    shown.says(&["orders is MISMATCH"])?;
    let listed = databases.json(0, "in-doubt").await?;
    listed.row(
        "database_branches",
        "database=orders state=MISMATCH needs_operator=true",
    )?;
    Ok(())
}
