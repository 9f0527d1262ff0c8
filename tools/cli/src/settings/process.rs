//! Defines the keys for what `covenant serve` runs around a coordinator: the agents, the page and the process's own log.
//!
//! The file and the flags set them. Only those have a variable that had one as an option, so that a stray variable cannot
//! change a server.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;

use clap::ValueEnum;
use covenant_agent::attestation::MAX_AGE_MS;
use covenant_coordinator::Config;
use covenant_coordinator::config::OFF;
use covenant_kit::secrets::mask;
use covenant_rules::Lineage;
use serde::{Deserialize, Serialize};

use super::databases::{self, Address};
use crate::exit::Failure;
use crate::init::{Init, InitArgs};
use crate::logging::{self, LogFormat};
use crate::parse::{self, NamedUrl};

/// The fields of [`Process`], each with its variable.
const KEYS: [(&str, &str); 7] = [
    ("init", ""),
    ("http_services", "COVENANT_HTTP_SERVICES"),
    ("log_format", "COVENANT_LOG_FORMAT"),
    ("log_level", logging::FILTER_VARIABLE),
    ("page", ""),
    ("agents", ""),
    ("databases", databases::VARIABLE),
];

const IDLE_CHECK_PERIODS_MS: RangeInclusive<u64> = 5_000..=60_000;

/// The keys that are not the coordinator's own. A text is `off` when it is not set.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Process {
    pub(crate) init: Init,
    http_services: String,
    pub(crate) log_format: LogFormat,
    pub(crate) log_level: String,
    pub(crate) page: Page,
    pub(crate) agents: Agents,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) databases: BTreeMap<String, Address>,
}

/// The table `[page]`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(
    deny_unknown_fields,
    default,
    expecting = "the table [page], with the key listen"
)]
pub(crate) struct Page {
    listen: String,
    pub(crate) hosts: Vec<String>,
    participants: Vec<String>,
    notifications: String,
}

/// The table `[agents]`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default, expecting = "the table [agents]")]
pub(crate) struct Agents {
    pub(crate) deadlock_detection: bool,
    pub(crate) idle_check_period_ms: u64,
    pub(crate) max_attestation_age_ms: u64,
    shared_with: Vec<String>,
}

impl Default for Process {
    fn default() -> Self {
        Self {
            init: Init::Auto,
            http_services: OFF.into(),
            log_format: LogFormat::Text,
            log_level: logging::DEFAULT_FILTER.into(),
            page: Page::default(),
            agents: Agents::default(),
            databases: BTreeMap::new(),
        }
    }
}

impl Default for Page {
    fn default() -> Self {
        Self {
            listen: OFF.into(),
            hosts: Vec::new(),
            participants: Vec::new(),
            notifications: OFF.into(),
        }
    }
}

impl Default for Agents {
    fn default() -> Self {
        Self {
            deadlock_detection: true,
            idle_check_period_ms: *IDLE_CHECK_PERIODS_MS.start(),
            max_attestation_age_ms: 0,
            shared_with: Vec::new(),
        }
    }
}

fn given(text: &str) -> Option<&str> {
    (text != OFF).then_some(text)
}

impl Process {
    /// Whether this dotted key is one of its own.
    pub(super) fn has(key: &str) -> bool {
        KEYS.iter().any(|(name, _)| key.split('.').next() == Some(name))
    }

    pub(super) fn variable(key: &str) -> &'static str {
        KEYS.iter()
            .find(|(name, _)| *name == key)
            .map_or("", |(_, variable)| variable)
    }

    /// Adds its keys to a message that lists only the coordinator's own.
    pub(super) fn explain(message: &str) -> String {
        let own = String::from_iter(KEYS.iter().map(|(name, _)| format!(", `{name}`")));
        let message = message.replace("wanted string or table", "expected a word in quotation marks");
        message.replace("`data_dir`", &format!("`data_dir`{own}"))
    }

    pub(super) fn validate(&self, config: &Config) -> Result<(), String> {
        databases::check_count(self.databases.len())?;
        for (name, address) in &self.databases {
            address.validate(name)?;
        }
        self.page.listen()?;
        self.page.participants()?;
        self.agents.validate()?;
        match self.init {
            Init::Once if config.cluster.create => Err("init is \"once\", so remove cluster.create".into()),
            Init::Once if self.databases.is_empty() => Err(
                "init is \"once\", which needs a database to tell a first start from a lost log; add one"
                    .into(),
            ),
            _ => Ok(()),
        }
    }

    pub(crate) fn http_services(&self) -> Option<&std::path::Path> {
        given(&self.http_services).map(AsRef::as_ref)
    }
}

