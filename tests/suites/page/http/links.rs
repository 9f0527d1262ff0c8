//! Follows every link of the page, and checks that its target and its anchor exist.
//!
//! A cluster cannot show every code at once, so a test in `tools/page/src/runbook.rs` checks the link for each code.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::page::troubles::troubled;

/// The links of the page at `path`, each as a path from the root with its anchor.
fn links(path: &str, page: &str) -> Vec<String> {
    let all = [values(page, " href=\""), values(page, " src=\"")].concat();
    let absolute = |link: String| match link.starts_with('#') {
        true => format!("{path}{link}"),
        false => link,
    };
    all.into_iter().map(absolute).collect()
}

/// Whether this answer shows what a link promised. The dry run of a command that is refused in this state counts.
fn is_found(path: &str, answer: &str) -> bool {
    let answer = answer.trim_end();
    answer.ends_with("200") || (path.starts_with("/order?") && answer.ends_with("409"))
}

/// Every link that can be reached from `open`, and whether it resolves. Following a link changes nothing.
async fn crawl(user: &Person, mut open: Vec<String>) -> Result<BTreeMap<String, bool>> {
    let (mut pages, mut seen) = (BTreeMap::new(), BTreeMap::new());
    while let Some(link) = open.pop() {
        ensure!(link.starts_with('/'), "{link} leaves the page");
        let (path, anchor) = match link.split_once('#') {
            Some((path, anchor)) => (path, Some(anchor)),
            None => (&*link, None),
        };
        if !pages.contains_key(path) {
            let page = user.fetch(path, "").await?;
            if is_found(path, &page) {
                open.extend(links(path, &page));
            }
            pages.insert(path.to_owned(), page);
        }
        let page = &pages[path];
        let is_unique = |anchor| page.matches(&format!(" id=\"{anchor}\"")).count() == 1;
        let resolves = is_found(path, page) && anchor.is_none_or(is_unique);
        seen.insert(link, resolves);
    }
    Ok(seen)
}

#[tokio::test]
async fn every_link_leads_to_a_page_and_an_anchor_that_exist() -> Result<()> {
    let cluster = troubled().await?;
    let anne = Person::new(&cluster, cluster.coordinator.ready())?;
    let token = cluster.pki().of("operator anne").join("token");
    let form = format!("--data-urlencode token@{}", token.display());
    anne.ask(200, "/sign-in", &form).await?;

    // These show that the crawl notices a broken link.
    let planted = ["/nowhere", "/order?do=nothing", "/runbook#nothing"];
    let starts = ["/", "/books?run=yes"].iter().chain(&planted);
    let seen = crawl(&anne, starts.map(ToString::to_string).collect()).await?;
    let broken = seen.iter().filter(|(_, resolves)| !**resolves);
    let broken = BTreeSet::from_iter(broken.map(|(link, _)| link.as_str()));
    assert_eq!(broken, BTreeSet::from(planted));

    for link in [
        "/codes?code=PARTICIPANT_AWAY",
        "/runbook#covenantparticipantaway",
        "/runbook#restore-a-ledger",
        "/transaction?id=T100",
        "/waits",
        "/saga?id=order-1",
        "/event?id=E%2F1",
        "/branches?participant=ledger-b",
        "/order?do=undrain&participant=ledger-a",
        "/page.js",
    ] {
        ensure!(seen.contains_key(link), "the crawl did not reach {link}");
    }
    let runbook = anne.get("/runbook").await?;
    ensure!(
        !runbook.contains("]("),
        "a link of the runbook is shown as Markdown"
    );
    Ok(())
}
