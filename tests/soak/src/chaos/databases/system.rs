//! Starts the bank's databases and processes with a proxy in every connection, and kills, pauses and restarts them.

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use covenant_client::{Client, UnixMillis};
use covenant_servers::mysql::Installed;
use futures_util::future::try_join_all;
use tokio::net::TcpSocket;
use tokio::sync::{Mutex, MutexGuard};

use super::bank::Books;
use super::service::SERVICE;
use super::traps::{Line, Place, Trap};
use crate::chaos::nodes::wrong_end;
use crate::chaos::options::Options;
use crate::chaos::replicas::Replicas;
use covenant_tests::binary::this_program;
use covenant_tests::databases::{Database, describe};
use covenant_tests::faults::proxy::Proxy;
use covenant_tests::prelude::*;
use covenant_tests::server::{READY_TIMEOUT, free_port};
use covenant_tests::tls::Pki;

/// The replicas of each service.
pub(super) const REPLICAS: usize = 2;

/// How many `covenant database run` a database has. With none, its agent is inside the coordinator.
const AGENT_PROCESSES: [usize; 3] = [0, 2, 1];

/// What a node is. Databases are given by their index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    Database(usize),
    Coordinator(usize),
    Agent(usize),
    Back,
    Front,
}

enum Body {
    Database(Database),
    Process {
        command: Box<dyn Fn() -> Result<Cmd>>,
        process: RefCell<Option<Process>>,
    },
}

/// A database server or a process.
pub(super) struct Node {
    pub(super) name: String,
    pub(super) role: Role,
    /// Where a service listens.
    pub(super) listen: Option<(SocketAddr, Arc<TcpSocket>)>,
    /// Its panics, and the ends that no fault caused.
    pub(super) wrong: RefCell<Vec<String>>,
    body: Body,
    turn: Mutex<()>,
    log: PathBuf,
}

impl Node {
    /// Reserves it for one fault, unless it has another.
    pub(super) fn reserve(&self) -> Option<MutexGuard<'_, ()>> {
        self.turn.try_lock().ok()
    }

    /// Sends SIGKILL, and appends what it has said to its log.
    pub(super) async fn kill(&self) -> Result<()> {
        let process = match &self.body {
            Body::Database(database) => return database.kill().await,
            Body::Process { process, .. } => process.take(),
        };
        let Some(mut process) = process else { return Ok(()) };
        let was_running = !process.has_ended()?;
        process.kill()?;
        process.exited(WAIT_LIMIT).await?;
        let said = process.stderr();
        let mut log = File::options().create(true).append(true).open(&self.log)?;
        writeln!(log, "{}\n{} killed", said.join("\n"), jiff::Timestamp::now())?;
        (self.wrong.borrow_mut()).extend(wrong_end(&self.name, &said, was_running, false));
        Ok(())
    }

    /// Starts it, and waits until it is ready. An agent's start counts towards the time that its sweep takes.
    pub(super) async fn start(&self) -> Result<()> {
        match &self.body {
            Body::Database(database) => database.start().await?,
            Body::Process { command, process } => {
                let mut started = command()?.spawn()?;
                if !matches!(self.role, Role::Agent(_)) {
                    let ready = started.first_line(READY_TIMEOUT).await;
                    ready.with_context(|| format!("{} did not start", self.name))?;
                }
                process.replace(Some(started));
            }
        }
        Ok(())
    }

    /// Sends SIGSTOP or SIGCONT.
    pub(super) async fn set_paused(&self, is_paused: bool) -> Result<()> {
        match &self.body {
            Body::Database(database) if is_paused => database.pause().await,
            Body::Database(database) => database.go_on().await,
            Body::Process { process, .. } => {
                let signal = if is_paused { Process::pause } else { Process::go_on };
                signal(process.borrow().as_ref().context("it does not run")?)
            }
        }
    }
}

/// Everything that runs.
pub(super) struct System {
    /// In the order in which they start.
    pub(super) nodes: Vec<Node>,
    pub(super) databases: Vec<Database>,
    pub(super) coordinators: Vec<Launch>,
    /// The coordinator that was last seen as the owner.
    pub(super) owner: Cell<usize>,
    pub(super) replicas: Option<Replicas>,
    /// The proxies through which clients reach the front service.
    pub(super) fronts: Vec<SocketAddr>,
    /// For each of them, when the last request began that committed in all databases.
    pub(super) committed: [Cell<UnixMillis>; REPLICAS],
    /// Whether a quiet phase is under way.
    pub(super) is_quiet: Cell<bool>,
    pub(super) trap: Trap,
    /// The coordinators' URLs, through their proxies.
    urls: String,
    /// Whether the services use the library's own timeouts, and their clients wait for as long.
    pub(super) has_defaults: bool,
    /// Each with the node at one of its ends, if that is only one.
    proxies: Vec<(Option<usize>, Proxy)>,
    pki: Option<Pki>,
    directory: PathBuf,
}

