//! The README's commands, run as they stand there, and the example configuration.
//!
//! Every `console` block of README.md is run, in order, in one empty directory. A line that begins with `$ ` is a command; one
//! that ends in ` &` stays running, and the next begins when it has printed its line of readiness. A line `[exit N]` is
//! the exit code of the command before it, which is 0 without one. Ports are replaced by free ones. The blocks of other
//! languages, which build and install, are not run.

use covenant_tests::prelude::*;
use covenant_tests::server::{READY_TIMEOUT, STOP_TIMEOUT, free_port};

/// The ports that the README names.
const PORTS: [&str; 3] = ["7400", "7410", "7411"];

/// A command of the README.
#[derive(PartialEq, Eq, Debug)]
struct Step {
    line: String,
    stays: bool,
    exit: i32,
}

fn steps(text: &str) -> Result<Vec<Step>> {
    let mut steps: Vec<Step> = Vec::new();
    let mut inside = false;
    for line in text.lines() {
        if line.starts_with("```") {
            inside = line == "```console";
        } else if let Some(command) = line.strip_prefix("$ ").filter(|_| inside) {
            let (line, stays) = match command.strip_suffix(" &") {
                Some(line) => (line, true),
                None => (command, false),
            };
            steps.push(Step {
                line: line.to_owned(),
                stays,
                exit: 0,
            });
        } else if let Some(code) = line.strip_prefix("[exit ").filter(|_| inside) {
            let code = code.strip_suffix(']').context("an exit code ends in a bracket")?;
            steps.last_mut().context("an exit code follows a command")?.exit = code.parse()?;
        }
    }
    Ok(steps)
}

#[tokio::test]
async fn every_command_of_the_readme_does_what_it_says() -> Result<()> {
    let text = std::fs::read_to_string(repository().join("README.md"))?;
    let steps = steps(&text)?;
    ensure!(
        steps.len() > 5 && steps.iter().any(|step| step.stays),
        "the README has {steps:?}"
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

#[test]
fn the_convention_is_read_as_it_is_written() -> Result<()> {
    let text = "```sh\n$ rm\n```\n```console\n$ covenant serve &\nsays\n$ covenant x\n[exit 3]\n```\n$ no\n";
    let step = |line: &str, stays, exit| Step {
        line: line.to_owned(),
        stays,
        exit,
    };
    assert_eq!(
        steps(text)?,
        [step("covenant serve", true, 0), step("covenant x", false, 3)]
    );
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
