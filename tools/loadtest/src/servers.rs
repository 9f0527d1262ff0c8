//! Starts the servers of a bench, or takes running ones, and reads their counters and balances.

use std::collections::HashSet;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use covenant_client::{Client, Link};
use covenant_kit::child::{self, Child, START_TIMEOUT, poll};
use covenant_kit::exit::Failure;
use covenant_kit::parse::NamedUrl;
use covenant_kit::{READ_TIMEOUT, ledger_client, temp_dir};
use covenant_monitor::ProcessFigures;
use covenant_net::{Credentials, Files, Role};
use covenant_pki::{Authority, Request};
use covenant_proto::ledger::v1::Account;
use covenant_proto::v1::LogFigures;
use futures_util::stream::{StreamExt, TryStreamExt, iter};
use serde::Serialize;
use tempfile::TempDir;

use crate::options::Options;
use crate::workload::{CURRENCY, account};

/// The longest wait for a ledger's branches to end after the load.
const QUIET_TIMEOUT: Duration = Duration::from_secs(30);

/// The opening balance of each account, in minor units.
const OPENING: i64 = 1_000_000_000_000;

const OPENINGS_AT_A_TIME: usize = 64;

type Variable = (&'static str, OsString);

pub(crate) struct Servers {
    /// The coordinator, then the ledgers.
    pub(crate) all: Vec<NamedUrl>,
    /// Their processes, if they were started here. They are dropped before the directory.
    pub(crate) children: Vec<Child>,
    /// The bench's own credentials, if it started the servers with TLS.
    operator: Option<Credentials>,
    /// The environment variables that give the callers their credentials.
    for_callers: Vec<Variable>,
    directory: TempDir,
}

/// The counters of all servers, in the order of [`Servers::all`].
pub(crate) struct Snapshot {
    pub(crate) logs: Vec<LogFigures>,
    /// For each server, the first one that writes to the same log; usually the server itself.
    pub(crate) counted_at: Vec<usize>,
    pub(crate) processes: Vec<Option<ProcessFigures>>,
    /// Messages between the coordinator and the ledgers, in both directions.
    pub(crate) messages: u64,
}

/// The sums of one ledger's accounts, in minor units.
#[derive(Clone, Copy)]
pub(crate) struct Money {
    pub(crate) customers: i128,
    /// Including the ledger's own accounts.
    pub(crate) all: i128,
}

impl Servers {
    pub(crate) fn empty() -> Result<Self, Failure> {
        Ok(Self {
            all: Vec::new(),
            children: Vec::new(),
            operator: None,
            for_callers: Vec::new(),
            directory: temp_dir::make("covenant-bench-")?,
        })
    }

    /// The servers that the options name, or else new ones.
    pub(crate) async fn of(options: &Options) -> Result<Self, Failure> {
        let mut servers = Self::empty()?;
        if let Some(url) = options.endpoint.clone() {
            let name = "coordinator".to_owned();
            servers.all = [&[NamedUrl { name, url }], &options.ledger[..]].concat();
            servers.for_callers = variables(Credentials::process_files());
            let token = std::env::var_os("COVENANT_TOKEN");
            servers
                .for_callers
                .extend(token.map(|token| ("COVENANT_TOKEN", token)));
            return Ok(servers);
        }
        servers.start_all(options, &["serve"]).await
    }

    /// Starts servers that accept only mutual TLS, with a new authority.
    pub(crate) async fn with_tls(options: &Options) -> Result<Self, Failure> {
        let mut servers = Self::empty()?;
        servers.operator = Some(Credentials::load(&servers.issue(Role::Operator, "bench")?)?);
        servers.for_callers = variables(&servers.issue(Role::Caller, "bench")?);
        servers.start_all(options, &["serve"]).await
    }

    /// Starts servers whose coordinator has this log on etcd and two standbys.
    pub(crate) async fn on_etcd(options: &Options, log: &str) -> Result<Self, Failure> {
        let serve = ["serve", "--init", "--log", log];
        let mut servers = Self::empty()?.start_all(options, &serve).await?;
        for name in ["standby-1", "standby-2"] {
            servers.start(Role::Coordinator, name, &serve).await?;
            // The standby keeps running, but its counters are not read.
            servers.all.pop();
        }
        Ok(servers)
    }

    /// Starts only a coordinator, with the agents of these databases, given by name and URL, and with `more` flags.
    pub(crate) async fn with_databases(
        databases: [(&str, String); 2],
        more: &[&str],
    ) -> Result<Self, Failure> {
        let mut servers = Self::empty()?;
        let flags = (databases.each_ref()).map(|(name, url)| format!("--database={name}={url}"));
        let serve = [&["serve", "--init", &flags[0], &flags[1]], more].concat();
        servers.start(Role::Coordinator, "coordinator", &serve).await?;
        let coordinator = &servers.children[0];
        let is_missing = |name: &&str| coordinator.ready["databases"][name] != "joined";
        if let Some(name) = databases.iter().map(|(name, _)| *name).find(is_missing) {
            let why = format!("the agent of {name} did not join\n{}", coordinator.log_tail());
            return Err(Failure::internal("START", why));
        }
        Ok(servers)
    }

    fn issue(&self, role: Role, name: &str) -> Result<Files, Failure> {
        let issued = Authority::init(self.path("pki")).and_then(|pki| pki.issue(&Request::new(role, name)));
        let issued = issued.map_err(|error| Failure::internal("PKI", error.to_string()))?;
        Ok(Files::in_dir(issued.dir))
    }

    fn link(&self, role: Role, url: &str) -> Result<Link, covenant_client::Error> {
        match &self.operator {
            Some(credentials) => Link::with_credentials(url, credentials),
            None => Link::new(url),
        }
        .map(|link| link.expecting(role))
    }

    async fn start_all(mut self, options: &Options, serve: &[&str]) -> Result<Self, Failure> {
        let url = self.start(Role::Coordinator, "coordinator", serve).await?;
        for name in (0..options.branches).map(|number| format!("ledger-{number}")) {
            let arguments = ["ledger", "--name", &name, "--coordinator", &url];
            self.start(Role::Participant, &name, &arguments).await?;
        }
        let client = Client::with_link(self.link(Role::Coordinator, &url)?);
        let have_joined = async || {
            let page = client.participants(0, "", READ_TIMEOUT).await?;
            let joined = page.participants.iter().filter(|one| one.joined).count();
            Ok((joined == usize::from(options.branches)).then_some(()))
        };
        let late = Failure::internal("START", format!("a ledger did not join within {START_TIMEOUT:?}"));
        poll(START_TIMEOUT, have_joined).await?.ok_or(late)?;
        Ok(self)
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn spawn(&self, name: &str, arguments: &[&str], variables: Vec<Variable>) -> Result<Child, Failure> {
        let log = self.path(name) + ".log";
        let mut command = child::covenant(arguments)?;
        Child::spawn(command.envs(variables).arg("--stop-with-stdin"), log.as_ref())
    }

    pub(crate) fn spawn_job(&self, name: &str, job: &impl Serialize) -> Result<Child, Failure> {
        let job = serde_json::json!(job).to_string();
        let args = ["bench-child", "--run", name, &job];
        self.spawn(name, &args, self.for_callers.clone())
    }

    async fn start(&mut self, role: Role, name: &str, arguments: &[&str]) -> Result<String, Failure> {
        let more = ["--data-dir", &self.path(name), "--listen", "127.0.0.1:0"];
        let files = match self.operator {
            Some(_) => self.issue(role, name)?,
            None => Files::default(),
        };
        let child = self.spawn(name, &[arguments, &more].concat(), variables(&files))?;
        self.add(name, child).await
    }

    /// Waits until a server is ready, and returns its address.
    pub(crate) async fn add(&mut self, name: &str, mut child: Child) -> Result<String, Failure> {
        let (name, mut url) = (name.to_owned(), child.url(START_TIMEOUT).await?);
        if self.operator.is_some() {
            url = url.replace("http://", "https://");
        }
        self.children.push(child);
        self.all.push(NamedUrl {
            name,
            url: url.clone(),
        });
        Ok(url)
    }

    pub(crate) fn ledgers(&self) -> &[NamedUrl] {
        &self.all[1..]
    }

    /// Opens the accounts that are missing. Listing is much faster than opening again, which waits for an fsync each time.
    pub(crate) async fn open_accounts(&self, accounts: u32) -> Result<(), Failure> {
        for ledger in self.ledgers() {
            let link = self.link(Role::Participant, &ledger.url)?;
            let listed = ledger_client::accounts(&link, false).await?.items.into_iter();
            // The opening of an account that exists in another currency is refused, with a clear message.
            let usable = listed.filter(|one| one.currency == CURRENCY);
            let existing: HashSet<String> = usable.map(|one| one.account).collect();
            let missing = (0..accounts as usize)
                .map(account)
                .filter(|name| !existing.contains(name));
            let open = |name| ledger_client::open_account(&link, name, CURRENCY, OPENING);
            iter(missing)
                .map(Ok)
                .try_for_each_concurrent(OPENINGS_AT_A_TIME, open)
                .await?;
        }
        Ok(())
    }

    pub(crate) async fn snapshot(&self) -> Result<Snapshot, Failure> {
        let figures = Client::with_link(self.link(Role::Coordinator, &self.all[0].url)?)
            .figures(READ_TIMEOUT)
            .await?;
        let mut logs = vec![figures.log.unwrap_or_default()];
        let mut names = vec![String::new()];
        for ledger in self.ledgers() {
            let figures = ledger_client::figures(&self.link(Role::Participant, &ledger.url)?).await?;
            logs.push(figures.log.unwrap_or_default());
            names.push(figures.shared_log);
        }
        let first_with_log = |at: usize| {
            let is_same = |name: &String| !name.is_empty() && *name == names[at];
            names.iter().position(is_same).unwrap_or(at)
        };
        let process = |at: usize| ProcessFigures::of(self.children.get(at)?.id());
        Ok(Snapshot {
            processes: (0..logs.len()).map(process).collect(),
            counted_at: (0..logs.len()).map(first_with_log).collect(),
            logs,
            messages: figures.messages_sent + figures.messages_received,
        })
    }

    /// Each ledger's balances, read once it has no holds left.
    pub(crate) async fn money(&self) -> Result<Vec<Money>, Failure> {
        let mut sums = Vec::new();
        for NamedUrl { name, url } in self.ledgers() {
            let link = self.link(Role::Participant, url)?;
            let quiet = async || {
                let accounts = ledger_client::accounts(&link, true).await?.items;
                let is_free = |one: &Account| one.pending_debit == 0 && one.pending_credit == 0;
                Ok(accounts.iter().all(is_free).then_some(accounts))
            };
            let why = format!("{name} still holds money after {QUIET_TIMEOUT:?}");
            let accounts = poll(QUIET_TIMEOUT, quiet).await?;
            let accounts = accounts.ok_or_else(|| Failure::internal("NOT_QUIET", why))?;
            let all = accounts.iter().filter(|one| one.currency == CURRENCY);
            let customers = all.clone().filter(|one| !one.account.starts_with('@'));
            sums.push(Money {
                customers: customers.map(|one| i128::from(one.posted)).sum(),
                all: all.map(|one| i128::from(one.posted)).sum(),
            });
        }
        Ok(sums)
    }
}

/// The environment variables that pass these files to a child, which does not inherit the user's TLS settings.
fn variables(files: &Files) -> Vec<Variable> {
    let all = [
        ("COVENANT_TLS_DIR", &files.dir),
        ("COVENANT_TLS_CA", &files.ca),
        ("COVENANT_TLS_CERT", &files.cert),
        ("COVENANT_TLS_KEY", &files.key),
        ("COVENANT_ACCESS_FILE", &files.access),
        ("COVENANT_TOKEN_FILE", &files.token),
    ];
    let given = |(name, path): (_, &Option<PathBuf>)| Some((name, path.clone()?.into()));
    all.into_iter().filter_map(given).collect()
}
