//! Starts, kills and restarts the servers of a chaos run, and records each unexpected exit.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use covenant_client::Client;
use tokio::sync::Mutex;

use super::bookings::SERVICE;
use super::history::{ACCOUNTS, OPENING, account_name, ledger_name};
use super::lines::Lines;
use super::options::Options;
use super::orders::{ESCROW, ESCROW_OPENING};
use super::plan::{Line, Who};
use super::replicas::Replicas;
use covenant_tests::binary::this_program;
use covenant_tests::faults::clock::{self, Clock};
use covenant_tests::faults::disk::Disk;
use covenant_tests::postgres::{Postgres, SETTINGS};
use covenant_tests::python;
use covenant_tests::transfer::CURRENCY;
use covenant_tests::wait::wait_until;
use covenant_tests::{Launch, Server};

/// Records between checkpoints. It is small, so that many checkpoints are written and replayed.
pub const CHECKPOINT_RECORDS: u64 = 500;

/// How long all participants may take to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The timeout of one call to a server.
pub const ASK_TIMEOUT: Duration = Duration::from_secs(5);

/// A ledger's storage.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Kept {
    /// Its journal, on sled.
    Sled,
    /// A PostgreSQL server of its own.
    Postgres,
    /// SQLite, with the Python ledger.
    Python,
}

/// The database of a ledger. Its server is started and killed on threads that may block.
pub type Database = Arc<std::sync::Mutex<Postgres>>;

/// The name of the database on its server.
const DATABASE: &str = "ledger";

/// One server, across its restarts.
pub struct Node {
    /// Its name in reports.
    pub name: String,
    /// Its clock.
    pub clock: Clock,
    /// Its disk, if disks are filled.
    pub disk: Option<Disk>,
    /// Its storage.
    pub kept: Kept,
    /// Its database, if it is kept in one.
    pub database: Option<Database>,
    /// How it is started.
    pub launch: Launch,
    log: PathBuf,
    /// The current process. The lock allows one fault at a time.
    pub state: Mutex<NodeState>,
}

/// A server's current process, and its failures so far.
pub struct NodeState {
    /// The process.
    pub server: Server,
    /// How often it was started and ended.
    pub starts: usize,
    /// Descriptions of its failures.
    pub wrong: Vec<String>,
    /// Whether its disk was full while this process ran, which permits an exit.
    pub starved: bool,
    /// How often it ended by itself while its disk was full.
    pub starved_ends: usize,
}

impl Drop for Node {
    /// Saves the process's stderr, in case the run ends early.
    fn drop(&mut self) {
        let said = self.state.get_mut().server.process().stderr().join("\n");
        let _ = std::fs::write(self.log.with_extension("last.log"), said);
    }
}

impl Node {
    fn new(name: &str, clock: Clock, disk: Option<Disk>, launch: Launch, directory: &Path) -> Result<Self> {
        let launch = clock.governs(launch);
        let server = launch.spawn()?;
        let state = NodeState {
            server,
            starts: 1,
            wrong: Vec::new(),
            starved: false,
            starved_ends: 0,
        };
        Ok(Self {
            name: name.to_owned(),
            clock,
            disk,
            kept: Kept::Sled,
            database: None,
            launch,
            log: directory.join(format!("{name}.log")),
            state: Mutex::new(state),
        })
    }

    /// Starts the service, which is this program with another first argument.
    fn service(directory: &Path, library: &Path, lines: &Lines) -> Result<Self> {
        let clock = Clock::new(library, &directory.join(format!("{SERVICE}.clock")))?;
        let launch = Launch::ledger(SERVICE, &directory.join(SERVICE), &lines.url(Line::Callers(0)))?;
        let launch = launch.program(vec![this_program()?.into(), SERVICE.into()]);
        Self::new(SERVICE, clock, None, launch, directory)
    }

    /// Saves the stderr of the process that ended and records any failure. Call it before the restart.
    pub fn record_end(&self, state: &mut NodeState, was_ended_by_us: bool) -> Result<()> {
        let stderr = state.server.process().stderr();
        let mut log = File::options().create(true).append(true).open(&self.log)?;
        for line in &stderr {
            writeln!(log, "{line}")?;
        }
        let wrong = wrong_end(&self.name, &stderr, was_ended_by_us, state.starved);
        state.wrong.extend(wrong);
        state.starved_ends += usize::from(state.starved && !was_ended_by_us);
        state.starved = false;
        state.starts += 1;
        Ok(())
    }

