//! Loads the coordinator's configuration in layers: defaults, file, environment, flags. The later layer wins.
//!
//! Each value remembers its origin. An unknown key is refused, so a typing error never leaves a default in force. Other
//! programs set `COVENANT_` variables too, so one that resembles no key only causes a warning. The meaning and bounds of
//! the values are in [`Config`] and [`Process`].

mod databases;
mod process;
mod reload;
mod variables;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use covenant_coordinator::Config;
use covenant_kit::{parse, secrets, text_file};
use serde::{Deserialize, Serialize};
use toml::de::{DeTable, Deserializer};
use toml::{Table, Value};

use crate::exit::Failure;
use crate::init::Init;
use crate::output::say;
pub(crate) use databases::{Address, VARIABLE as DATABASES_VARIABLE, addresses, check_count};
pub(crate) use process::{AgentArgs, Agents, Page, Process, idle_check_period, participant};
use variables::{PREFIX, is_key, meant_variable};

const MAX_FILE_BYTES: usize = 1 << 20;

/// In the texts of a file, this stands for the machine's host name, so that one file serves every member of a cluster.
const HOST: &str = "{host}";

/// Where the configuration of a coordinator comes from.
#[derive(clap::Args, Clone, Default)]
pub(crate) struct ConfigArgs {
    /// A TOML file with any of the keys that `covenant config show` lists; the environment and flags override it.
    #[arg(long, value_name = "FILE", env = "COVENANT_CONFIG")]
    config: Option<PathBuf>,
    /// The data directory, which must be on a disk (not tmpfs). If it is missing or empty, a new store is created.
    /// Default: covenant-data in the current directory, where a new store also needs `serve --init`.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Keep the log in postgres://USER@HOST/DATABASE, or on etcd://HOST:PORT,HOST:PORT/PREFIX. --data-dir then holds
    /// this coordinator's replica. If several coordinators share a log, one owns it and the others are standbys. The
    /// configuration key is cluster.url, or etcd.url.
    #[arg(long = "log", value_name = "URL")]
    etcd_url: Option<String>,
    /// With --log: the URL at which others reach this coordinator. Default: the --listen address.
    #[arg(long, value_name = "URL")]
    advertise: Option<String>,
    /// The coordinator's name in logs. Default: c1.
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// The address to listen on. Port 0 picks a free port, which the ready line reports. Default: 127.0.0.1:7400.
    #[arg(long, value_name = "ADDRESS", value_parser = crate::parse::listen_address)]
    listen: Option<SocketAddr>,
    /// The HTTP address for /metrics, /livez and /readyz, or off. Port 0 picks a free port. Default: off.
    #[arg(long, value_name = "ADDRESS")]
    metrics_listen: Option<String>,
    /// Like --metrics-listen, but the file and the environment override it; for container images.
    #[arg(long, value_name = "ADDRESS")]
    default_metrics_listen: Option<String>,
    /// Where to send traces over OTLP/gRPC, such as http://127.0.0.1:4317, or off. Default: off.
    #[arg(long, value_name = "URL")]
    otlp_endpoint: Option<String>,
    /// Accept clear-text connections from anybody. Use it to listen on an address other than loopback without TLS, or
    /// alongside TLS while clients migrate.
    #[arg(long, help_heading = "TLS")]
    insecure: bool,
    #[command(flatten)]
    process: process::Flags,
}

impl ConfigArgs {
    /// The configuration in force, checked against its bounds.
    pub(crate) fn load(&self) -> Result<Settings, Failure> {
        self.complete(self.file()?)
    }

    /// The first half of [`ConfigArgs::load`]: the defaults and the file. It never warns, so a log need not have started.
    pub(crate) fn file(&self) -> Result<Settings, Failure> {
        let mut settings = Settings::default();
        if let Some(text) = &self.default_metrics_listen {
            settings.set("metrics_listen", text, "flag --default-metrics-listen".to_owned())?;
        }
        if let Some(path) = &self.config {
            settings.read_file(path)?;
        }
        Ok(settings)
    }

