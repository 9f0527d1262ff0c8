//! Starts, pauses, stops and kills the server. Every call blocks until it is done.

use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::installed::{hand_over, option};
use super::{Error, Installed};

/// The longest wait for the server to take connections, and for it to stop.
pub const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause between checks whether the server has started or stopped.
const PAUSE: Duration = Duration::from_millis(20);

/// The files in the server's own directory.
const SOCKET: &str = "mysql.sock";
const LOG: &str = "mysql.log";
const INIT: &str = "init.sql";

/// MariaDB creates these accounts without a password. They would let every local user in through the port.
const INIT_SQL: &str = "DROP USER IF EXISTS 'root'@'127.0.0.1', 'root'@'::1';\n";

/// Becomes the server, and leaves a shell behind that kills their process group when stdin ends without a line.
/// The kernel sends SIGHUP to that group if the caller dies while the server is paused.
const SCRIPT: &str = r#"exec 3<&0; (trap '' HUP; read -r _ <&3 || kill -KILL 0) & exec "$@" 3<&- </dev/null"#;

/// The first byte of the server's greeting, after the packet's header of four bytes.
const PROTOCOL_VERSION: u8 = 10;

/// A server that runs for as long as this value and this process live. Every commit and prepare is forced to disk.
///
/// It listens on a Unix socket in its own directory and, with the setting `port=NUMBER`, also on 127.0.0.1. Its
/// superuser is root, who has no password and can connect only through the socket.
pub struct Server {
    installed: Installed,
    data: PathBuf,
    settings: Vec<String>,
    child: Option<Child>,
    directory: TempDir,
}

impl Server {
    /// Creates `data` with [`Installed::initialize`], and starts the server with these `NAME=VALUE` settings.
    ///
    /// # Errors
    /// If the directory cannot be created or the server does not start.
    pub fn make(installed: &Installed, data: &Path, settings: &[&str]) -> Result<Self, Error> {
        installed.initialize(data)?;
        Self::open(installed, data, settings)
    }

    /// Starts the server on an existing data directory.
    ///
    /// # Errors
    /// If the server does not start.
    pub fn open(installed: &Installed, data: &Path, settings: &[&str]) -> Result<Self, Error> {
        // A socket's path may have at most 107 bytes, so it cannot go under `data`.
        let directory = tempfile::Builder::new()
            .prefix("covenant-my-")
            .permissions(PermissionsExt::from_mode(0o700))
            .tempdir()?;
        std::fs::write(directory.path().join(INIT), INIT_SQL)?;
        hand_over(directory.path())?;
        let mut server = Self {
            installed: installed.clone(),
            data: std::path::absolute(data)?,
            settings: Vec::new(),
            child: None,
            directory,
        };
        server.start_with(settings)?;
        Ok(server)
    }

    /// The programs that it runs.
    #[must_use]
    pub fn installed(&self) -> &Installed {
        &self.installed
    }

    /// The data directory.
    #[must_use]
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// Its process id, unless it was stopped.
    #[must_use]
    pub fn id(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Its Unix socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.directory.path().join(SOCKET)
    }

    /// The URL for connecting to `database` as the superuser.
    #[must_use]
    pub fn url(&self, database: &str) -> String {
        self.url_as("root", database)
    }

    /// The URL for connecting to `database` through the socket. `login` is `USER` or `USER:PASSWORD`.
    #[must_use]
    pub fn url_as(&self, login: &str, database: &str) -> String {
        format!(
            "mysql://{login}@localhost/{database}?socket={}",
            self.socket().display()
        )
    }

    /// What the server has logged in all its starts.
    #[must_use]
    pub fn log(&self) -> String {
        let log = std::fs::read(self.directory.path().join(LOG)).unwrap_or_default();
        String::from_utf8_lossy(&log).into_owned()
    }

    /// Sends SIGKILL, and waits until the server is gone.
    ///
    /// # Errors
    /// If it does not run.
    pub fn kill(&mut self) -> Result<(), Error> {
        self.signal(Signal::KILL)?;
        self.end();
        Ok(())
    }

    /// Shuts the server down, and kills it if that takes longer than [`START_TIMEOUT`].
    pub fn stop(&mut self) {
        if self.signal(Signal::TERM).and_then(|()| self.go_on()).is_ok() {
            let until = Instant::now() + START_TIMEOUT;
            while Instant::now() < until && self.is_running() {
                sleep(PAUSE);
            }
        }
        self.end();
    }

