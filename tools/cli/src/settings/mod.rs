//! Loads the coordinator's configuration in layers: defaults, file, environment, flags. The later layer wins.
//!
//! Each value remembers its origin. An unknown key is refused, so a typing error never leaves a default in force. Other
//! programs set `COVENANT_` variables too, so one that resembles no key only causes a warning. The meaning and bounds of
//! the values are in [`Config`] and [`Process`].

mod args;
mod databases;
mod file;
mod process;
mod reload;
mod variables;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;

use covenant_coordinator::Config;
use covenant_kit::{parse, secrets};
use serde::Serialize;
use toml::{Table, Value};

use crate::exit::Failure;
use crate::init::Init;
use crate::output::say;
pub(crate) use args::ConfigArgs;
pub(crate) use databases::{Address, VARIABLE as DATABASES_VARIABLE, addresses, check_count};
pub(crate) use process::{AgentArgs, Agents, Page, Process, idle_check_period, participant};
use variables::{PREFIX, meant_variable};

/// In the texts of a file, this stands for the machine's host name, so that one file serves every member of a cluster.
const HOST: &str = "{host}";

/// The configuration in force.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Settings {
    #[serde(flatten)]
    pub(crate) config: Config,
    #[serde(flatten)]
    pub(crate) process: Process,
    /// The origin of each value that was set, by dotted key. All databases have one origin.
    #[serde(skip)]
    origins: BTreeMap<String, String>,
    /// The `COVENANT_` variables that are not meant for this program.
    #[serde(skip)]
    ignored: Vec<String>,
}

impl Settings {
    /// What a file says by itself, for the commands that need only its databases.
    pub(crate) fn of_file(path: &Path) -> Result<Self, Failure> {
        let mut settings = Self::default();
        settings.read_file(path).map(|()| settings)
    }

    /// What was given, and has no effect.
    fn warnings(&self) -> Vec<String> {
        let ignored =
            |variable| format!("the variable {variable} names no configuration key, and is ignored");
        let literal = |(key, value): (String, Value)| {
            let why = format!("only {HOST} in the configuration file stands for the host's name");
            has_literal_host(value.as_str()?).then(|| format!("{key} is used with its braces, because {why}"))
        };
        let literals = self.values().unwrap_or_default().into_iter().filter_map(literal);
        self.ignored.iter().map(ignored).chain(literals).collect()
    }

    fn warn(&self) {
        for warning in self.warnings() {
            // A server's log may be JSON, so nothing else may write to its stderr.
            match tracing::dispatcher::has_been_set() {
                true => tracing::warn!("{warning}"),
                false => say(&format!("covenant: warning: {warning}")),
            }
        }
    }

    /// `default`, `file PATH`, `environment VARIABLE` or `flag --FLAG`.
    pub(crate) fn origin(&self, key: &str) -> &str {
        self.origins.get(group(key)).map_or("default", String::as_str)
    }

    /// The environment variable that sets a key; empty if there is none.
    pub(crate) fn variable(key: &str) -> String {
        match Process::has(key) {
            true => Process::variable(group(key)).to_owned(),
            false => variables::variable(key),
        }
    }

    /// Whether the user chose the data directory. A file that repeats the default, as a saved `config show` does, does
    /// not count.
    pub(crate) fn names_data_dir(&self) -> bool {
        let origin = self.origins.get("data_dir");
        self.config.data_dir != Config::default().data_dir
            || origin.is_some_and(|origin| !origin.starts_with("file "))
    }

    /// When a store may be created. With databases, `auto` means `once`.
    pub(crate) fn init(&self) -> Init {
        match self.process.init {
            Init::Auto if !self.process.databases.is_empty() && !self.config.cluster.create => Init::Once,
            given => given,
        }
    }

    /// Every value, by its dotted key.
    pub(crate) fn values(&self) -> Result<Vec<(String, Value)>, Failure> {
        Ok(leaves(Table::try_from(self).map_err(refused)?, ""))
    }

    /// Masks the secrets in all values, so that they can be shown.
    pub(crate) fn mask(&mut self) -> Result<(), Failure> {
        self.process.databases.values_mut().for_each(Address::mask);
        mask_if_typed(&mut self.config.cluster.password_file);
        self.change_texts(&secrets::mask)
    }

    fn change_texts(&mut self, change: &impl Fn(&str) -> String) -> Result<(), Failure> {
        fn walk(value: Value, change: &impl Fn(&str) -> String) -> Value {
            match value {
                Value::String(text) => change(&text).into(),
                Value::Array(all) => Value::Array(all.into_iter().map(|one| walk(one, change)).collect()),
                Value::Table(all) => Value::Table(
                    all.into_iter()
                        .map(|(key, one)| (key, walk(one, change)))
                        .collect(),
                ),
                other => other,
            }
        }
        let changed = |tree: Result<Value, _>| tree.map(|tree| walk(tree, change)).map_err(refused);
        self.config = changed(Value::try_from(&self.config))?
            .try_into()
            .map_err(refused)?;
        self.process = changed(Value::try_from(&self.process))?
            .try_into()
            .map_err(refused)?;
        Ok(())
    }