    /// The second half: the environment and the flags.
    pub(crate) fn complete(&self, file: Settings) -> Result<Settings, Failure> {
        self.complete_with(file, &environment()).inspect(Settings::warn)
    }

    /// As [`ConfigArgs::load`], without the variable of the databases, which is a secret and must not end up in a saved file.
    pub(crate) fn load_to_show(&self) -> Result<Settings, Failure> {
        let mut variables = environment();
        variables.remove(DATABASES_VARIABLE);
        self.complete_with(self.file()?, &variables)
            .inspect(Settings::warn)
    }

    /// The table `[cluster]` of this file and the environment, for the log at `url`.
    pub(crate) fn etcd(config: Option<PathBuf>, url: &str) -> Result<covenant_cluster::Settings, Failure> {
        let args = Self {
            config,
            ..Self::default()
        };
        let mut config = args
            .override_config(args.file()?, &environment())
            .inspect(Settings::warn)?
            .config;
        // The file's login must not be sent to another store.
        let file = config.etcd.clone();
        url.clone_into(&mut config.etcd.url);
        let has_etcd_login = !file.is_on() && config.etcd.misplaced_key().is_some();
        let has_postgres = file.is_postgres() || config.etcd.is_postgres();
        if has_etcd_login || (file.is_on() && has_postgres && file.url != url) {
            config.etcd = covenant_cluster::Settings::default();
            url.clone_into(&mut config.etcd.url);
            config.etcd.insecure = file.insecure;
        }
        config.validate().map_err(refused)?;
        Ok(config.etcd)
    }

    fn complete_with(
        &self,
        file: Settings,
        variables: &BTreeMap<String, String>,
    ) -> Result<Settings, Failure> {
        let mut settings = self.override_config(file, variables)?;
        self.process
            .apply(&mut settings.process, variables, &mut settings.origins)?;
        settings.process.validate(&settings.config).map_err(refused)?;
        Ok(settings)
    }

    fn override_config(
        &self,
        mut settings: Settings,
        variables: &BTreeMap<String, String>,
    ) -> Result<Settings, Failure> {
        if let Some((variable, endpoint)) = covenant_trace::Variables::new(variables.clone()).endpoint() {
            settings.set("otlp_endpoint", &endpoint, format!("environment {variable}"))?;
        }
        for (variable, text) in variables {
            if secrets::VARIABLES.contains(&variable.as_str()) || variable == secrets::CORE_DUMPS {
                continue;
            }
            if let Some(name) = variable.strip_prefix(PREFIX).filter(|name| is_key(name)) {
                settings.read_variable(name, text)?;
            }
        }
        let flags = [
            ("data_dir", &self.data_dir),
            ("name", &self.name),
            ("listen", &self.listen.map(|address| address.to_string())),
            ("metrics_listen", &self.metrics_listen),
            ("otlp_endpoint", &self.otlp_endpoint),
            ("insecure", &self.insecure.then(|| true.to_string())),
        ];
        let flags = flags
            .into_iter()
            .filter_map(|(key, given)| Some((key, given.clone()?)));
        for (key, text) in flags
            .chain(crate::tls::flags())
            .filter(|(key, _)| *key != "token_file")
        {
            settings.set(key, &text, format!("flag --{}", key.replace('_', "-")))?;
        }
        for (key, flag, given) in [
            ("etcd.url", "log", &self.etcd_url),
            ("etcd.advertise", "advertise", &self.advertise),
        ] {
            if let Some(text) = given {
                settings.set(key, text, format!("flag --{flag}"))?;
            }
        }
        match settings.config.validate() {
            Ok(()) => Ok(settings),
            Err(error) => Err(refused(format!("{error} (from: {})", settings.origin(error.key)))),
        }
    }
}

