//! Starts, kills and restarts a coordinator or ledger process, on the same data directory and port.
//!
//! The harness keeps the port bound, without listening, for as long as the server's [`Launch`] lives. So no other
//! socket gets it while the server is down, not even as a source port.
//!
//! A server is killed when the thread that started it ends, so that none outlives a test that is killed.

use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use covenant_client::Link;
use serde_json::Value;
use tokio::net::TcpSocket;

use crate::binary::binary;
use crate::{Cmd, Process, Ran, covenant};

/// How long a server may take to be ready. It exceeds the log's open timeout, so that the server reports its own error
/// first. A ledger that finds no coordinator says so after 3 s.
pub const READY_TIMEOUT: Duration = Duration::from_secs(70);

/// How long a server that was asked to stop may take: its drain of 10 s, its margin, and the debug build's slowness.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a server may take to reach a crash point.
pub const CRASH_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone)]
enum Role {
    Coordinator,
    Ledger {
        name: String,
        coordinator: String,
        /// The database that it is kept in, instead of a directory.
        database: Option<String>,
    },
}

/// How a server is started.
#[derive(Clone)]
pub struct Launch {
    role: Role,
    data_dir: PathBuf,
    listen: SocketAddr,
    /// Holds the port.
    _port: Arc<TcpSocket>,
    /// The metrics address, and the socket that reserves its port.
    metrics: Option<(SocketAddr, Arc<TcpSocket>)>,
    arguments: Vec<OsString>,
    crash_at: Vec<String>,
    variables: Vec<(String, String)>,
    under: Vec<OsString>,
    inside: Vec<OsString>,
    /// The command that replaces `covenant ledger`; empty for none.
    program: Vec<OsString>,
    /// With TLS, the credentials with which the test calls it.
    pub(crate) called_with: Option<PathBuf>,
}

impl Launch {
    /// A coordinator.
    pub fn coordinator(data_dir: &Path) -> Result<Self> {
        Self::new(Role::Coordinator, data_dir)
    }

    /// A ledger of this name that joins the coordinator at this address.
    pub fn ledger(name: &str, data_dir: &Path, coordinator: &str) -> Result<Self> {
        Self::new(
            Role::Ledger {
                name: name.to_owned(),
                coordinator: coordinator.to_owned(),
                database: None,
            },
            data_dir,
        )
    }

    fn new(role: Role, data_dir: &Path) -> Result<Self> {
        let (listen, port) = free_port()?;
        Ok(Self {
            role,
            data_dir: data_dir.to_path_buf(),
            listen,
            _port: port,
            metrics: None,
            arguments: Vec::new(),
            crash_at: Vec::new(),
            variables: Vec::new(),
            under: Vec::new(),
            inside: Vec::new(),
            program: Vec::new(),
            called_with: None,
        })
    }

    /// A coordinator like this one, with its own name, ports and directory, and without crash points.
    pub fn sibling(&self, name: &str) -> Result<Self> {
        let mut other = self.plain().variable("COVENANT_NAME", name);
        (other.listen, other._port) = free_port()?;
        other.data_dir.set_file_name(name);
        other.metrics = other.metrics.map(|_| free_port()).transpose()?;
        Ok(other)
    }

    /// The same ledger, joining the coordinators at these URLs.
    #[must_use]
    pub fn joining(mut self, urls: &str) -> Self {
        if let Role::Ledger { coordinator, .. } = &mut self.role {
            urls.clone_into(coordinator);
        }
        self
    }

    /// The same ledger in this PostgreSQL database, instead of its directory.
    #[must_use]
    pub fn in_database(mut self, url: &str) -> Self {
        if let Role::Ledger { database, .. } = &mut self.role {
            *database = Some(url.to_owned());
        }
        self
    }

    /// The database that it is kept in, if it is in one.
    pub fn database(&self) -> Option<&str> {
        match &self.role {
            Role::Ledger { database, .. } => database.as_deref(),
            Role::Coordinator => None,
        }
    }

    /// Runs this command, with the same flags, instead of `covenant ledger`. Restarts do too.
    #[must_use]
    pub fn program(mut self, words: Vec<OsString>) -> Self {
        self.program = words;
        self
    }

    /// Serves TLS with the credentials in `own`, and joins over TLS. The test calls it with those in `called_with`.
    #[must_use]
    pub fn tls(mut self, own: &Path, called_with: &Path) -> Self {
        if let Role::Ledger { coordinator, .. } = &mut self.role {
            *coordinator = coordinator.replace("http://", "https://");
        }
        self.called_with = Some(called_with.to_owned());
        self.variable("COVENANT_TLS_DIR", own.display())
    }

    /// A link to it.
    pub fn link(&self) -> Result<Link> {
        self.link_at(&self.url())
    }

