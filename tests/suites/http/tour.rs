//! Runs the `console` blocks of docs/guides/http.md, and compares what they print.

use covenant_tests::console::steps;
use covenant_tests::prelude::*;
use covenant_tests::server::{READY_TIMEOUT, free_port};

#[tokio::test]
async fn every_curl_of_the_guide_prints_what_the_guide_shows() -> Result<()> {
    let mut text = std::fs::read_to_string(repository().join("docs/guides/http.md"))?;
    let (ports, directory) = ([free_port()?, free_port()?, free_port()?], scratch()?);
    for (port, (free, _)) in ["7400", "7410", "7411"].iter().zip(&ports) {
        text = text.replace(&format!("127.0.0.1:{port}"), &free.to_string());
    }
    let (coordinator, mut running, mut compared) = (ports[0].0, Vec::new(), 0);
    for step in steps(&text)? {
        if step.stays {
            let flag = match step.line.starts_with("covenant serve") {
                true => format!("--listen {coordinator}"),
                false => format!("--coordinator http://{coordinator}"),
            };
            let mut process = shell(format!("exec {} {flag}", step.line))
                .dir(&directory)
                .spawn()?;
            process.first_line(READY_TIMEOUT).await?;
            running.push(process);
            continue;
        }
        ensure!(!step.line.contains("covenant"), "{}", step.line);
        let shown = step.shown.trim_end();
        let prints = async || {
            let command = shell(&step.line).dir(&directory).env("no_proxy", "*");
            let printed = command.exits(0).await?.stdout;
            ensure!(
                matches(printed.trim_end(), shown),
                "{} printed {printed}",
                step.line
            );
            anyhow::Ok(())
        };
        // The saga ends when its undo is decided, and the ledger applies that a moment later.
        match shown.contains(r#""posted":100100"#) {
            true => eventually(prints).await?,
            false => prints().await?,
        }
        compared += 1;
    }
    ensure!(compared > 15, "only {compared} commands were found");
    Ok(())
}

/// `...` in the pattern stands for any text.
fn matches(text: &str, pattern: &str) -> bool {
    let Some((first, more)) = pattern.split_once("...") else {
        return text == pattern;
    };
    let rest = text.strip_prefix(first);
    rest.is_some_and(|rest| (0..=rest.len()).any(|at| rest.get(at..).is_some_and(|rest| matches(rest, more))))
}
