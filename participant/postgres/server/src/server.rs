//! The server: made, started, stopped, killed, started again. Every call blocks until it is done.

use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::{Error, Installed};

/// The longest wait for the server to take connections, and for it to stop.
pub const START_TIMEOUT: Duration = Duration::from_secs(30);

/// How often is tried whether it takes connections.
const START_PAUSE: Duration = Duration::from_millis(50);

/// How often is looked whether it is gone.
const STOP_PAUSE: Duration = Duration::from_millis(2);

/// The server's log, beside its socket.
const LOG: &str = "postgres.log";

/// Runs the server until stdin ends, then stops it at once.
const SCRIPT: &str = r#""$@" & server=$!; cat >/dev/null; kill -INT "$server"; wait "$server""#;

/// A server that runs for as long as this value and this process live.
///
/// It listens on a socket in a directory of its own and on no port, trusts who connects, and its superuser is postgres.
pub struct Server {
    installed: Installed,
    data: PathBuf,
    settings: Vec<String>,
    child: Child,
    sockets: TempDir,
}

impl Server {
    /// Makes a database in a directory that is not there yet, and starts its server with these settings, as `NAME=VALUE`.
    /// The directory must be on a disk, and its parents must let the user postgres through.
    ///
    /// # Errors
    /// What initdb or the server say.
    pub fn make(installed: &Installed, data: &Path, settings: &[&str]) -> Result<Self, Error> {
        std::fs::create_dir(data)?;
        std::fs::set_permissions(data, PermissionsExt::from_mode(0o700))?;
        // A socket's path has 107 bytes at most, and that of the data may be longer.
        let sockets = tempfile::Builder::new().prefix("covenant-pg-").tempdir()?;
        if let Some((user, group)) = installed.run_as {
            chown(data, Some(user), Some(group))?;
            chown(sockets.path(), Some(user), Some(group))?;
        }
        let made = installed
            .command(installed.program("initdb"))
            .arg("--pgdata")
            .arg(data)
            .args([
                "--username=postgres",
                "--auth=trust",
                "--encoding=UTF8",
                "--locale=C",
            ])
            .current_dir(data)
            .output()?;
        if !made.status.success() {
            return Err(Error::Server(String::from_utf8_lossy(&made.stderr).into_owned()));
        }
        let settings: Vec<String> = settings.iter().map(ToString::to_string).collect();
        let mut server = Self {
            child: spawn(installed, data, sockets.path(), &settings)?,
            installed: installed.clone(),
            data: data.to_owned(),
            settings,
            sockets,
        };
        server.ready()?;
        Ok(server)
    }

    /// The address of one of its databases, as a user of it.
    #[must_use]
    pub fn url_as(&self, user: &str, database: &str) -> String {
        let sockets = self.sockets.path().display();
        let port = self.port();
        format!("postgresql:///{database}?host={sockets}&port={port}&user={user}")
    }

    /// The port is part of its socket's name.
    fn port(&self) -> &str {
        let set = self.settings.iter().find_map(|one| one.strip_prefix("port="));
        set.unwrap_or("5432")
    }

    /// The directory of its data.
    #[must_use]
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// The address of one of its databases, as its superuser.
    #[must_use]
    pub fn url(&self, database: &str) -> String {
        self.url_as("postgres", database)
    }

    /// The directory of its socket, as clients take it for a host.
    #[must_use]
    pub fn host(&self) -> &Path {
        self.sockets.path()
    }

    /// Sends SIGKILL to all its processes, the first one first, and waits until they are gone.
    ///
    /// # Errors
    /// If it does not run.
    pub fn kill(&mut self) -> Result<(), Error> {
        let first = first_process(&self.data)?;
        let mut processes = children(first)?;
        processes.insert(0, first);
        for process in &processes {
            // One that ended by itself meanwhile is as dead.
            let _ = kill_process(*process, Signal::KILL);
        }
        let until = Instant::now() + START_TIMEOUT;
        while processes.iter().any(|process| is_alive(*process)) {
            if Instant::now() >= until {
                return Err(Error::Server("it outlives SIGKILL".to_owned()));
            }
            sleep(STOP_PAUSE);
        }
        self.stop();
        Ok(())
    }

