//! Creates, starts, stops and kills the server. Every call blocks until it is done.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::{Error, Installed};

/// The longest wait for the server to take connections, and for it to stop.
pub const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause between checks whether the server accepts connections.
const START_PAUSE: Duration = Duration::from_millis(50);

/// The pause between checks whether the server has stopped.
const STOP_PAUSE: Duration = Duration::from_millis(2);

/// The kernel's unit of CPU time in `/proc`.
const TICK: Duration = Duration::from_millis(10);

/// The server's log, beside its socket.
const LOG: &str = "postgres.log";

/// Runs the server until stdin ends, then stops it with the signal that stdin named, or else with SIGINT. A paused server
/// must be continued for that, and the kernel sends SIGHUP to its process group when the caller dies.
const SCRIPT: &str = r#"trap : HUP; "$@" & server=$!; signal=$(cat); kill -"${signal:-INT}" "$server"
kill -CONT "$server" $(cat "/proc/$server/task/$server/children"); wait "$server""#;

/// A server that runs for as long as this value and this process live.
///
/// It listens only on a Unix socket in its own directory, and asks for no password. Its superuser is postgres.
pub struct Server {
    installed: Installed,
    data: PathBuf,
    settings: Vec<String>,
    child: Child,
    sockets: TempDir,
}

impl Server {
    /// Runs initdb in `data`, which must not exist yet, and starts the server with these `NAME=VALUE` settings. The
    /// directory must be on a disk, and its parents must be searchable by the user postgres.
    ///
    /// # Errors
    /// If initdb fails or the server does not start.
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
        let sockets = tempfile::Builder::new().prefix("covenant-pg-").tempdir()?;
        installed.hand_over(sockets.path())?;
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

    /// The URL for connecting to `database` as `user`.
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

    /// The data directory.
    #[must_use]
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// The URL for connecting to `database` as the superuser.
    #[must_use]
    pub fn url(&self, database: &str) -> String {
        self.url_as("postgres", database)
    }

    /// The directory of its socket, which clients give as the host.
    #[must_use]
    pub fn host(&self) -> &Path {
        self.sockets.path()
    }

    /// Sends SIGKILL to all its processes, the postmaster first, and waits until they are gone.
    ///
    /// # Errors
    /// If it does not run.
    pub fn kill(&mut self) -> Result<(), Error> {
        let processes = self.signal(Signal::KILL)?;
        let until = Instant::now() + START_TIMEOUT;
        while processes.iter().any(|process| is_alive(*process)) {
            if Instant::now() >= until {
                return Err(Error::Server("it is still running after SIGKILL".to_owned()));
            }
            sleep(STOP_PAUSE);
        }
        self.stop();
        Ok(())
    }

    /// Sends SIGSTOP to all its processes.
    ///
    /// # Errors
    /// If it does not run.
    pub fn pause(&mut self) -> Result<(), Error> {
        self.signal(Signal::STOP).map(drop)
    }

    /// Sends SIGCONT to all its processes.
    ///
    /// # Errors
    /// If it does not run.
    pub fn go_on(&mut self) -> Result<(), Error> {
        self.signal(Signal::CONT).map(drop)
    }

    /// The CPU time of all its processes since its start, including those that have ended.
    ///
    /// # Errors
    /// If it does not run.
    pub fn cpu_time(&self) -> Result<Duration, Error> {
        let first = first_process(&self.data)?;
        let processes = children(first)?.into_iter().chain([first]);
        Ok(processes.filter_map(cpu_time).sum())
    }

    /// Sends a signal to the postmaster and its children, and returns them.
    fn signal(&self, signal: Signal) -> Result<Vec<Pid>, Error> {
        let first = first_process(&self.data)?;
        // Otherwise it could start a child that is not on the list.
        kill_process(first, Signal::STOP).map_err(std::io::Error::from)?;
        let mut processes = children(first)?;
        processes.insert(0, first);
        for process in &processes {
            // The process may have ended already.
            let _ = kill_process(*process, signal);
        }
        Ok(processes)
    }

    /// Stops the server, disconnecting its clients, and waits up to `START_TIMEOUT` until it is gone.
    pub fn stop(&mut self) {
        drop(self.child.stdin.take());
        let until = Instant::now() + START_TIMEOUT;
        // If it does not stop in time, the shell keeps waiting for it, and the next start reports that.
        while Instant::now() < until && matches!(self.child.try_wait(), Ok(None)) {
            sleep(STOP_PAUSE);
        }
    }

    /// Stops the server without the checkpoint that syncs each of its files. That suits data that is deleted next.
    pub fn stop_without_checkpoint(&mut self) {
        if let Some(stdin) = &mut self.child.stdin {
            // This fails only if the shell has ended.
            let _ = stdin.write_all(b"QUIT\n");
        }
        self.stop();
    }

