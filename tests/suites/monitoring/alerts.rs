//! The alerts: each is right, has a unit test in which it fires, and links to its heading in the runbook.

use covenant_tests::prelude::*;

use super::runbook::Runbook;

/// The names after this word, one on a line.
fn named<'a>(text: &'a str, word: &str) -> Vec<&'a str> {
    let names = text.lines().filter_map(|line| line.split_once(word));
    names.map(|(_, name)| name.trim()).collect()
}

#[test]
fn every_alert_fires_when_it_should_and_has_a_heading_in_the_runbook() -> Result<()> {
    let directory = repository().join("deploy/alerts");
    let [rules, tests] = ["covenant.yml", "covenant.test.yml"].map(|name| directory.join(name));
    program("promtool check rules --lint-fatal")
        .arg(&rules)
        .output()?;
    program("promtool test rules").arg(&tests).output()?;
    let alerts = std::fs::read_to_string(rules)?;
    let tests = std::fs::read_to_string(tests)?;
    let tested = named(&tests, "- alertname: ");
    let runbook = Runbook::read()?;
    let (alerts, links) = (named(&alerts, "- alert: "), named(&alerts, " runbook: "));
    ensure!(links.len() == alerts.len(), "an alert has no runbook annotation");
    ensure!(alerts.len() > 5, "{alerts:?}");
    for (alert, link) in alerts.into_iter().zip(links) {
        ensure!(tested.contains(&alert), "no unit test lets {alert} fire");
        runbook.section(alert)?;
        let anchor = link.strip_prefix("docs/operating/runbook.md#");
        let mut names = anchor.unwrap_or_default().split('-');
        ensure!(
            names.any(|name| name.eq_ignore_ascii_case(alert)),
            "{alert} links to {link}"
        );
    }
    Ok(())
}