    /// Stops it, its clients with it, and waits until it is gone.
    pub fn stop(&mut self) {
        drop(self.child.stdin.take());
        let until = Instant::now() + START_TIMEOUT;
        // If it does not stop in time, the shell goes on waiting for it, and the next start says so.
        while Instant::now() < until && matches!(self.child.try_wait(), Ok(None)) {
            sleep(STOP_PAUSE);
        }
    }

    /// Starts it again on its data.
    ///
    /// # Errors
    /// What the server says.
    pub fn start(&mut self) -> Result<(), Error> {
        self.child = spawn(&self.installed, &self.data, self.sockets.path(), &self.settings)?;
        self.ready()
    }

    /// Starts it again on its data, from now on with these settings.
    ///
    /// # Errors
    /// What the server says.
    pub fn start_with(&mut self, settings: &[&str]) -> Result<(), Error> {
        self.settings = settings.iter().map(ToString::to_string).collect();
        self.start()
    }

    /// Lets it run on when this value and this process are gone; the id of its first process, which ends it on SIGINT, and the
    /// directory of its socket, which stays.
    ///
    /// # Errors
    /// If it does not run.
    pub fn leave(mut self) -> Result<(u32, PathBuf), Error> {
        let first = first_process(&self.data)?;
        // The shell would stop it.
        self.child.kill()?;
        self.child.wait()?;
        let sockets = self.sockets.path().to_owned();
        // Neither stopped nor removed.
        std::mem::forget(self);
        Ok((first.as_raw_nonzero().get().unsigned_abs(), sockets))
    }

    fn ready(&mut self) -> Result<(), Error> {
        let until = Instant::now() + START_TIMEOUT;
        loop {
            let program = self.installed.program("pg_isready");
            let asked = self
                .installed
                .command(program)
                .arg("--host")
                .arg(self.sockets.path())
                .args(["--port", self.port()])
                .args(["--quiet", "--dbname=postgres", "--username=postgres"])
                .current_dir(self.sockets.path())
                .status()?;
            if asked.success() {
                return Ok(());
            }
            if Instant::now() >= until {
                let log = std::fs::read_to_string(self.sockets.path().join(LOG)).unwrap_or_default();
                return Err(Error::Server(format!("it takes no connections; its log:\n{log}")));
            }
            sleep(START_PAUSE);
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop();
    }
}

fn spawn(installed: &Installed, data: &Path, sockets: &Path, settings: &[String]) -> Result<Child, Error> {
    let log = std::fs::File::options()
        .create(true)
        .append(true)
        .open(sockets.join(LOG))?;
    let mut command = installed.command("sh");
    command
        .args(["-c", SCRIPT, "sh"])
        .arg(installed.program("postgres"))
        .arg("-D")
        .arg(data)
        .arg("-k")
        .arg(sockets)
        .args(["-c", "listen_addresses=", "-c", "port=5432"])
        .args(settings.iter().flat_map(|setting| ["-c", setting]))
        .current_dir(data)
        // A terminal's Ctrl-C is for this process, which then ends the server.
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(log);
    Ok(command.spawn()?)
}

/// The first process of a server.
fn first_process(data: &Path) -> Result<Pid, Error> {
    let file = std::fs::read_to_string(data.join("postmaster.pid"))?;
    let number = file.lines().next().and_then(|line| line.parse().ok());
    number
        .and_then(Pid::from_raw)
        .ok_or_else(|| Error::Server(format!("postmaster.pid says {file:?}")))
}

/// The processes that one has started and that are there.
fn children(of: Pid) -> Result<Vec<Pid>, Error> {
    let of = of.as_raw_nonzero();
    let numbers = std::fs::read_to_string(format!("/proc/{of}/task/{of}/children"))?;
    let pids = numbers
        .split_whitespace()
        .filter_map(|one| Pid::from_raw(one.parse().ok()?));
    Ok(pids.collect())
}

/// Whether a process is there and no zombie: its state follows its name in parentheses.
fn is_alive(process: Pid) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{}/stat", process.as_raw_nonzero()));
    status.is_ok_and(|status| !status.rsplit(')').next().unwrap_or_default().starts_with(" Z"))
}
