//! Runs the agents of a process, and adds and removes databases when its configuration is read again.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use covenant_database::{Database, Handle, Route, State, Tester};
use covenant_rules::Name;
use futures_util::StreamExt;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::sync::watch;

use super::access::{Results, Test};
use super::agents::open;
use crate::exit::Failure;
use crate::settings::{Address, Agents, check_count, refused};

/// How long the ready line waits for the agents to join.
const JOIN_WAIT: Duration = Duration::from_secs(10);

/// The pause between two questions whether a database that is to be removed is still needed.
const LEAVING_PAUSE: Duration = Duration::from_secs(2);

/// How many databases are asked that at a time.
const LEAVING_AT_A_TIME: usize = 8;

/// The busy agents of more databases could use up the 1,024 files that a process usually may open.
const FEW_DATABASES: usize = 32;

type Addresses = BTreeMap<String, Address>;

/// The agents. They run until the last reference is dropped.
pub(crate) struct Running {
    route: Route,
    settings: Agents,
    /// In a cluster, each database is also tested.
    tests: Option<Results>,
    all: Mutex<BTreeMap<String, Agent>>,
}

struct Agent {
    address: Address,
    handle: Arc<Handle>,
    _test: Option<Test>,
    /// If the configuration no longer names it: the reason for keeping it that was logged last.
    leaving: Option<String>,
}

/// The databases that are to run. Those that are new have been opened, so applying it cannot fail.
pub(crate) struct Change {
    wanted: Addresses,
    added: Vec<(Name, Database, Option<Database>)>,
}

impl Running {
    /// It has no database before the first change.
    pub(crate) fn new(route: Route, settings: Agents, is_in_cluster: bool) -> Arc<Self> {
        let running = Arc::new(Self {
            route,
            settings,
            tests: is_in_cluster.then(Results::default),
            all: Mutex::default(),
        });
        tokio::spawn(remove_when_finished(Arc::downgrade(&running)));
        running
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<String, Agent>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn test_results(&self) -> Option<watch::Receiver<covenant_cluster::Databases>> {
        self.tests.as_ref().map(Results::subscribe)
    }

    pub(crate) fn plan(&self, wanted: Addresses) -> Result<Change, Failure> {
        if wanted.is_empty() && !self.all().is_empty() {
            let why = "the configuration names no database, so it may be incomplete; removing the last one needs a restart";
            return Err(refused(why));
        }
        check_count(wanted.len()).map_err(refused)?;
        let mut added = Vec::new();
        for (name, address) in &wanted {
            // One that is leaving may be gone by the time of the change.
            if self.all().get(name).is_none_or(|one| one.leaving.is_some()) {
                let opened = || open(name, address, &self.settings);
                let tested = self.tests.as_ref().map(|_| opened()).transpose()?;
                let (name, database) = opened()?;
                added.push((name, database, tested.map(|(_, database)| database)));
            }
        }
        Ok(Change { wanted, added })
    }

    /// Returns the number of agents that it has started.
    pub(crate) fn apply(&self, Change { wanted, added }: Change) -> usize {
        let mut all = self.all();
        if wanted.len() > FEW_DATABASES {
            let mut files = getrlimit(Resource::Nofile);
            files.current = files.maximum;
            // An agent that gets no connection says so.
            let _ = setrlimit(Resource::Nofile, files);
        }
        for (name, agent) in all.iter_mut() {
            if wanted.get(name).is_some_and(|address| *address != agent.address) {
                tracing::warn!(database = name, "its address has changed, which needs a restart");
            }
            agent.leaving = (!wanted.contains_key(name)).then(String::new);
        }
        let before = all.len();
        for (name, database, tested) in added {
            let Entry::Vacant(place) = all.entry(name.to_string()) else {
                continue;
            };
            let handle = Handle::start(name.clone(), database, self.route.clone());
            let tester = tested.map(|one| Tester::new(one, handle.state()));
            place.insert(Agent {
                address: wanted[name.as_str()].clone(),
                _test: (tester.zip(self.tests.as_ref()))
                    .map(|(one, results)| Test::start(name.as_str(), one, results)),
                handle: handle.into(),
                leaving: None,
            });
        }
        all.len() - before
    }

    /// Applies a change after a SIGHUP.
    pub(crate) fn reload(&self, change: Change) {
        if let count @ 1.. = self.apply(change) {
            tracing::info!(count, "databases were added");
        }
    }

    /// Ends the agents' pauses, because their coordinator serves now.
    pub(crate) fn wake(&self) {
        self.all().values().for_each(|one| one.handle.wake());
    }

    /// Waits until each agent has joined, stands by or has failed, and says which. Then applications can begin.
    pub(crate) async fn settled(&self) -> BTreeMap<String, &'static str> {
        let states = Vec::from_iter(
            self.all()
                .iter()
                .map(|(name, one)| (name.clone(), one.handle.state())),
        );
        let (until, mut words) = (tokio::time::Instant::now() + JOIN_WAIT, BTreeMap::new());
        for (name, mut state) in states {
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

    async fn remove_unless_needed(&self, name: String, handle: Arc<Handle>) {
        let (obstacle, mut all) = (handle.is_needed(self.tests.is_some()).await, self.all());
        let Some(logged) = all.get_mut(&name).and_then(|one| one.leaving.as_mut()) else {
            return;
        };
        match obstacle {
            None => {
                all.remove(&name);
                tracing::info!(
                    database = name,
                    "it was removed; unless another agent takes over, end its name with `covenant participant retire`"
                );
            }
            Some(why) if why != *logged => {
                tracing::warn!(database = name, "it is not removed yet, because {why}");
                *logged = why;
            }
            Some(_) => {}
        }
    }
}

async fn remove_when_finished(running: Weak<Running>) {
    loop {
        tokio::time::sleep(LEAVING_PAUSE).await;
        let Some(running) = running.upgrade() else { return };
        let leaving =
            |(name, one): (&String, &Agent)| one.leaving.as_ref().map(|_| (name.clone(), one.handle.clone()));
        let leaving = Vec::from_iter(running.all().iter().filter_map(leaving));
        let remove = |(name, handle)| running.remove_unless_needed(name, handle);
        (futures_util::stream::iter(leaving).for_each_concurrent(LEAVING_AT_A_TIME, remove)).await;
    }
}