    /// Starts it again on its data.
    ///
    /// # Errors
    /// If the server does not start.
    pub fn start(&mut self) -> Result<(), Error> {
        self.child = spawn(&self.installed, &self.data, self.sockets.path(), &self.settings)?;
        self.ready()
    }

    /// Starts it again on its data, from now on with these settings.
    ///
    /// # Errors
    /// If the server does not start.
    pub fn start_with(&mut self, settings: &[&str]) -> Result<(), Error> {
        self.settings = settings.iter().map(ToString::to_string).collect();
        self.start()
    }

    /// Lets the server outlive this value and this process. Returns the postmaster's pid (SIGINT stops it) and the
    /// socket's directory, which is kept.
    ///
    /// # Errors
    /// If it does not run.
    pub fn leave(mut self) -> Result<(u32, PathBuf), Error> {
        let first = first_process(&self.data)?;
        // Kill the shell, which would otherwise stop the server.
        self.child.kill()?;
        self.child.wait()?;
        let sockets = self.sockets.path().to_owned();
        // Dropping `self` would remove the socket's directory.
        std::mem::forget(self);
        Ok((first.as_raw_nonzero().get().unsigned_abs(), sockets))
    }

    /// Reads the status as pg_ctl does, which costs no process. The file of a killed server says "ready" too.
    fn says_ready(&self) -> bool {
        let file = std::fs::read_to_string(self.data.join("postmaster.pid"));
        file.is_ok_and(|text| text.lines().nth(7).is_some_and(|status| status.trim() == "ready"))
    }

    fn answers(&self) -> Result<bool, Error> {
        let asked = (self.installed.command(self.installed.program("pg_isready")))
            .arg("--host")
            .arg(self.sockets.path())
            .args(["--port", self.port()])
            .args(["--quiet", "--dbname=postgres", "--username=postgres"])
            .current_dir(self.sockets.path())
            .status()?;
        Ok(asked.success())
    }

    fn ready(&mut self) -> Result<(), Error> {
        let until = Instant::now() + START_TIMEOUT;
        loop {
            if self.says_ready() && self.answers()? {
                return Ok(());
            }
            if Instant::now() >= until {
                let log = std::fs::read_to_string(self.sockets.path().join(LOG)).unwrap_or_default();
                return Err(Error::Server(format!(
                    "it does not accept connections; its log:\n{log}"
                )));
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
        // Its own process group, so that Ctrl-C reaches only this process, which then stops the server.
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(log);
    Ok(command.spawn()?)
}

/// Reads the postmaster's pid.
fn first_process(data: &Path) -> Result<Pid, Error> {
    let file = std::fs::read_to_string(data.join("postmaster.pid"))?;
    let number = file.lines().next().and_then(|line| line.parse().ok());
    number
        .and_then(Pid::from_raw)
        .ok_or_else(|| Error::Server(format!("postmaster.pid says {file:?}")))
}

fn children(of: Pid) -> Result<Vec<Pid>, Error> {
    let of = of.as_raw_nonzero();
    let numbers = std::fs::read_to_string(format!("/proc/{of}/task/{of}/children"))?;
    let pids = numbers
        .split_whitespace()
        .filter_map(|one| Pid::from_raw(one.parse().ok()?));
    Ok(pids.collect())
}

/// The user and system time of a process, and of the children that it has waited for.
fn cpu_time(process: Pid) -> Option<Duration> {
    let read = |file| std::fs::read_to_string(format!("/proc/{}/{file}", process.as_raw_nonzero())).ok();
    let status = read("stat")?;
    let fields = status.rsplit(')').next()?.split_whitespace();
    let two_from = |first| {
        let both = fields.clone().skip(first).take(2);
        both.map(|ticks| Some(TICK * ticks.parse().ok()?))
            .sum::<Option<Duration>>()
    };
    // A backend that waits for a slow disk may use less than a tick in a whole measurement. Most kernels also count
    // nanoseconds for each thread, and a process of PostgreSQL has only one.
    let exact = read("schedstat").and_then(|text| text.split(' ').next()?.parse().ok());
    Some(two_from(11)?.max(Duration::from_nanos(exact.unwrap_or(0))) + two_from(13)?)
}

/// Whether a process exists and is not a zombie. In `stat`, the state follows the name in parentheses.
fn is_alive(process: Pid) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{}/stat", process.as_raw_nonzero()));
    status.is_ok_and(|status| !status.rsplit(')').next().unwrap_or_default().starts_with(" Z"))
}
