//! Reads every page as an operator and as a viewer, and checks accessibility, layout, the keyboard and live updates.

use fantoccini::actions::{InputSource, KeyAction, KeyActions};
use serde_json::json;
use tokio::sync::OnceCell;

use super::*;
use crate::page::troubles::{MARKUP, troubled};

/// Each page of [`troubled`], and what it must show. An asterisk stands for [`MARKUP`].
const PAGES: &str = "\
/ | problems need an operator | Saga stuck | Dead letters | bob +1,000.00 THB
/transactions | COMMITTING | ABORTED | *
/transactions?q=*&state=committed | *
/in-doubt | T100 | bob +1,000.00 THB
/waits | There is no wait to draw
/transaction?id=T100 | waiting for ledger-b to acknowledge | GMT+7
/transaction?id=* | * | COMMITTED
/sagas | STUCK | COMPENSATED
/saga?id=order-1 | INSUFFICIENT_FUNDS | finance
/saga?id=order-2 | compensation done
/events | */1
/event?id=*/1 | HTTP 422 | mail
/consumers | HTTP 422 | */1
/notifications | NO_RECIPIENT | E/1
/participants | ledger-a | disconnected
/participant?name=ledger-b | It is disconnected
/branches?participant=ledger-b | PREPARED | bob +1,000.00 THB
/heuristics | No heuristic is open
/losses | No database is known to lack a commit
/quarantine | No record is in quarantine
/books?run=yes | Compared
/audit | admin | *
/certificates | coordinator c1
/runbook | Waiting is safer than a manual decision
/codes?code=OTHER_LOG | Refusals | Codes of a cluster
/states | UNKNOWN
/participant?name=nobody | Not found";

/// The width, zoom and colours of each screen. The tests go on with the first.
const SCREENS: [(u32, u32, &str); 3] = [(1280, 1, "light"), (1280, 2, "dark"), (360, 1, "dark")];

/// Checks the open page on as many screens as the variable `SCREENS` says. With `SCREENSHOTS=DIR`, it also saves pictures.
pub(super) async fn inspect(browser: &Browser) -> Result<()> {
    static AXE: OnceCell<Ran> = OnceCell::const_new();
    let unpack = || program("tests/install-packages axe").dir(repository()).exits(0);
    browser.eval(&AXE.get_or_try_init(unpack).await?.stdout).await?;
    let title = browser
        .eval("(document.title + document.body.innerText.length).replace(/\\W+/g, '-')")
        .await?;
    let findings =
        "axe.run({preload: false, resultTypes: ['violations'], rules: {'target-size': {enabled: true}}})
        .then(all => all.violations.map(one => [one.id, one.nodes[0].html, one.nodes[0].failureSummary]))";
    let overflowing = "[...document.querySelectorAll(innerWidth < 1280 ? 'html, nav, .table, pre' : 'html')]
        .filter(one => one.scrollWidth > one.clientWidth).map(one => one.innerText.slice(0, 80))";
    let count = tier::number("SCREENS", 1)?.try_into()?;
    for (width, zoom, scheme) in SCREENS.into_iter().take(count).rev() {
        browser.screen(width, zoom, scheme).await?;
        if let Ok(directory) = std::env::var("SCREENSHOTS") {
            let file = format!("{directory}/{}-{}.png", width / zoom, title.text("")?);
            browser.screenshot(file.as_ref(), 2_000).await?;
        }
        for check in [overflowing].into_iter().chain((zoom == 1).then_some(findings)) {
            let found = browser.eval(check).await?;
            ensure!(found == json!([]), "{title}, {width} px, zoom {zoom}: {found}");
        }
    }
    browser.holds("!document.querySelector('x-injected')").await
}

async fn each_page(browser: &Browser, check: impl AsyncFn(&Browser) -> Result<()>) -> Result<()> {
    for (path, texts) in PAGES.lines().filter_map(|line| line.split_once(" | ")) {
        browser
            .open(&path.replace('*', &MARKUP.replace('&', "%26")))
            .await?;
        browser
            .sees(&Vec::from_iter(texts.replace('*', MARKUP).split(" | ")))
            .await?;
        check(browser).await?;
    }
    Ok(())
}

