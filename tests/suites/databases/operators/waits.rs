//! Lock waits, a deadlock, a blocking branch in doubt and the tree of what committed, in the command and on the page.

use covenant_agent::xa::{MAX_TREE_BYTES, with_tree};
use covenant_client::v1::{Tree, TreeNode};
use covenant_tests::databases::{Database, Databases, Kind, Manual, Open};
use covenant_tests::prelude::*;
use prost::Message;
use tokio::task::JoinHandle;

use super::restored::restore;
use super::{LONG, SHORT, Visitor, crashing, opened, prepare, prepared};

const LOCK: &str = "UPDATE seat SET taken = taken + 1 WHERE id = 1";

#[tokio::test]
async fn operators_see_waits_deadlocks_branches_in_doubt_and_what_committed() -> Result<()> {
    let mut databases = crashing(false).await?;
    for database in databases.both() {
        let table = "CREATE TABLE seat (id INT PRIMARY KEY, taken INT); INSERT INTO seat VALUES (1, 0)";
        database.run(table).await?;
    }
    let quiet = "waits=[] deadlocks=[] reporters.0.reporting=true reporters.1.reporting=true";
    databases.shows(0, "waits", quiet).await?;
    databases
        .exits(3, "waits --database order")
        .await?
        .says(&["did you mean orders"])?;
    a_chain_and_then_a_deadlock(&databases).await?;
    the_tree_of_what_committed(&databases).await?;
    a_branch_in_doubt(&mut databases).await
}

/// Opens a branch that its agent recognises.
async fn open(transaction: &mut Manual, database: &Database) -> Result<Open> {
    let mut branch = transaction.open(database).await?;
    let label = match database.kind {
        Kind::Postgres => format!("SET LOCAL application_name = '{}'", branch.id.label()),
        _ => format!(
            "INSERT INTO covenant_session VALUES (CONNECTION_ID(), '{}')",
            branch.id
        ),
    };
    branch.session.run(&label).await.map(|()| branch)
}

fn waiting(mut branch: Open, sql: &'static str) -> JoinHandle<Result<()>> {
    tokio::spawn(async move { branch.session.run(sql).await })
}

async fn a_chain_and_then_a_deadlock(databases: &Databases) -> Result<()> {
    let (mut one, mut two) = (databases.begin(LONG)?, databases.begin(LONG)?);
    let mut held = [
        open(&mut one, &databases.orders).await?,
        open(&mut two, &databases.stock).await?,
    ];
    for branch in &mut held {
        branch.session.run(LOCK).await?;
    }
    let first = waiting(open(&mut one, &databases.stock).await?, LOCK);
    let orders = databases.orders.clone();
    let foreign = tokio::spawn(async move { orders.run(LOCK).await });
    databases.shows(0, "waits", "total=2").await?;
    let only_long = "lock_waits.total=2 lock_waits.behind_branch_in_doubt=0 lock_waits.problems=[]";
    databases.shows(0, "status", only_long).await?;
    let drawn = databases.exits(0, "waits --database orders").await?;
    let names = Vec::from_iter(drawn.stdout.lines().skip(1));
    let expected = [two.id.clone(), format!("└─ {}", one.id), "   └─ pid ".to_owned()];
    let is_drawn = names.len() == 3
        && names
            .iter()
            .zip(&expected)
            .all(|(line, name)| line.starts_with(name));
    ensure!(is_drawn, "{}", drawn.stdout);
    drawn.prints(&["seat", "head blocker", "foreign"])?;
    let anne = Visitor::sign_in(databases).await?;
    contains(
        &anne.get("/waits").await?,
        &["2 waits are reported", &one.id, &two.id, "head blocker"],
    )?;

    let second = waiting(open(&mut two, &databases.orders).await?, LOCK);
    let shown = eventually(async || {
        let shown = databases.json(0, &format!("waits {}", one.id)).await?;
        shown.at("deadlocks.0").cloned()
    });
    let victim = shown.await?.text("victim")?.to_owned();
    let cancelled = if victim == one.id { first } else { second };
    ensure!(cancelled.await?.is_err(), "{victim} was not cancelled");
    databases
        .exits(0, "waits")
        .await?
        .prints(&[&format!("┌> {victim}"), "victim"])?;
    contains(
        &anne.get("/waits").await?,
        &["class=\"cycle\"", ">victim<", &victim],
    )?;
    drop(held);
    foreign.await??;
    databases.shows(0, "waits", "total=0").await.map(drop)
}

fn node(depth: u32, name: &str) -> TreeNode {
    TreeNode {
        depth,
        name: name.to_owned(),
        call: depth == 2,
        participants: vec!["orders".to_owned()],
        events: 0,
    }
}