fn environment() -> BTreeMap<String, String> {
    let variables = std::env::vars_os();
    let texts =
        variables.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    texts.collect()
}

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
            Init::Auto if !self.process.databases.is_empty() && !self.config.etcd.create => Init::Once,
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
        mask_if_typed(&mut self.config.etcd.password_file);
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

    fn read_file(&mut self, path: &Path) -> Result<(), Failure> {
        let file = format!("file {}", path.display());
        let bytes = text_file::bytes(path, MAX_FILE_BYTES)
            .map_err(|why| refused(format!("the configuration {file}: {why}")))?;
        // UTF-16 without a byte order mark can be valid UTF-8 full of zero bytes.
        let Some(text) = String::from_utf8(bytes).ok().filter(|text| !text.contains('\0')) else {
            let why = "is not UTF-8 (perhaps UTF-16 or a Windows code page); save it as UTF-8";
            return Err(refused(format!("the configuration {file} {why}")));
        };
        let invalid = |error: toml::de::Error| {
            let before = error.span().and_then(|span| text.get(..span.start));
            let number = before.unwrap_or_default().matches('\n').count();
            // Escaped, so that an invisible character shows.
            let line = quotable(text.lines().nth(number).unwrap_or_default());
            refused(format!(
                "the configuration {file}, line {} ({line:?}): {}",
                number + 1,
                Process::explain(error.message())
            ))
        };
        for (key, value) in leaves(toml::from_str(&text).map_err(invalid)?, "") {
            secrets::hide(value.as_str().unwrap_or_default());
            self.origins
                .insert(group(&stored_name(&key)).to_owned(), file.clone());
        }
        // Both halves keep their positions in the text, for the messages.
        let mut halves = [
            DeTable::parse(&text).map_err(invalid)?,
            DeTable::parse(&text).map_err(invalid)?,
        ];
        for (half, is_process) in halves.iter_mut().zip([false, true]) {
            let all = std::mem::take(half.get_mut()).into_iter();
            *half.get_mut() = all
                .filter(|(key, _)| Process::has(key.get_ref()) == is_process)
                .collect();
        }
        let [config, process] = halves.map(Deserializer::from);
        self.config = Config::deserialize(config).map_err(invalid)?;
        self.process = Process::deserialize(process).map_err(invalid)?;
        if !text.contains(HOST) {
            return Ok(());
        }
        let host =
            whoami::hostname().map_err(|why| refused(format!("{HOST} in the {file} is not known: {why}")))?;
        self.change_texts(&|text| text.replace(HOST, &host))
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
        // A variable such as COVENANT_CLUSTER may be the user's own, and has always been ignored.
        let keys = match name.starts_with("CLUSTER__") {
            true => Vec::from_iter(keys.iter().map(|key| key.replacen("etcd.", "cluster.", 1))),
            false => keys,
        };
        let Some(meant) = meant_variable(name, &keys) else {
            self.ignored.push(format!("{PREFIX}{name}"));
            return Ok(());
        };
        Err(refused(format!(
            "{origin} names no configuration key ('{key}'); did you mean {meant}? `covenant config show -o wide` lists the variables"
        )))
    }

    /// Sets a dotted key, parsing `text` as the key's type.
    fn set(&mut self, key: &str, text: &str, origin: String) -> Result<(), Failure> {
        if key == "etcd.url" {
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

/// The table `[cluster]` is `[etcd]` under a name that also fits PostgreSQL.
fn stored_name(key: &str) -> String {
    key.strip_prefix("cluster.")
        .map_or_else(|| key.to_owned(), |leaf| format!("etcd.{leaf}"))
}

/// The key under which the origin of this one is kept.
fn group(key: &str) -> &str {
    if key.starts_with("databases.") {
        "databases"
    } else {
        key
    }
}

/// The start of an invalid line, safe to quote. A line that sets no known key may be a pasted secret, so it is masked.
fn quotable(line: &str) -> String {
    let name = line.split('=').next().unwrap_or_default().trim();
    let keys = Settings::default().values().unwrap_or_default();
    let is_ours = name.starts_with('[') || keys.iter().any(|(key, _)| key.rsplit('.').next() == Some(name));
    secrets::hide(line);
    let shown = |c: char| {
        if is_ours || !(c.is_alphanumeric() || c.is_ascii_graphic()) {
            c
        } else {
            '*'
        }
    };
    secrets::mask(line).chars().map(shown).take(80).collect()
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
