//! Runs the admin commands for transactions, sagas, consumers and planned work. The others are run in `long`.

use covenant_tests::relay::{Webhook, event, has_letters, publish};
use covenant_tests::rogue::{Rogue, with_rogue};
use serde_json::json;

use super::looks::inspect;
use super::*;
use crate::page::troubles::{FEE, relay, saga};

#[tokio::test]
async fn admin_commands_for_transactions_sagas_and_consumers_take_effect() -> Result<()> {
    let (mut cluster, browser) = tokio::try_join!(Cluster::with_ledger_b_in_doubt(5), Browser::start())?;
    let _page = visit(&browser, &cluster).await?;
    retries(&browser, &mut cluster).await?;
    abort(&browser, &cluster).await?;
    dead_letters(&browser, &cluster).await?;
    sagas(&browser, &cluster).await
}

async fn retries(browser: &Browser, cluster: &mut Cluster) -> Result<()> {
    run_command(browser, "T > Pause retries", "", DONE).await?;
    finds(
        browser,
        "Show the current state",
        &["anne paused its retries: drill"],
    )
    .await?;
    run_command(browser, "Resume retries", "", DONE).await?;
    run_command(browser, "In doubt > Retry now", "", DONE).await?;
    let audit = cluster.json(0, "audit list").await?;
    assert_eq!(audit.column("entries", "order")?, ["Pause", "Resume", "Retry"]);
    // It comes back while the form is open.
    browser.go("Participants > ledger-b > Drain").await?;
    cluster.ledger_b.restart().await?;
    cluster.quiet(WAIT_LIMIT).await?;
    confirm(browser, "", "The state changed after the dry run").await?;
    inspect(browser).await
}

async fn abort(browser: &Browser, cluster: &Cluster) -> Result<()> {
    let _silent = Rogue::at(cluster).await?;
    let caller = cluster.send(with_rogue(Transfer::new("SLOW", 1).within(3 * WAIT_LIMIT)));
    cluster.shows(0, "status", "in_doubt=2").await?;
    run_command(
        browser,
        "In doubt > SLOW > Abort",
        "SLOT",
        "Nothing was done. Type SLOW",
    )
    .await?;
    inspect(browser).await?;
    ensure!(!caller.is_finished());
    browser.submit("confirm", "SLOW").await?;
    browser.sees(&[DONE]).await?;
    caller.await??.is("ABORTED")
}

async fn dead_letters(browser: &Browser, cluster: &Cluster) -> Result<()> {
    let hook = Webhook::start("http", "*=422").await?;
    publish(cluster, "E", &[event("a", 0), event("b", 0)]).await?;
    let relay = relay(cluster, &hook).spawn()?;
    has_letters(cluster, "mail", "E/1=Dead E/2=Dead").await?;
    hook.answer("")?;
    run_command(browser, "Consumers > E/1 | Drop delivery", "", DONE).await?;
    run_command(browser, "Consumers > Retry delivery", "", DONE).await?;
    has_letters(cluster, "mail", "").await?;
    hook.accepts("E/2").await?;
    drop(relay);
    finds(browser, "Consumers", &["disconnected"]).await?;
    browser.go("Move position").await?;
    browser.submit("to", "oldest").await?;
    confirm(browser, "", DONE).await?;
    cluster
        .shows(0, "event consumer list", "consumers.0.position=0")
        .await?;
    run_command(browser, "Consumers > Delete", "", DONE).await?;
    cluster.json(0, "event consumer list").await?.has("consumers=[]")
}

async fn sagas(browser: &Browser, cluster: &Cluster) -> Result<()> {
    for id in ["A", "B", "C"] {
        saga(cluster, id, &format!("{FEE}, must-succeed: true"), "STUCK").await?;
    }
    // This gives bob the fee, and takes the id of D's second step.
    let deposit =
        "transfer --from ledger-b/@clearing --to ledger-b/bob --amount 900000 --id D/2/do --wait completed";
    cluster.exits(0, deposit).await?;
    saga(cluster, "D", &format!("{FEE}, undo: none"), "STUCK").await?;
    saga(
        cluster,
        "F",
        "do: {action: absent}, undo: {action: absent}",
        "RUNNING",
    )
    .await?;
    for (id, button, result, end) in [
        ("F", "Cancel the saga", DONE, "state=COMPENSATED"),
        ("A", "Retry", DONE, "state=COMPLETED by_hand=false"),
        ("B", "Mark as done", MANUAL, "by_hand=true steps.1.do.state=DONE"),
        ("C", "Skip", MANUAL, "steps.1.do.state=SKIPPED"),
        ("D", "Compensate", DONE, "state=COMPENSATED"),
    ] {
        browser.go(&format!("Sagas > {id} > {button}")).await?;
        if id == "B" {
            browser.fill("evidence", "receipt").await?;
        }
        if id == "F" {
            // Another try of its step is no change of its state.
            let etag = async || anyhow::Ok(cluster.client().sagas().get(id, WAIT_LIMIT).await?.0.etag);
            let shown = etag().await?;
            wait_until("a try", 4 * WAIT_LIMIT, async || {
                (etag().await? != shown).then_some(()).context("no new try")
            })
            .await?;
        }
        confirm(browser, "", result).await?;
        eventually(async || {
            cluster
                .covenant("saga get -o json")
                .arg(id)
                .await?
                .json()?
                .has(end)
        })
        .await?;
    }
    browser.open("/order?do=saga-cancel&id=A").await?;
    browser.sees(&["nothing to cancel"]).await?;
    finds(browser, "Sagas > B", &["settled part of it manually"]).await
}

#[tokio::test]
async fn planned_work_needs_no_script() -> Result<()> {
    let (cluster, browser) = &tokio::try_join!(Cluster::start(), Browser::start())?;
    browser
        .devtools("Emulation.setScriptExecutionDisabled", json!({"value": true}))
        .await?;
    let _page = visit(browser, cluster).await?;
    for way in ["Overview > Drain", "Participants > ledger-b > Drain"] {
        run_command(browser, way, "", DONE).await?;
        cluster.json(1, "status").await?.has("needs.0.code=DRAINED")?;
        run_command(browser, "Overview > Undrain", "", DONE).await?;
    }
    cluster.commits(&Transfer::new("T", 5).completed()).await?;
    finds(browser, "Audit", &["Undrain", "drill"]).await?;
    finds(browser, "Transactions > Search > T", &["COMMITTED: ", "Timeline"]).await?;
    browser
        .holds("![...document.querySelectorAll('.copy, #live')].some(one => one.offsetWidth)")
        .await
}