    /// The configuration as a TOML file, with each origin as a comment.
    pub(crate) fn to_toml(&self) -> Result<String, Failure> {
        let (mut table, mut text) = (String::new(), String::new());
        for line in toml::to_string(self).map_err(refused)?.lines() {
            if let Some(name) = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
                table = format!("{name}.");
            }
            text += &match line.split_once(" = ") {
                Some((key, _)) => format!("{line} # {}\n", self.origin(&format!("{table}{key}"))),
                None => format!("{line}\n"),
            };
        }
        Ok(text)
    }

    /// `name` is the variable without its prefix.
    fn read_variable(&mut self, name: &str, text: &str) -> Result<(), Failure> {
        let key = stored_name(&name.to_ascii_lowercase().replace("__", "."));
        let origin = format!("environment {PREFIX}{name}");
        let keys = self.values()?.into_iter().map(|(key, _)| key);
        let keys = Vec::from_iter(keys.filter(|key| !Process::has(key)));
        if keys.contains(&key) {
            // Clients treat an empty TLS variable as unset, too. It must not turn off TLS that the file enables.
            let is_unset = text.is_empty() && (key.starts_with("tls_") || key == "access_file");
            return if is_unset {
                Ok(())
            } else {
                self.set(&key, text, origin)
            };
        }
        // A variable such as COVENANT_CLUSTER may be the user's own.
        let is_users = name.starts_with("CLUSTER") && !name.starts_with("CLUSTER__");
        let keys = Vec::from_iter(
            keys.into_iter()
                .filter(|key| !(is_users && key.starts_with("cluster."))),
        );
        let renamed = name.strip_prefix("ETCD").map(|rest| format!("CLUSTER{rest}"));
        let Some(meant) = meant_variable(renamed.as_deref().unwrap_or(name), &keys) else {
            self.ignored.push(format!("{PREFIX}{name}"));
            return Ok(());
        };
        Err(refused(format!(
            "{origin} names no configuration key ('{key}'); did you mean {meant}? `covenant config show -o wide` lists the variables"
        )))
    }

    /// Sets a dotted key, parsing `text` as the key's type.
    fn set(&mut self, key: &str, text: &str, origin: String) -> Result<(), Failure> {
        if key == "cluster.url" {
            secrets::hide(text);
        }
        let invalid = |why: &str| refused(format!("{origin} sets {key} to '{text}': {why}"));
        let mut tree = Value::try_from(&self.config).map_err(refused)?;
        match key
            .split('.')
            .try_fold(&mut tree, |table, part| table.get_mut(part))
        {
            Some(Value::String(value)) => text.clone_into(value),
            Some(Value::Integer(value)) => {
                *value = parse::ascii(text)
                    .map_err(|why| invalid(&why))?
                    .parse()
                    .map_err(|_| invalid("expected a whole number"))?
            }
            Some(Value::Boolean(value)) => {
                *value = text.parse().map_err(|_| invalid("expected true or false"))?
            }
            _ => {
                let way = "`covenant config show` lists the keys";
                return Err(refused(format!(
                    "{origin} names no configuration key ('{key}'); {way}"
                )));
            }
        }
        self.config = tree.try_into().map_err(|error| invalid(error.message()))?;
        self.origins.insert(key.to_owned(), origin);
        Ok(())
    }
}

/// Masks a password that was typed in the place of its file. A whole path may be that of another machine.
fn mask_if_typed(path: &mut String) {
    let given = Path::new(path);
    if !["", "off"].contains(&path.as_str()) && given.is_relative() && covenant_net::may_be_the_secret(given)
    {
        secrets::MASK.clone_into(path);
    }
}

/// Whether a text has a word in braces that was probably meant to become the host's name.
fn has_literal_host(text: &str) -> bool {
    let mut words = text.split('{').skip(1).filter_map(|rest| rest.split_once('}'));
    words.any(|(word, _)| word.to_lowercase().contains("host"))
}

/// Files and variables of 0.1.6 may call the table `[cluster]` `[etcd]`.
fn stored_name(key: &str) -> String {
    key.strip_prefix("etcd.")
        .map_or_else(|| key.to_owned(), |leaf| format!("cluster.{leaf}"))
}

/// The key under which the origin of this one is kept.
fn group(key: &str) -> &str {
    if key.starts_with("databases.") {
        "databases"
    } else {
        key
    }
}

/// A failure with the code CONFIG, on one line.
pub(crate) fn refused(why: impl Display) -> Failure {
    Failure::usage(
        "CONFIG",
        secrets::mask(&why.to_string()).trim_end().replace('\n', " "),
    )
}

/// Every value that is not a table, by its dotted key.
fn leaves(table: Table, prefix: &str) -> Vec<(String, Value)> {
    let below = |(key, value)| match value {
        Value::Table(inner) => leaves(inner, &format!("{prefix}{key}.")),
        value => vec![(format!("{prefix}{key}"), value)],
    };
    table.into_iter().flat_map(below).collect()
}

#[cfg(test)]
mod tests;