impl Page {
    pub(crate) fn listen(&self) -> Result<Option<SocketAddr>, String> {
        let address = given(&self.listen).map(parse::listen_address).transpose();
        address.map_err(|why| format!("page.listen is {:?}: {why}", self.listen))
    }

    pub(crate) fn participants(&self) -> Result<Vec<NamedUrl>, String> {
        let read =
            |text: &String| participant(text).map_err(|why| format!("page.participants has {text:?}: {why}"));
        self.participants.iter().map(read).collect()
    }

    pub(crate) fn notifications(&self) -> Option<&str> {
        given(&self.notifications)
    }
}

/// The page shows addresses in its messages, so they must hold no password.
pub(crate) fn participant(text: &str) -> Result<NamedUrl, String> {
    parse::named_url(&mask(text))
}

impl Agents {
    fn validate(&self) -> Result<(), String> {
        for (key, given, allowed) in [
            (
                "idle_check_period_ms",
                self.idle_check_period_ms,
                IDLE_CHECK_PERIODS_MS,
            ),
            (
                "max_attestation_age_ms",
                self.max_attestation_age_ms,
                0..=MAX_AGE_MS,
            ),
        ] {
            if !allowed.contains(&given) {
                return Err(format!(
                    "agents.{key} is {given}; give {} to {}",
                    allowed.start(),
                    allowed.end()
                ));
            }
        }
        self.shared_with().map(drop)
    }

    pub(crate) fn shared_with(&self) -> Result<Vec<Lineage>, String> {
        let read =
            |text: &String| lineage(text).map_err(|why| format!("agents.shared_with has {text:?}: {why}"));
        self.shared_with.iter().map(read).collect()
    }
}

// The options of agents.
#[derive(clap::Args, Clone, Default)]
pub(crate) struct AgentArgs {
    /// Do not read the databases' lock waits. A deadlock across databases then ends only by a lock timeout.
    #[arg(long)]
    no_deadlock_detection: bool,
    /// How often a database that nobody uses is tested, from 5s, which is the default, to 60s. Its server is tested
    /// every 5 s anyway.
    #[arg(long, value_name = "DURATION", value_parser = idle_check_period)]
    idle_check_period: Option<u64>,
    /// Vote without asking PostgreSQL again, if the library has prepared the branch within this time, such as 100ms.
    /// That saves a round trip, but an accident within that time is then a reported loss and not an abort. With 0,
    /// which is the default, the agents always ask.
    #[arg(long, value_name = "DURATION", value_parser = attestation_age)]
    max_attestation_age: Option<u64>,
    /// The lineage of another coordinator that uses the same databases, so that its log is not taken for a lost one.
    /// `covenant status -o json` shows it there. May be repeated.
    #[arg(long, value_name = "LINEAGE", value_parser = lineage, value_delimiter = ',')]
    shared_with: Vec<Lineage>,
}

pub(crate) fn idle_check_period(text: &str) -> Result<u64, String> {
    let ms = u64::try_from(parse::duration(text)?.as_millis()).ok();
    (ms.filter(|ms| IDLE_CHECK_PERIODS_MS.contains(ms))).ok_or_else(|| "give 5s to 60s".into())
}

fn attestation_age(text: &str) -> Result<u64, String> {
    if matches!(text.trim(), "0" | "0s" | "0ms") {
        return Ok(0);
    }
    let ms = u64::try_from(parse::duration(text)?.as_millis()).ok();
    (ms.filter(|ms| (1..=MAX_AGE_MS).contains(ms))).ok_or_else(|| "give 0, or 1ms to 1s".into())
}

fn lineage(text: &str) -> Result<Lineage, &'static str> {
    let digits = text.trim().replace('-', "");
    let is_whole = digits.len() == 32 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    let value = u128::from_str_radix(&digits, 16).ok().filter(|_| is_whole);
    value
        .map(Lineage)
        .ok_or("give the whole `lineage` from the other coordinator's `covenant status -o json`")
}

impl AgentArgs {
    /// Overrides the keys whose flags are given, and returns these keys with their flags.
    pub(crate) fn apply(&self, agents: &mut Agents) -> Vec<(&'static str, &'static str)> {
        let mut set = Vec::new();
        if self.no_deadlock_detection {
            agents.deadlock_detection = false;
            set.push(("agents.deadlock_detection", "no-deadlock-detection"));
        }
        if let Some(ms) = self.idle_check_period {
            agents.idle_check_period_ms = ms;
            set.push(("agents.idle_check_period_ms", "idle-check-period"));
        }
        if let Some(ms) = self.max_attestation_age {
            agents.max_attestation_age_ms = ms;
            set.push(("agents.max_attestation_age_ms", "max-attestation-age"));
        }
        if !self.shared_with.is_empty() {
            agents.shared_with = Vec::from_iter(self.shared_with.iter().map(|log| format!("{:032x}", log.0)));
            set.push(("agents.shared_with", "shared-with"));
        }
        set
    }
}