    /// A link to these addresses, with the credentials for this server.
    pub fn link_at(&self, urls: &str) -> Result<Link> {
        match &self.called_with {
            Some(directory) => crate::tls::link(urls, directory),
            None => Ok(Link::new(urls)?),
        }
    }

    /// Opens an account at the start, e.g. `alice=500000:THB`.
    #[must_use]
    pub fn open(self, account: &str) -> Self {
        self.argument("--open").argument(account)
    }

    /// Makes the server die at this crash point: `NAME[:TRANSACTION_ID]`. Restarts do not inherit it.
    #[must_use]
    pub fn crash_at(mut self, point: impl Into<String>) -> Self {
        self.crash_at.push(point.into());
        self
    }

    /// Writes a checkpoint after every `records` records.
    pub fn checkpoint_after(self, records: u64) -> Self {
        match self.role {
            Role::Coordinator => self.variable("COVENANT_LOG__CHECKPOINT_RECORDS", records),
            Role::Ledger { .. } => self.argument(format!("--checkpoint-records={records}")),
        }
    }

    /// One more argument.
    #[must_use]
    pub fn argument(mut self, argument: impl Into<OsString>) -> Self {
        self.arguments.push(argument.into());
        self
    }

    /// One more environment variable.
    #[must_use]
    pub fn variable(mut self, name: &str, value: impl ToString) -> Self {
        self.variables.push((name.to_owned(), value.to_string()));
        self
    }

    /// Serves metrics on a reserved address, which stays the same after a restart.
    pub fn watched(mut self) -> Result<Self> {
        self.metrics = Some(free_port()?);
        Ok(self)
    }

    /// The metrics address. Fails unless `watched` was called.
    pub fn metrics(&self) -> Result<String> {
        let metrics = self.metrics.as_ref().context("nobody watches it")?;
        Ok(metrics.0.to_string())
    }

    /// Runs the server under this wrapper command, which gets the server's command line as its last arguments.
    #[must_use]
    pub fn under(mut self, wrapper: &[&str]) -> Self {
        self.under = wrapper.iter().map(OsString::from).collect();
        self
    }

    /// Runs the server on a simulated host: it listens on `listen` and is started, and restarted, with the prefix
    /// `inside`.
    #[must_use]
    pub fn elsewhere(mut self, listen: SocketAddr, inside: Vec<OsString>) -> Self {
        self.listen = listen;
        self.inside = inside;
        self.argument("--insecure")
    }

    /// Its data directory.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Its URL.
    pub fn url(&self) -> String {
        let scheme = if self.called_with.is_some() {
            "https"
        } else {
            "http"
        };
        format!("{scheme}://{}", self.listen)
    }

    /// Its socket address.
    pub fn address(&self) -> SocketAddr {
        self.listen
    }

    /// A copy without crash points and without a wrapper.
    pub fn plain(&self) -> Self {
        Self {
            crash_at: Vec::new(),
            under: Vec::new(),
            ..self.clone()
        }
    }

    /// A copy without the arguments that begin with this text.
    pub fn without(&self, start: &str) -> Self {
        let mut copy = self.clone();
        copy.arguments
            .retain(|one| !one.to_string_lossy().starts_with(start));
        copy
    }

    /// Its command line, for a start that is expected to fail.
    pub fn command(&self) -> Result<Cmd> {
        let mut words = [self.inside.clone(), self.under.clone()].concat();
        if self.program.is_empty() {
            words.push(binary()?.into());
            words.push(match &self.role {
                Role::Coordinator => "serve".into(),
                Role::Ledger { .. } => "ledger".into(),
            });
        }
        words.extend(self.program.iter().cloned());
        if let Role::Ledger {
            name, coordinator, ..
        } = &self.role
        {
            words.extend(["--name", name, "--coordinator", coordinator].map(OsString::from));
        }
        words.extend(match self.database() {
            Some(url) => ["--postgres".into(), url.into()],
            None => ["--data-dir".into(), self.data_dir.clone().into_os_string()],
        });
        words.extend(["--listen".into(), self.listen.to_string().into()]);
        if let Some((address, _)) = &self.metrics {
            words.extend(["--metrics-listen".into(), address.to_string().into()]);
        }
        words.extend(self.arguments.iter().cloned());
        for point in &self.crash_at {
            words.extend(["--crash-at".into(), point.into()]);
        }
        let command = Cmd::new(&words[0]).args(&words[1..]);
        Ok((self.variables.iter()).fold(command, |command, (name, value)| command.env(name, value)))
    }

    /// Starts it and does not wait.
    pub fn spawn(&self) -> Result<Server> {
        let process = self.command()?.spawn()?;
        Ok(Server {
            launch: self.clone(),
            process,
            ready: Value::Null,
        })
    }