impl System {
    /// Starts everything, and waits until every agent has joined.
    pub(super) async fn start(options: &Options, directory: &Path) -> Result<Self> {
        let mut system = Self {
            nodes: Vec::new(),
            databases: databases(options).await?,
            coordinators: Vec::new(),
            owner: Cell::new(0),
            replicas: None,
            fronts: Vec::new(),
            committed: Default::default(),
            is_quiet: Cell::new(false),
            trap: Trap::default(),
            urls: String::new(),
            has_defaults: options.takeovers.is_some(),
            proxies: Vec::new(),
            pki: options.takeovers.map(|_| Pki(directory.join("pki"))),
            directory: directory.to_owned(),
        };
        if let Some(pki) = &system.pki {
            pki.run("init")?;
            pki.issue("operator admin")?;
        }
        let count = system.databases.len();
        for (at, database) in system.databases.clone().into_iter().enumerate() {
            system.add(
                database.name.clone(),
                Role::Database(at),
                Body::Database(database),
            );
        }
        // The seed decides which database has which kind of agent.
        let inside = (options.seed % count as u64) as usize;
        system.add_coordinators(options, inside).await?;
        for (turn, processes) in AGENT_PROCESSES[..count].iter().enumerate() {
            for number in 1..=*processes {
                system.add_agent((inside + turn) % count, number).await?;
            }
        }
        let backs = system.add_service(Role::Back, &[]).await?;
        system.fronts = system.add_service(Role::Front, &backs).await?;
        for node in &system.nodes[count..] {
            node.start().await?;
        }
        let client = system.client()?;
        for database in &system.databases {
            let known = async || describe(&client, &database.name).await;
            wait_until("an agent to join", READY_TIMEOUT, known).await?;
        }
        Ok(system)
    }

    /// A client of the coordinators.
    pub(super) fn client(&self) -> Result<Client> {
        Ok(Client::with_link(self.coordinators[0].link_at(&self.urls)?))
    }

    /// An operator's command.
    pub(super) fn covenant(&self, line: &str) -> Cmd {
        let command = covenant(line).env("COVENANT_ENDPOINT", &self.urls);
        self.pki
            .iter()
            .fold(command, |command, pki| command.tls(&pki.of("operator admin")))
    }

    /// The proxies in all connections of a coordinator or an agent.
    pub(super) fn lines_of(&self, node: &Node) -> Vec<&Proxy> {
        let is_own = |at: usize| self.nodes[at].name == node.name;
        let own = self.proxies.iter().filter(|(at, _)| at.is_some_and(is_own));
        let mut lines = Vec::from_iter(own.map(|(_, proxy)| proxy));
        if let (Role::Coordinator(at), Some(replicas)) = (node.role, &self.replicas) {
            lines.extend(&replicas.proxies[at]);
        }
        lines
    }

    /// In a run with TLS, issues credentials for `ROLE NAME`. The result gives them to a command.
    fn credentials(&self, who: &str) -> Result<impl Fn(Cmd) -> Cmd + use<>> {
        let files = self.pki.as_ref().map(|pki| pki.issue(who)).transpose()?;
        Ok(move |command| files.as_deref().into_iter().fold(command, Cmd::tls))
    }

    /// The indexes of the nodes with this role.
    pub(super) fn with_role(&self, role: Role) -> Vec<usize> {
        Vec::from_iter((0..self.nodes.len()).filter(|at| self.nodes[*at].role == role))
    }

    /// Kills the nodes whose role is chosen.
    pub(super) async fn kill_all(&self, is_chosen: impl Fn(Role) -> bool) -> Result<()> {
        let chosen = self.nodes.iter().filter(|node| is_chosen(node.role));
        try_join_all(chosen.map(Node::kill)).await.map(drop)
    }

    fn add(&mut self, name: String, role: Role, body: Body) -> &mut Node {
        let at = self.nodes.len();
        self.nodes.push(Node {
            log: self.directory.join(format!("{name}.log")),
            name,
            role,
            listen: None,
            wrong: RefCell::default(),
            body,
            turn: Mutex::default(),
        });
        &mut self.nodes[at]
    }

    fn add_process(
        &mut self,
        name: String,
        role: Role,
        command: impl Fn() -> Result<Cmd> + 'static,
    ) -> &mut Node {
        let (command, process) = (Box::new(command), RefCell::default());
        self.add(name, role, Body::Process { command, process })
    }

    async fn proxy(&mut self, to: SocketAddr, place: Place) -> Result<SocketAddr> {
        let proxy = Proxy::start(to).await?;
        proxy.tap(self.trap.at(place));
        let address = proxy.address();
        self.proxies.push((place.node, proxy));
        Ok(address)
    }