    /// Restarts the server and waits until it is ready. A failed start is recorded.
    pub async fn begin(&self, state: &mut NodeState) -> Result<()> {
        state.server.respawn()?;
        if let Err(error) = state.server.wait_ready().await {
            state
                .wrong
                .push(format!("{} did not start: {error:#}", self.name));
        }
        Ok(())
    }

    /// Starts it again if it has ended.
    pub async fn revive(&self, state: &mut NodeState) -> Result<()> {
        if state.server.process().has_ended()? {
            self.record_end(state, false)?;
            self.begin(state).await?;
        }
        Ok(())
    }
}

/// Kills a database at once, and starts it again after a while.
pub async fn kill_database(database: &Database, lasts: Duration) -> Result<()> {
    let database = Arc::clone(database);
    let killed = tokio::task::spawn_blocking(move || -> Result<()> {
        let mut database = database.lock().unwrap_or_else(PoisonError::into_inner);
        database.server.kill()?;
        std::thread::sleep(lasts);
        Ok(database.server.start()?)
    });
    killed.await?
}

/// Describes a panic or an unexpected exit. A full disk excuses `abort()` or an exit, but never a panic.
pub(super) fn wrong_end(
    name: &str,
    stderr: &[String],
    was_ended_by_us: bool,
    starved: bool,
) -> Option<String> {
    let panicked = stderr
        .iter()
        .find(|line| line.contains("panicked at") || line.starts_with("Traceback (most recent call last)"));
    if let Some(line) = panicked {
        return Some(format!("{name} panicked: {line}"));
    }
    let tail = || stderr[stderr.len().saturating_sub(5)..].join(" | ");
    (!was_ended_by_us && !starved).then(|| format!("{name} ended by itself; it said last: {}", tail()))
}

/// All servers of a run.
pub struct Nodes {
    /// The coordinator, or the three on etcd.
    pub coordinators: Vec<Node>,
    /// The participants.
    pub participants: Vec<Node>,
    /// The service at which sagas book.
    pub service: Node,
    /// The lines of participants and callers to the coordinator.
    pub lines: Lines,
    /// A client that bypasses the proxies, except on etcd.
    pub client: Client,
}

impl Nodes {
    /// Starts the servers in `directory` and waits until every participant has joined.
    pub async fn start(directory: &Path, kept: &[Kept], with_disks: bool, options: &Options) -> Result<Self> {
        let library = clock::build(directory)?;
        let place = |name: &str| -> Result<(Clock, Option<Disk>, PathBuf)> {
            let clock = Clock::new(&library, &directory.join(format!("{name}.clock")))?;
            let disk = with_disks.then(|| Disk::mount(directory, name)).transpose()?;
            let data = disk
                .as_ref()
                .map_or_else(|| directory.join(name), |disk| disk.path().join("data"));
            Ok((clock, disk, data))
        };
        let (clock, disk, data) = place("coordinator")?;
        let launch = Launch::coordinator(&data)?.checkpoint_after(CHECKPOINT_RECORDS);
        let (mut lines, mut coordinators) = (Lines::default(), Vec::new());
        if options.etcd {
            let (replicas, launches) = Replicas::start(&launch, options, None).await?;
            lines.replicas = Some(replicas);
            for (launch, name) in launches.into_iter().zip(["c1", "c2", "c3"]) {
                coordinators.push(Node::new(name, place(name)?.0, None, launch, directory)?);
            }
        } else {
            lines = Lines::start(directory, kept.len(), options.namespaces, launch.address()).await?;
            let launch = lines.place(Who::Coordinator, launch);
            coordinators.push(Node::new("coordinator", clock, disk, launch, directory)?);
        }
        let urls = lines.replicas.as_ref().map(Replicas::urls);
        let mut nodes = Self {
            client: Client::new(&urls.unwrap_or(coordinators[0].launch.url()))?,
            coordinators,
            participants: Vec::new(),
            service: Node::service(directory, &library, &lines)?,
            lines,
        };
        for (ledger, kept) in kept.iter().copied().enumerate() {
            let name = ledger_name(ledger);
            let (clock, disk, data) = place(&name)?;
            let launch = Launch::ledger(&name, &data, &nodes.lines.url(Line::Participant(ledger)))?;
            let mut launch = nodes.lines.place(Who::Participant(ledger), launch);
            let mut database = None;
            match kept {
                Kept::Sled => launch = launch.checkpoint_after(CHECKPOINT_RECORDS),
                Kept::Postgres => {
                    let server = Postgres::new(SETTINGS)?;
                    launch = launch.in_database(&server.database(DATABASE).await?);
                    database = Some(Arc::new(std::sync::Mutex::new(server)));
                }
                Kept::Python => launch = launch.program(python::ledger().await?),
            }
            for account in 0..ACCOUNTS {
                launch = launch.open(&format!("{}={OPENING}:{CURRENCY}", account_name(account)));
            }
            let launch = launch.open(&format!("{ESCROW}={ESCROW_OPENING}:{CURRENCY}"));
            let mut node = Node::new(&name, clock, disk, launch, directory)?;
            (node.kept, node.database) = (kept, database);
            nodes.participants.push(node);
        }
        for node in nodes.all() {
            node.state.lock().await.server.wait_ready().await?;
        }
        nodes.wait_joined().await?;
        Ok(nodes)
    }