    /// Starts it and waits until it is ready.
    pub async fn start(&self) -> Result<Server> {
        let mut server = self.spawn()?;
        server.wait_ready().await?;
        Ok(server)
    }
}

/// Reserves a free loopback port. It stays reserved while the returned socket, which does not listen, is alive.
pub fn free_port() -> Result<(SocketAddr, Arc<TcpSocket>)> {
    let port = TcpSocket::new_v4()?;
    port.set_reuseaddr(true)?;
    port.bind((Ipv4Addr::LOCALHOST, 0).into())
        .context("no free port")?;
    Ok((port.local_addr()?, Arc::new(port)))
}

/// A server that was started.
pub struct Server {
    launch: Launch,
    process: Process,
    ready: Value,
}

impl Server {
    /// Waits until it is ready.
    pub async fn wait_ready(&mut self) -> Result<()> {
        let line = self.process.first_line(READY_TIMEOUT).await?;
        let ready: Value =
            serde_json::from_str(&line).with_context(|| format!("its first line is {line}"))?;
        ensure!(ready["ready"] == true, "its first line is {line}");
        ensure!(
            ready["listen"] == self.launch.listen.to_string(),
            "it does not listen where it should: {line}"
        );
        self.ready = ready;
        Ok(())
    }

    /// The JSON line that announced readiness; null before that.
    pub fn ready(&self) -> &Value {
        &self.ready
    }

    /// How it was started.
    pub fn launch(&self) -> &Launch {
        &self.launch
    }

    /// Its URL.
    pub fn url(&self) -> String {
        self.launch.url()
    }

    /// Its data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.launch.data_dir.clone()
    }

    /// The command under test with this server's address: `--endpoint`, or `--participant-endpoint` for a ledger.
    pub fn covenant(&self, line: &str) -> Cmd {
        self.covenant_at(&self.url(), line)
    }

    pub(crate) fn covenant_at(&self, urls: &str, line: &str) -> Cmd {
        let flag = match self.launch.role {
            Role::Coordinator => "--endpoint",
            Role::Ledger { .. } => "--participant-endpoint",
        };
        let command = covenant(line).arg(flag).arg(urls);
        match &self.launch.called_with {
            Some(directory) => command.tls(directory),
            None => command,
        }
    }

    /// Runs [`Server::covenant`], which must exit with this code.
    pub async fn exits(&self, code: i32, line: &str) -> Result<Ran> {
        self.covenant(line).exits(code).await
    }

    /// Like `exits`, but adds `-o json` and parses the output.
    pub async fn json(&self, code: i32, line: &str) -> Result<Value> {
        self.covenant(line).json(code).await
    }

    /// Waits until its stderr contains each of these texts.
    pub async fn says(&self, texts: &[&str]) -> Result<()> {
        self.process.says(texts).await
    }

    /// Deletes the stopped coordinator's directory, and starts it with a new log.
    pub async fn restart_with_new_log(&mut self) -> Result<()> {
        std::fs::remove_dir_all(self.data_dir())?;
        self.respawn_as(&self.launch.plain().without("--init").argument("--init"))?;
        self.wait_ready().await
    }

    /// Sends SIGKILL, starts it again and waits until it is ready.
    pub async fn kill_and_restart(&mut self) -> Result<()> {
        self.kill()?;
        self.restart().await
    }

    /// Its process.
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    /// SIGKILL.
    pub fn kill(&mut self) -> Result<()> {
        self.process.kill()
    }

    /// SIGTERM, and waits for the end.
    pub async fn stop(&mut self) -> Result<ExitStatus> {
        self.process.terminate()?;
        self.process.exited(STOP_TIMEOUT).await
    }

    /// Sends SIGTERM. The server must exit with 0 and have printed exactly one line on stdout.
    pub async fn stop_cleanly(&mut self) -> Result<()> {
        self.process.terminate()?;
        let ran = self.process.finished(STOP_TIMEOUT).await?.exits(0)?;
        ensure!(ran.stdout.lines().count() == 1, "more than one line: {ran}");
        Ok(())
    }

    /// Waits until it dies at a crash point.
    pub async fn died_at(&mut self, point: &str) -> Result<()> {
        self.process.died_at(point, CRASH_TIMEOUT).await
    }

    /// Starts it again on its directory and port, without crash points, and does not wait.
    pub fn respawn(&mut self) -> Result<()> {
        self.respawn_as(&self.launch.plain())
    }

    /// Starts it again from `launch`, and does not wait.
    pub fn respawn_as(&mut self, launch: &Launch) -> Result<()> {
        ensure!(self.process.has_ended()?, "it still runs");
        *self = launch.spawn()?;
        Ok(())
    }

    /// Starts it again on its directory and port, without crash points, and waits until it is ready.
    pub async fn restart(&mut self) -> Result<()> {
        self.respawn()?;
        self.wait_ready().await
    }
}