    /// `NAME=URL` for a database, through a new proxy.
    async fn named_url(&mut self, at: usize, line: Line, node: Option<usize>) -> Result<String> {
        let (database, behind) = (Some(at), self.databases[at].clone());
        let proxy = self.proxy(behind.address, Place { line, database, node }).await?;
        Ok(format!("{}={}", behind.name, behind.url_at(proxy)))
    }

    async fn add_coordinators(&mut self, options: &Options, inside: usize) -> Result<()> {
        let launch = Launch::coordinator(&self.directory.join("c1"))?;
        let place = |line| Place {
            line,
            database: None,
            node: None,
        };
        if options.etcd || options.log_in_postgres {
            let (replicas, launches) = Replicas::start(&launch, options, self.pki.as_ref()).await?;
            for (at, proxy) in replicas.proxies.iter().flat_map(|own| own.iter().enumerate()) {
                let store = if options.etcd { Line::Etcd } else { Line::LogSql };
                let line = if at == 0 { Line::Coordinator } else { store };
                proxy.tap(self.trap.at(place(line)));
            }
            (self.urls, self.coordinators) = (replicas.urls(), launches);
            self.replicas = Some(replicas);
        } else {
            let proxy = self.proxy(launch.address(), place(Line::Coordinator)).await?;
            (self.urls, self.coordinators) = (format!("http://{proxy}"), vec![launch]);
        }
        for (at, launch) in self.coordinators.clone().into_iter().enumerate() {
            let url = self
                .named_url(inside, Line::AgentSql, Some(self.nodes.len()))
                .await?;
            let launch = launch.argument(format!("--database={url}"));
            self.add_process(format!("c{}", at + 1), Role::Coordinator(at), move || {
                launch.command()
            });
        }
        Ok(())
    }

    async fn add_agent(&mut self, database: usize, number: usize) -> Result<()> {
        let url = self
            .named_url(database, Line::AgentSql, Some(self.nodes.len()))
            .await?;
        let mut urls = Vec::new();
        for url in self.urls.clone().split(',') {
            let (scheme, address) = url.split_once("://").context("no scheme")?;
            let own = Proxy::start(address.parse()?).await?;
            urls.push(format!("{scheme}://{}", own.address()));
            self.proxies.push((Some(self.nodes.len()), own));
        }
        let line = format!("database run {url} --coordinator {}", urls.join(","));
        let secured = self.credentials(&format!("participant {}", self.databases[database].name))?;
        let name = format!("{}-agent-{number}", self.databases[database].name);
        self.add_process(name, Role::Agent(database), move || Ok(secured(covenant(&line))));
        Ok(())
    }

    /// Returns the proxies in front of its replicas.
    async fn add_service(&mut self, role: Role, backs: &[SocketAddr]) -> Result<Vec<SocketAddr>> {
        let (name, line) = if role == Role::Front {
            ("front", Line::Front)
        } else {
            ("back", Line::Back)
        };
        let mut proxies = Vec::new();
        for number in 1..=REPLICAS {
            let (listen, node) = (free_port()?, Some(self.nodes.len()));
            let mut words = format!("{SERVICE} --listen {} --coordinator {}", listen.0, self.urls);
            for at in 0..self.databases.len() {
                words += &format!(
                    " --database {}",
                    self.named_url(at, Line::ServiceSql, node).await?
                );
            }
            words.extend(backs.iter().map(|back| format!(" --back {back}")));
            proxies.push(
                self.proxy(
                    listen.0,
                    Place {
                        line,
                        database: None,
                        node,
                    },
                )
                .await?,
            );
            words.extend(self.has_defaults.then_some(" --defaults"));
            let names = Vec::from_iter(self.databases.iter().map(|one| &*one.name)).join(",");
            let secured = self.credentials(&format!("caller {name}-{number} --database {names}"))?;
            let command = move || Ok(secured(Cmd::new(this_program()?).words(&words)));
            self.add_process(format!("{name}-{number}"), role, command).listen = Some(listen);
        }
        Ok(proxies)
    }
}

/// Starts PostgreSQL, the server on the path, and the one of `--mysql-bindir`, and opens the accounts.
async fn databases(options: &Options) -> Result<Vec<Database>> {
    let mut installed = vec![Installed::on_path().context("run tests/install-packages")?];
    if let Some(directory) = &options.mysql_bindir {
        installed.push(Installed::in_directory(directory)?);
    }
    let others = installed.into_iter().enumerate().map(async |(at, installed)| {
        let product = if installed.is_mariadb() {
            "mariadb"
        } else {
            "mysql"
        };
        Database::mysql_from(installed, &format!("{product}{}", at + 1), &[]).await
    });
    let (first, others) = tokio::try_join!(Database::postgres("postgres0", &[]), try_join_all(others))?;
    let databases = [vec![first], others].concat();
    try_join_all(databases.iter().map(Books::open)).await?;
    Ok(databases)
}