// The flags for these keys.
#[derive(clap::Args, Clone, Default)]
pub(super) struct Flags {
    /// Run the agent of this PostgreSQL, MySQL or MariaDB database; may be repeated. Default: the variable
    /// COVENANT_DATABASES, with white space between the databases, or else those of the file.
    #[arg(long = "database", value_name = "NAME=URL")]
    databases: Vec<String>,
    /// A TOML file that names the HTTP services which sagas may call (docs/reference/http-steps.md). Give standbys the
    /// same file. Also COVENANT_HTTP_SERVICES.
    #[arg(long, value_name = "FILE")]
    http_services: Option<String>,
    #[command(flatten)]
    agents: AgentArgs,
    #[command(flatten)]
    init: InitArgs,
    /// Also serve the operators' web page here, such as 127.0.0.1:7480.
    #[arg(long, value_name = "ADDRESS", value_parser = crate::parse::listen_address)]
    page: Option<SocketAddr>,
    /// A participant's own address, which the page needs to decide branches manually and to show balances. Give it
    /// for every ledger.
    #[arg(long, value_name = "NAME=URL", value_parser = participant)]
    page_participant: Vec<NamedUrl>,
    /// A host name under which people open the page without TLS; may be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    page_host: Vec<String>,
    /// The database of `covenant notify`, so that the page can resend and settle notifications: an SQLite file or a
    /// postgresql:// URL.
    #[arg(long, value_name = "DATABASE")]
    page_notifications: Option<String>,
}

impl Flags {
    /// Applies the environment and then the flags, and notes their origins.
    pub(super) fn apply(
        &self,
        process: &mut Process,
        variables: &BTreeMap<String, String>,
        origins: &mut BTreeMap<String, String>,
    ) -> Result<(), Failure> {
        let mut variable = |key: &str| {
            let name = Process::variable(key);
            let text = variables.get(name).filter(|text| !text.trim().is_empty())?;
            origins.insert(key.to_owned(), format!("environment {name}"));
            Some(text.clone())
        };
        replace(&mut process.http_services, variable("http_services"));
        replace(&mut process.log_level, variable("log_level"));
        replace(
            &mut process.log_format,
            variable("log_format").and_then(|text| LogFormat::from_str(&text, false).ok()),
        );
        let databases = databases::given(&self.databases, &variable("databases").unwrap_or_default())?;
        replace(&mut process.databases, filled(databases).map(BTreeMap::from_iter));
        let participants = self
            .page_participant
            .iter()
            .map(|one| format!("{}={}", one.name, one.url));
        let page = &mut process.page;
        let flags = [
            ("databases", "database", !self.databases.is_empty()),
            (
                "http_services",
                "http-services",
                replace(&mut process.http_services, self.http_services.clone()),
            ),
            (
                "init",
                if self.init.init { "init" } else { "no-init" },
                replace(&mut process.init, self.init.given()),
            ),
            (
                "page.listen",
                "page",
                replace(&mut page.listen, self.page.map(|at| at.to_string())),
            ),
            (
                "page.hosts",
                "page-host",
                replace(&mut page.hosts, filled(self.page_host.clone())),
            ),
            (
                "page.participants",
                "page-participant",
                replace(&mut page.participants, filled(participants.collect())),
            ),
            (
                "page.notifications",
                "page-notifications",
                replace(&mut page.notifications, self.page_notifications.clone()),
            ),
        ];
        let set = flags
            .into_iter()
            .filter_map(|(key, flag, is_set)| is_set.then_some((key, flag)));
        for (key, flag) in set.chain(self.agents.apply(&mut process.agents)) {
            if key.starts_with("page.") && page.listen == OFF {
                return Err(Failure::usage("CONFIG", format!("--{flag} needs --page ADDRESS")));
            }
            origins.insert(key.to_owned(), format!("flag --{flag}"));
        }
        Ok(())
    }
}

/// Returns whether there was a new value.
fn replace<T>(value: &mut T, new: Option<T>) -> bool {
    new.map(|new| *value = new).is_some()
}

fn filled<T>(list: Vec<T>) -> Option<Vec<T>> {
    (!list.is_empty()).then_some(list)
}
