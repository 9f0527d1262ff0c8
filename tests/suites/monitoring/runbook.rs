//! The runbook: every label has an entry, its commands are right, and following them repairs what an alert was about.

use std::collections::BTreeMap;

use covenant_tests::prelude::*;
use covenant_tests::prometheus::Prometheus;

use super::{watched_cluster, watched_plan};

/// The runbook, and the procedures on other pages.
fn text() -> Result<String> {
    let read = |page: &str| std::fs::read_to_string(repository().join(page));
    let ledger = read("docs/reference/ledger.md")?;
    let procedures = markdown::section(&ledger, "## Operating a ledger")?;
    let pages =
        ["runbook", "saga-recovery", "maintenance"].map(|page| read(&format!("docs/operating/{page}.md")));
    Ok(pages.into_iter().collect::<Result<String, _>>()? + "\n## Ledgers\n" + procedures)
}

/// The sections of [`text`] by what their headings name.
pub(crate) struct Runbook(BTreeMap<String, String>);

impl Runbook {
    pub(crate) fn read() -> Result<Self> {
        let text = text()?;
        let mut sections = BTreeMap::new();
        for (heading, section) in markdown::sections(&text) {
            for name in heading.trim_start_matches(['#', ' ']).split(", ") {
                sections.insert(name.to_owned(), section.to_owned());
            }
        }
        Ok(Self(sections))
    }

    pub(crate) fn section(&self, name: &str) -> Result<&str> {
        let section = self.0.get(name);
        section
            .map(String::as_str)
            .with_context(|| format!("the runbook has no heading {name}"))
    }
}

/// Runs one `sh` block of a section against this cluster, confirming every order.
pub(crate) async fn follow(cluster: &Cluster, section: &str, block: usize) -> Result<Ran> {
    let runbook = Runbook::read()?;
    let blocks = markdown::blocks(runbook.section(section)?, "sh");
    let lines = blocks.get(block).context("no such block")?.lines();
    let confirmed = lines.map(|line| match line.starts_with("covenant restore") {
        true => format!("{line}\n"),
        false => line.replace("--reason", "--yes --reason") + "\n",
    });
    let script = String::from_iter(confirmed)
        .replace("http://127.0.0.1:7410", &cluster.ledger_a.url())
        .replace("http://127.0.0.1:7411", &cluster.ledger_b.url())
        .replace("data/c1", &cluster.coordinator.data_dir().to_string_lossy())
        .replace("data/ledger-b", &cluster.ledger_b.data_dir().to_string_lossy());
    shell(script)
        .env("COVENANT_ENDPOINT", cluster.coordinator.url())
        .dir(cluster.directory())
        .await
}

#[tokio::test]
async fn every_label_of_the_metrics_has_an_entry() -> Result<()> {
    let runbook = Runbook::read()?;
    let cluster = watched_cluster().await?;
    let checks = runbook.section("CovenantNotReady")?;
    let catalogue = covenant("explain").json(0).await?;
    let codes = catalogue.column("codes", "code")?;
    let mut seen = 0;
    for server in [&cluster.coordinator, &cluster.ledger_a] {
        for sample in server.samples().await?.0.keys() {
            let label = |name: &str| sample.strip_prefix(name)?.strip_suffix("\"}");
            let coded = [
                "covenant_needs{code=\"",
                "covenant_aborts_total{reason=\"",
                "covenant_refused_calls_total{reason=\"",
            ];
            if let Some(code) = coded.into_iter().find_map(label) {
                ensure!(codes.contains(&code), "the catalogue says nothing of {code}");
                seen += 1;
            }
            if let Some(check) = label("covenant_ready{check=\"") {
                ensure!(
                    checks.contains(&format!("| {check} |")),
                    "CovenantNotReady says nothing of {check}"
                );
                seen += 1;
            }
        }
    }
    ensure!(seen > 30, "only {seen} codes were seen");
    Ok(())
}

/// The drills run the commands for backups and losses; this covers all the others.
#[tokio::test]
async fn every_command_line_of_the_runbook_is_one_that_the_command_takes() -> Result<()> {
    let text = text()?;
    let is_online = |line: &&str| {
        line.starts_with("covenant ")
            && !["backup", "--data-dir", "--file"]
                .iter()
                .any(|word| line.contains(word))
    };
    // Nobody listens there, so a command that is taken ends with NEVER_SENT.
    let (address, _reserved) = covenant_tests::server::free_port()?;
    let (nobody, directory, mut runs) = (format!("http://{address}"), scratch()?, Vec::new());
    std::fs::write(directory.path().join("committed.txt"), "T100")?;
    std::fs::create_dir(directory.path().join("orders"))?;
    let order = "steps: [{name: book, do: {action: seats, text: 12A}, undo: none}]";
    std::fs::write(directory.path().join("orders/order-1.yaml"), order)?;
    for line in text.lines().filter(is_online) {
        let line = line
            .replace("http://127.0.0.1:7410", &nobody)
            .replace("http://127.0.0.1:7411", &nobody);
        let run = shell(line).env("COVENANT_ENDPOINT", &nobody).dir(&directory);
        let run = run.env("ID", "0123456789abcdef0123456789abcdef");
        runs.push(
            run.env("XID", "00000000-0000-0000-0000-000000000001/1.0000000000000001/1")
                .spawn()?,
        );
    }
    ensure!(runs.len() > 20);
    for mut run in runs {
        run.finished(WAIT_LIMIT).await?.exits(4)?;
    }
    Ok(())
}

/// T100, 1,000.00 for bob: it was committed, and ledger B aborted it by hand while the coordinator was away.
async fn damaged() -> Result<Cluster> {
    let plan = watched_plan()?.with(Who::LedgerB, |launch| launch.crash_at("p.vote.sent:T100"));
    let mut cluster = plan.start().await?;
    cluster.commits(&Transfer::new("T100", 100_000)).await?;
    cluster.ledger_b.died_at("p.vote.sent").await?;
    cluster.coordinator.kill()?;
    cluster.ledger_b.restart().await?;
    cluster
        .ledger_b
        .exits(0, "branch resolve T100 --abort --reason test --yes")
        .await?;
    Ok(cluster)
}

#[tokio::test]
async fn from_the_alert_to_settled_books_by_the_commands_of_the_runbook_alone() -> Result<()> {
    let mut cluster = damaged().await?;
    let runbook = Runbook::read()?;
    cluster.coordinator.restart().await?;
    let prometheus = Prometheus::watching(&cluster).await?;
    let alert = "CovenantDecidedByHand".to_owned();
    wait_until("the alert", WAIT_LIMIT, async || {
        let firing = prometheus.firing().await?;
        ensure!(firing.contains(&alert), "{firing:?}");
        Ok(())
    })
    .await?;
    let code = "HEURISTIC_DAMAGE";
    ensure!(runbook.section(&alert)?.contains(code));
    ensure!(
        runbook
            .section(code)?
            .contains("ledger.md#correct-a-manual-decision")
    );
    for block in 0..3 {
        follow(&cluster, "Correct a manual decision", block)
            .await?
            .exits(0)?;
    }
    ensure!(cluster.bob().await? == 100_000);
    // It sees that this is done, and does not have it done once more.
    cluster.reconcile().await?.exits(0)?;
    wait_until("the end of the alert", WAIT_LIMIT, async || {
        let firing = prometheus.firing().await?;
        ensure!(!firing.contains(&alert), "{firing:?}");
        Ok(())
    })
    .await
}