    /// The coordinator, the participants, then the service.
    pub fn all(&self) -> impl Iterator<Item = &Node> {
        self.coordinators
            .iter()
            .chain(&self.participants)
            .chain([&self.service])
    }

    /// The node for `who`. On etcd, the coordinator is the first of the three.
    pub fn node(&self, who: Who) -> &Node {
        match who {
            Who::Coordinator => &self.coordinators[0],
            Who::Participant(number) => &self.participants[number],
            Who::Service => &self.service,
        }
    }

    /// Restarts the servers that have ended, and waits until every participant has joined.
    pub async fn revive_all(&self) -> Result<()> {
        for node in self.all() {
            node.revive(&mut *node.state.lock().await).await?;
        }
        self.wait_joined().await
    }

    /// Waits until the coordinator has a session with every participant.
    pub async fn wait_joined(&self) -> Result<()> {
        wait_until("every participant to join", JOIN_TIMEOUT, async || {
            let page = self.client.participants(0, "", ASK_TIMEOUT).await?;
            let joined = page.participants.iter().filter(|one| one.joined).count();
            ensure!(joined == self.participants.len(), "{joined} have joined");
            Ok(())
        })
        .await
    }

    /// Kills all servers, then restarts them.
    pub async fn kill_and_start_all(&self) -> Result<()> {
        for node in self.all() {
            let mut state = node.state.lock().await;
            state.server.kill()?;
            if let Some(database) = &node.database {
                kill_database(database, Duration::ZERO).await?;
            }
            node.record_end(&mut state, true)?;
            state.server.respawn()?;
        }
        for node in self.all() {
            let mut state = node.state.lock().await;
            if let Err(error) = state.server.wait_ready().await {
                state
                    .wrong
                    .push(format!("{} did not start: {error:#}", node.name));
            }
        }
        self.wait_joined().await
    }

    /// Stops all servers with SIGTERM, participants first. An exit code other than 0 is recorded.
    pub async fn stop_all(&self) -> Result<()> {
        for node in self
            .participants
            .iter()
            .chain([&self.service])
            .chain(&self.coordinators)
        {
            let mut state = node.state.lock().await;
            if let Err(error) = state.server.stop_cleanly().await {
                state.wrong.push(format!("{} did not stop: {error:#}", node.name));
            }
            node.record_end(&mut state, true).context("at the stop")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_excuses_an_end_and_no_panic() {
        let quiet = ["the journal cannot continue".to_owned()];
        let panics = ["thread 'main' panicked at store.rs:1:1:".to_owned()];
        for (was_ended_by_us, starved) in [(false, false), (false, true), (true, false), (true, true)] {
            let by_itself = wrong_end("ledger-1", &quiet, was_ended_by_us, starved);
            assert_eq!(by_itself.is_none(), was_ended_by_us || starved, "{by_itself:?}");
            let panicked = wrong_end("ledger-1", &panics, was_ended_by_us, starved);
            assert!(
                panicked.is_some_and(|wrong| wrong.contains("panicked")),
                "starved: {starved}"
            );
        }
    }
}
