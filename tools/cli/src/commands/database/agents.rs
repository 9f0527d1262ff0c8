//! Reads `NAME=URL` arguments, and starts their agents.

use std::collections::BTreeMap;
use std::time::Duration;

use covenant_database::{Database, Handle, Route, State};
use covenant_kit::secrets;
use covenant_rules::{Lineage, Name};
use tokio::sync::watch;

use crate::exit::Failure;

/// The variable with the databases, as `NAME=URL` with white space between them. It keeps passwords off the command line.
const VARIABLE: &str = "COVENANT_DATABASES";

/// How long the ready line waits for the agents to join.
const JOIN_WAIT: Duration = Duration::from_secs(10);

/// The options of agents.
#[derive(clap::Args)]
pub(crate) struct AgentArgs {
    /// Do not read the databases' lock waits. A deadlock across databases then ends only by a lock timeout.
    #[arg(long)]
    no_deadlock_detection: bool,
    /// The lineage of another coordinator that uses the same databases, so that its log is not taken for a lost one.
    /// `covenant status -o json` shows it there. May be repeated.
    #[arg(long, value_name = "LINEAGE", value_parser = lineage, value_delimiter = ',')]
    shared_with: Vec<Lineage>,
}

fn lineage(text: &str) -> Result<Lineage, &'static str> {
    let digits = text.trim().replace('-', "");
    let is_whole = digits.len() == 32 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    let value = u128::from_str_radix(&digits, 16).ok().filter(|_| is_whole);
    value
        .map(Lineage)
        .ok_or("give the whole `lineage` from the other coordinator's `covenant status -o json`")
}

/// The databases that were named.
pub(crate) struct Databases(pub(super) Vec<(Name, Database)>);

impl Databases {
    /// As [`Databases::named`], for agents.
    pub(crate) fn read(arguments: &[String], options: &AgentArgs) -> Result<Self, Failure> {
        let all = Self::named(arguments)?.0.into_iter();
        let set = |(name, one): (Name, Database)| {
            let one = one.detecting_deadlocks(!options.no_deadlock_detection);
            (name, one.shared_with(options.shared_with.clone()))
        };
        Ok(Self(all.map(set).collect()))
    }

    /// Reads the arguments or, without any, the variable.
    pub(crate) fn named(arguments: &[String]) -> Result<Self, Failure> {
        let variable = std::env::var(VARIABLE).unwrap_or_default();
        let pairs = match arguments {
            [] => Vec::from_iter(variable.split_whitespace()),
            _ => arguments.iter().map(String::as_str).collect(),
        };
        pairs.iter().for_each(|pair| secrets::hide(pair));
        let (mut all, wrong) = (Vec::<(Name, Database)>::new(), |why: String| {
            Failure::usage("DATABASE_URL", why)
        });
        for (at, pair) in pairs.into_iter().enumerate() {
            // The pair is not quoted, because a password in a malformed one could not be masked.
            let Some((name, url)) = pair
                .split_once('=')
                .filter(|(name, _)| !name.contains(['/', ':', '@']))
            else {
                let form = "give NAME=URL, such as orders=postgres://USER@HOST/DATABASE";
                return Err(wrong(format!("database number {} has no name; {form}", at + 1)));
            };
            let name = Name::new(name)
                .map_err(|why| wrong(format!("the database name {name:?} cannot be used: {why}")))?;
            if all.iter().any(|(other, _)| *other == name) {
                return Err(wrong(format!(
                    "two databases have the name {name}; give each its own"
                )));
            }
            // A URL may have commas, but none that another NAME=URL follows.
            let is_pair = |rest: &str| rest.split_once('=').is_some_and(|(_, url)| url.contains("://"));
            if url.split([',', ';']).skip(1).any(is_pair) {
                return Err(wrong(format!(
                    "another database follows the URL of {name}; give each as an argument of its own, or put white space between them in {VARIABLE}"
                )));
            }
            let database = Database::new(url).map_err(|why| wrong(format!("database {name}: {why}")))?;
            all.push((name, database));
        }
        Ok(Self(all))
    }

    pub(crate) fn get(&self, name: &str) -> Result<&Database, Failure> {
        let found = self.0.iter().find(|(one, _)| one.as_str() == name);
        found.map(|(_, database)| database).ok_or_else(|| {
            let why = format!(
                "the database {name:?} has no URL; give it as NAME=URL, with --database or in {VARIABLE}"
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
