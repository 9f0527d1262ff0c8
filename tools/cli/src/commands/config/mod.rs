//! `covenant config show` prints the coordinator's configuration with the origin of each value, and `check` tries it.

mod check;

use std::collections::BTreeMap;

use covenant_kit::secrets::{self, MASK};

use crate::exit::{Exit, Failure};
use crate::output::{self, Output, Table};
use crate::settings::{ConfigArgs, DATABASES_VARIABLE, Settings};

/// What can be done with the configuration.
#[derive(clap::Subcommand)]
pub(crate) enum Verb {
    /// Print the configuration that `covenant serve` would have, and where each value came from.
    #[command(after_help = "\
This shows the configuration that a coordinator would use if you started it here with the same flags. It does
not contact a running coordinator.

Flags override the environment, which overrides the file, which overrides the defaults. For example,
COVENANT_TRANSACTIONS__MAX_IN_PROGRESS sets transactions.max_in_progress: a variable's name is COVENANT_
followed by the key in capitals, with `__` for the dot. The keys for the databases, their agents and the page
have flags instead. An unknown key is refused. In the file, {host} stands for this machine's host name.

The output is a valid --config file, with each origin as a comment; -o wide prints a table with the variable
of each key. Variables that hold secrets are also listed if they are set. Their values, and passwords in URLs,
are shown as ***. COVENANT_DATABASES is one of them, and replaces the databases of the file.

Examples:
  covenant config show > covenant.toml
  covenant config show --config covenant.toml -o json")]
    Show {
        #[command(flatten)]
        config: ConfigArgs,
        #[command(flatten)]
        output: Output,
    },
    Check(check::Args),
}

#[derive(serde::Serialize)]
struct Shown<'a> {
    config: &'a Settings,
    origin: BTreeMap<String, &'a str>,
    secrets: BTreeMap<&'a str, &'a str>,
}

pub(crate) async fn run(verb: Verb) -> Result<Exit, Failure> {
    match verb {
        Verb::Show { config, output } => show(&config, output),
        Verb::Check(args) => check::run(args).await,
    }
}

fn show(config: &ConfigArgs, output: Output) -> Result<Exit, Failure> {
    let mut settings = config.load_to_show()?;
    settings.mask()?;
    let is_set = |name: &&&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let set = secrets::VARIABLES
        .iter()
        .chain([&DATABASES_VARIABLE])
        .filter(is_set);
    let secrets: BTreeMap<_, _> = set.map(|name| (*name, MASK)).collect();
    if !output.is_for_programs() && !output.is_wide() {
        let comments = secrets
            .keys()
            .map(|name| format!("# secret in the environment: {name}={MASK}\n"));
        output::write(&(String::from_iter(comments) + &settings.to_toml()?))?;
        return Ok(Exit::Done);
    }
    let (config, mut origin) = (&settings, BTreeMap::new());
    let mut table = Table::new(&["KEY", "VALUE", "FROM", "VARIABLE"]);
    for (key, value) in settings.values()? {
        let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let from = settings.origin(&key);
        let variable = Settings::variable(&key);
        table.row(vec![key.clone(), value, from.to_owned(), variable]);
        origin.insert(key, from);
    }
    for name in secrets.keys() {
        table.row(["(secret)", MASK, "environment", name].map(String::from).to_vec());
    }
    let shown = Shown {
        config,
        origin,
        secrets,
    };
    output.one(&shown, |_| vec![table])?;
    Ok(Exit::Done)
}