#[tokio::test]
async fn every_page_is_accessible_fits_the_screen_and_offers_a_viewer_no_command() -> Result<()> {
    let (cluster, browser) = &tokio::try_join!(troubled(), Browser::start())?;
    let token = |who| std::fs::read_to_string(cluster.pki().of(who).join("token"));
    browser.open(cluster.coordinator.ready().text("page")?).await?;
    inspect(browser).await?;
    browser.submit("token", token("operator anne")?.trim()).await?;
    browser
        .holds("location.protocol == 'https:' && document.cookie == ''")
        .await?;
    each_page(browser, inspect).await?;
    // Neither a script's error, nor anything that the content security policy refused.
    let log = browser.post("/se/log", json!({"type": "browser"})).await?;
    ensure!(
        log.column("", "source")?
            .iter()
            .all(|source| *source == "network"),
        "{log}"
    );

    browser.go("Certificates").await?;
    let authority = "document.querySelector('tr:last-child time').firstChild.data";
    browser
        .holds(&format!("/20\\d\\d/.test({authority})"))
        .await
        .context("another year must be named")?;

    browser.go("Sign out").await?;
    browser.submit("token", token("viewer vera")?.trim()).await?;
    let no_command =
        "!document.querySelector('[href^=\"/order\"], [action^=\"/order\"], main [method=post]')";
    each_page(browser, async |browser| browser.holds(no_command).await).await?;
    browser.open("/order?do=drain").await?;
    browser.sees(&["Only an operator"]).await?;
    browser.go("What the runbook says").await?;
    browser.sees(&["Refused access", "WRONG_ROLE"]).await?;

    // A lost token is revoked: the open page ends, and another token leads back to it.
    browser.go("In doubt").await?;
    cluster.pki().run("revoke viewer vera")?;
    browser.sees(&["Your session has ended"]).await?;
    browser.submit("token", token("operator anne")?.trim()).await?;
    run_command(browser, "Pause retries", "", DONE).await?;
    run_command(browser, "Notifications > Settle", "", MANUAL).await?;
    browser.open("/notifications?id=E/1").await?;
    run_command(browser, "Resend", "", DONE).await?;
    let audit = cluster.json(0, "audit list").await?;
    contains(
        audit
            .row("entries", "actor=anne reason=drill")?
            .text("authenticated_by")?,
        &["token"],
    )
}

async fn press(browser: &Browser, keys: &str) -> Result<()> {
    let keys = keys.replace('\t', "\u{e004}").replace('\n', "\u{e007}");
    let strokes = (keys.chars()).flat_map(|value| [KeyAction::Down { value }, KeyAction::Up { value }]);
    let keyboard = strokes.fold(KeyActions::new("keys".into()), InputSource::then);
    Ok(browser.client.perform_actions(keyboard).await?)
}

/// Takes the link that skips the menu, and tabs to an element. The focus must be visible at each stop.
async fn tab_to(browser: &Browser, selector: &str) -> Result<()> {
    press(browser, "\t\n").await?;
    for _ in 0..12 {
        press(browser, "\t").await?;
        browser
            .holds("getComputedStyle(document.querySelector('main :focus')).outlineStyle != 'none'")
            .await?;
        if browser
            .eval(&format!("document.activeElement.matches({selector:?})"))
            .await?
            == true
        {
            return Ok(());
        }
    }
    bail!("the keyboard does not reach {selector}")
}

#[tokio::test]
async fn the_keyboard_is_enough_and_live_updates_keep_what_is_typed() -> Result<()> {
    let (cluster, browser) = &tokio::try_join!(Cluster::start(), Browser::start())?;
    let page = visit(browser, cluster).await?;
    finds(browser, "Transactions", &["No transaction matches"]).await?;
    tab_to(browser, "#q").await?;
    press(browser, "inj").await?;
    cluster.commits(&Transfer::new(MARKUP, 1).completed()).await?;
    cluster.commits(&Transfer::new("other", 1).completed()).await?;
    browser.sees(&[MARKUP, "other"]).await?;
    browser.leave(press(browser, "ected\n")).await?;
    browser
        .holds("q.value == 'injected' && document.querySelectorAll('tbody tr').length == 1")
        .await?;

    tab_to(browser, ".copy").await?;
    press(browser, "\n").await?;
    // Ctrl-V
    eventually(async || {
        browser.fill("q", "\u{e009}v").await?;
        browser.holds(&format!("q.value == {MARKUP:?}")).await
    })
    .await?;

    browser.go("Overview").await?;
    tab_to(browser, "[href$=drain]").await?;
    browser.leave(press(browser, "\n")).await?;
    tab_to(browser, "#reason").await?;
    browser.leave(press(browser, "keys\n")).await?;
    finds(browser, "Audit", &["Drain", "keys"]).await?;
    browser.click("Pause updates").await?;
    browser.holds("source.readyState == EventSource.CLOSED").await?;
    browser.click("Resume updates").await?;
    drop(page);
    browser.sees(&["may be out of date"]).await
}
