//! Opens the databases that a command is given, and starts their agents.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use covenant_database::{Database, Handle, Route, State};
use covenant_rules::Name;
use tokio::sync::watch;

use crate::exit::Failure;
use crate::settings::{Address, Agents, Process, Settings, addresses, refused};

/// How long the ready line waits for the agents to join.
const JOIN_WAIT: Duration = Duration::from_secs(10);

// The third place in which a command looks for its databases.
#[derive(clap::Args)]
pub(crate) struct FileArgs {
    /// The coordinator's configuration file. Its databases are used if no argument or variable names any. Also
    /// COVENANT_CONFIG.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

impl FileArgs {
    /// The databases of the arguments, the variable or the file, and the file's settings for their agents.
    pub(crate) fn databases(&self, arguments: &[String]) -> Result<(Databases, Agents), Failure> {
        let given = addresses(arguments)?;
        // clap would refuse an empty variable, even where no database is needed.
        let variable = std::env::var_os("COVENANT_CONFIG").filter(|path| !path.is_empty());
        match &self.config.clone().or(variable.map(PathBuf::from)) {
            Some(path) if given.is_empty() => {
                let Process {
                    databases, agents, ..
                } = Settings::of_file(path)?.process;
                Ok((Databases::open(databases)?, agents))
            }
            _ => Ok((Databases::open(given)?, Agents::default())),
        }
    }
}

/// The databases that were named.
pub(crate) struct Databases(pub(super) Vec<(Name, Database)>);

impl Databases {
    /// The databases of a coordinator.
    pub(crate) fn of(process: &Process) -> Result<Self, Failure> {
        Self::open(process.databases.clone())?.with(&process.agents)
    }

    fn open(all: impl IntoIterator<Item = (String, Address)>) -> Result<Self, Failure> {
        let opened = all.into_iter().map(|(name, address)| address.open(&name));
        Ok(Self(opened.collect::<Result<_, _>>()?))
    }

    /// The same databases, with these settings for their agents.
    pub(crate) fn with(self, agents: &Agents) -> Result<Self, Failure> {
        let neighbours = agents.shared_with().map_err(refused)?;
        let set = |(name, one): (Name, Database)| {
            let one = one.detecting_deadlocks(agents.deadlock_detection);
            let one = one.accepting_attestations(Duration::from_millis(agents.max_attestation_age_ms));
            (name, one.shared_with(neighbours.clone()))
        };
        Ok(Self(self.0.into_iter().map(set).collect()))
    }

    pub(crate) fn get(&self, name: &str) -> Result<&Database, Failure> {
        let found = self.0.iter().find(|(one, _)| one.as_str() == name);
        found.map(|(_, database)| database).ok_or_else(|| {
            let why = format!(
                "the database {name:?} has no URL; give it as NAME=URL, with --database or in COVENANT_DATABASES, or give --config"
            );
            Failure::usage("DATABASE_URL", why)
        })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &Database)> {
        self.0.iter().map(|(name, database)| (name.as_str(), database))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Starts the agents. They run until the handles are dropped.
    pub(crate) fn start(self, route: &Route) -> (Vec<Handle>, States) {
        let start = |(name, database): (Name, Database)| {
            let handle = Handle::start(name.clone(), database, route.clone());
            let state = (name.to_string(), handle.state());
            (handle, state)
        };
        let (handles, states) = self.0.into_iter().map(start).unzip();
        (handles, States(states))
    }
}

/// The states of running agents.
pub(crate) struct States(BTreeMap<String, watch::Receiver<State>>);

impl States {
    /// Waits until each agent has joined, stands by or has failed, and says which. Then applications can begin.
    pub(crate) async fn settled(self) -> BTreeMap<String, &'static str> {
        let (until, mut words) = (tokio::time::Instant::now() + JOIN_WAIT, BTreeMap::new());
        for (name, mut state) in self.0 {
            drop(tokio::time::timeout_at(until, state.wait_for(|state| *state != State::Waiting)).await);
            let word = match *state.borrow() {
                State::Joined => "joined",
                State::Standby => "standby",
                State::Failing(_) => "failing",
                _ => "waiting",
            };
            words.insert(name, word);
        }
        words
    }
}
