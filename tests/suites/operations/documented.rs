//! The tour of the demo ledger, run as it is written, and the example configuration.
//!
//! Every `console` block of docs/reference/ledger.md is run, in order, in one empty directory. After a command that stays running, the next
//! begins when it has printed its ready line. Ports are replaced by free ones.

use covenant_tests::console::steps;
use covenant_tests::prelude::*;
use covenant_tests::server::{READY_TIMEOUT, STOP_TIMEOUT, free_port};

/// The ports that the tour names.
const PORTS: [&str; 3] = ["7400", "7410", "7411"];

#[tokio::test]
async fn every_command_of_the_ledgers_tour_does_what_it_says() -> Result<()> {
    let text = std::fs::read_to_string(repository().join("docs/reference/ledger.md"))?;
    let steps = steps(&text)?;
    ensure!(
        steps.len() > 5 && steps.iter().any(|step| step.stays),
        "the tour has {steps:?}"
    );
    let (ports, directory) = ([free_port()?, free_port()?, free_port()?], scratch()?);
    let (coordinator, ledger) = (ports[0].0, ports[1].0);
    let mut running = Vec::new();
    for step in steps {
        let mut line = step.line;
        for (port, (free, _)) in PORTS.iter().zip(&ports) {
            line = line.replace(&format!("127.0.0.1:{port}"), &free.to_string());
        }
        if line.starts_with("covenant serve") && !line.contains("--listen") {
            line += &format!(" --listen {coordinator}");
        }
        if line.starts_with("covenant ledger") && !line.contains("--coordinator") {
            line += &format!(" --coordinator http://{coordinator}");
        }
        let command = shell(format!("exec {line}")).dir(&directory);
        if step.stays {
            let mut process = command.spawn()?;
            process.first_line(READY_TIMEOUT).await?;
            running.push(process);
        } else {
            let command = command.env("COVENANT_ENDPOINT", format!("http://{coordinator}"));
            let command = command.env("COVENANT_LEDGER", format!("http://{ledger}"));
            command.exits(step.exit).await?;
        }
    }
    for process in running.iter_mut().rev() {
        process.terminate()?;
        process.finished(STOP_TIMEOUT).await?.exits(0)?;
    }
    Ok(())
}

#[tokio::test]
async fn the_example_configuration_is_what_is_in_force_by_default() -> Result<()> {
    let example = repository().join("deploy/covenant.toml");
    let shown = covenant("config show").exits(0).await?.stdout;
    let text = std::fs::read_to_string(&example)?;
    let keys = text.split_inclusive('\n').filter(|line| !line.starts_with('#'));
    assert_eq!(String::from_iter(keys), shown);
    let again = covenant("config show --config").arg(example).exits(0).await?;
    assert_eq!(again.stdout.parse::<toml::Table>()?, shown.parse()?);
    Ok(())
}