    /// Sends SIGSTOP.
    ///
    /// # Errors
    /// If it does not run.
    pub fn pause(&mut self) -> Result<(), Error> {
        self.signal(Signal::STOP)
    }

    /// Sends SIGCONT.
    ///
    /// # Errors
    /// If it does not run.
    pub fn go_on(&mut self) -> Result<(), Error> {
        self.signal(Signal::CONT)
    }

    /// Starts it again on its data, socket and port.
    ///
    /// # Errors
    /// If the server is still running, or does not start.
    pub fn start(&mut self) -> Result<(), Error> {
        if self.is_running() {
            return Err(Error::Server("it is still running".to_owned()));
        }
        self.end();
        self.child = Some(self.spawn()?);
        let until = Instant::now() + START_TIMEOUT;
        while !self.greets() {
            if Instant::now() >= until || !self.is_running() {
                self.end();
                return Err(Error::Server(format!(
                    "it did not start; its log:\n{}",
                    self.log()
                )));
            }
            sleep(PAUSE);
        }
        Ok(())
    }

    /// Starts it again on its data, from now on with these settings.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub fn start_with(&mut self, settings: &[&str]) -> Result<(), Error> {
        self.settings = settings.iter().map(ToString::to_string).collect();
        self.start()
    }

    /// Lets the server outlive this value and this process. Returns its pid (SIGTERM stops it) and the socket's
    /// directory, which is kept.
    ///
    /// # Errors
    /// If it does not run.
    pub fn leave(mut self) -> Result<(u32, PathBuf), Error> {
        let gone = || Error::Server("it does not run".to_owned());
        let child = self.child.as_mut().ok_or_else(gone)?;
        // The line ends the shell, which would otherwise kill the server.
        child.stdin.take().ok_or_else(gone)?.write_all(b"\n")?;
        let left = (child.id(), self.directory.path().to_owned());
        // Dropping `self` would kill the server and remove the socket's directory.
        std::mem::forget(self);
        Ok(left)
    }

    fn spawn(&self) -> Result<Child, Error> {
        let directory = self.directory.path();
        let log = (std::fs::File::options().create(true).append(true)).open(directory.join(LOG))?;
        let has_port = self.settings.iter().any(|one| one.starts_with("port="));
        let mut command = Command::new("sh");
        command
            .args(["-c", SCRIPT, "sh"])
            .arg(&self.installed.server)
            .args(self.installed.options(&self.data))
            .arg(option("socket", &self.socket()))
            .arg(option("init-file", &directory.join(INIT)))
            // A server deletes the temporary tables that it finds at its start, also those of other servers.
            .arg(option("tmpdir", directory))
            .args(["--bind-address=127.0.0.1", "--skip-name-resolve"])
            .args((!has_port).then_some("--skip-networking"))
            .args(["--innodb-flush-log-at-trx-commit=1", "--sync-binlog=1"])
            .args([
                "--character-set-server=utf8mb4",
                "--collation-server=utf8mb4_general_ci",
            ])
            .args(self.settings.iter().map(|setting| format!("--{setting}")))
            .current_dir(&self.data)
            // Its own process group, which the shell kills and which Ctrl-C does not reach.
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log);
        Ok(command.spawn()?)
    }

    /// The server listens before it has recovered, but greets only afterwards.
    fn greets(&self) -> bool {
        let mut greeting = [0; 5];
        let read = UnixStream::connect(self.socket()).and_then(|mut stream| {
            stream.set_read_timeout(Some(Duration::from_secs(1)))?;
            stream.read_exact(&mut greeting)
        });
        read.is_ok() && greeting[4] == PROTOCOL_VERSION
    }

    fn is_running(&mut self) -> bool {
        (self.child.as_mut()).is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    fn signal(&mut self, signal: Signal) -> Result<(), Error> {
        let is_running = self.is_running();
        match &self.child {
            Some(child) if is_running => {
                Ok(kill_process(Pid::from_child(child), signal).map_err(std::io::Error::from)?)
            }
            _ => Err(Error::Server(format!(
                "it does not run; its log:\n{}",
                self.log()
            ))),
        }
    }

    fn end(&mut self) {
        if let Some(mut child) = self.child.take() {
            // Both fail only if the server is gone already. The wait closes stdin, which ends the shell.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.end();
    }
}