/// Commits `item` with this encoded tree. Also returns the command that shows the transaction.
async fn commit(databases: &Databases, item: u32, tree: &[u8]) -> Result<(String, Manual)> {
    let manual = prepared(databases, None, item, LONG).await?;
    let mut transaction = manual.transaction()?;
    let list = &mut transaction.branches[0].operation;
    *list = with_tree(str::from_utf8(list)?, tree).into();
    databases
        .client()
        .execute(&transaction, WAIT_LIMIT)
        .await?
        .is("COMMITTED")?;
    Ok((format!("tx show {}", manual.id), manual))
}

/// The list is longer than any other operation that the coordinator keeps, and recovery needs it.
#[tokio::test]
async fn a_list_with_the_largest_tree_is_kept_across_a_restart() -> Result<()> {
    let mut databases = crashing(false).await?;
    let nodes = vec![node(1, &"n".repeat(64)); 13];
    let tree = Tree { nodes, omitted: 0 }.encode_to_vec();
    ensure!((MAX_TREE_BYTES - 64..=MAX_TREE_BYTES).contains(&tree.len()));
    let (show, manual) = commit(&databases, 1, &tree).await?;
    databases.coordinator.kill_and_restart().await?;
    let shown = databases.json(0, &show).await?;
    shown.row("database_branches", &format!("xa_id={}", manual.branches[0].1))?;
    shown.has("tree.nodes.12.depth=1")
}

async fn the_tree_of_what_committed(databases: &Databases) -> Result<()> {
    let nodes = vec![
        node(0, ""),
        node(1, "<b>flight</b>"),
        node(2, "airline-b/book"),
        node(1, "hotel"),
    ];
    let (show, manual) = commit(databases, 7, &Tree { nodes, omitted: 2 }.encode_to_vec()).await?;
    let shown = databases.json(0, &show).await?;
    shown
        .has("tree.omitted=2 tree.nodes.2.depth=2 tree.nodes.2.kind=call tree.nodes.2.name=airline-b/book")?;
    shown.row("database_branches", &format!("xa_id={}", manual.branches[0].1))?;
    let drawn = databases.exits(0, &format!("{show} -o wide")).await?;
    drawn.prints(&["├─ <b>flight</b>", "│  └─ airline-b/book"])?;
    let page = Visitor::sign_in(databases)
        .await?
        .get(&format!("/transaction?id={}", manual.id))
        .await?;
    contains(&page, &["What committed", "&#60;b&#62;flight", "2 more parts"])?;
    ensure!(!page.contains("tree:") && !drawn.stdout.contains("tree:"));

    let garbled = databases
        .exits(0, &(commit(databases, 8, b"\xff\xff").await?.0 + " -o json"))
        .await?;
    garbled.says(&["cannot be read"])?;
    garbled.json()?.has("tree=null transaction.outcome=COMMITTED")
}

async fn a_branch_in_doubt(databases: &mut Databases) -> Result<()> {
    let open = opened(databases, None, 1, SHORT).await?;
    databases.coordinator.kill()?;
    let doubted = prepare(open).await?;
    covenant("backup --data-dir c1 --to c1.backup")
        .dir(databases.directory())
        .exits(0)
        .await?;
    restore(databases).await?;
    let orders = databases.orders.clone();
    let blocked = tokio::spawn(async move { orders.run("INSERT INTO item VALUES (1)").await });

    let expected = "waits.0.behind_branch_in_doubt=true branches_in_doubt.0.state=UNDECIDED";
    let shown = databases.shows(1, "waits", expected).await?;
    shell(shown.text("branches_in_doubt.0.next")?)
        .await?
        .prints(&[&doubted.id, "UNDECIDED"])?;
    let resolve = format!("branch resolve {}", doubted.id);
    databases
        .exits(1, "waits")
        .await?
        .says(&["blocked by a branch in doubt", &resolve])?;
    databases.exits(0, "waits --database stock").await?;
    let page = Visitor::sign_in(databases).await?.get("/waits").await?;
    contains(&page, &["A branch in doubt blocks 1 wait in orders", &resolve])?;

    let findings = "databases.0.findings=1 databases.1.findings=1 lock_waits.behind_branch_in_doubt=1";
    let status = databases.shows(1, "status", findings).await?;
    let problem = status.row(
        "lock_waits.problems",
        "code=BLOCKED_BY_BRANCH_IN_DOUBT participant=orders",
    )?;
    shell(problem.text("next")?)
        .exits(1)
        .await?
        .prints(&[&doubted.id])?;
    let table = databases.exits(1, "status").await?;
    table.prints(&["a branch in doubt blocks 1 lock wait here", "covenant waits"])?;
    table.says(&["knows of 1 lock wait"])?;
    databases
        .exits(0, &format!("{resolve} --abort --reason test --yes"))
        .await?;
    blocked.await??;
    databases
        .shows(0, "waits", "waits=[] branches_in_doubt=[]")
        .await
        .map(drop)
}
