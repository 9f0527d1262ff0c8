//! Runs the child processes of demo, bench and conformance.
//!
//! A child writes stdout and stderr to one log file, so it can outlive this process. It has its own process group, so a kill
//! also reaches what a shell started. Its stdin is a pipe that closes however this process ends: a server that was given
//! `--stop-with-stdin` then stops.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Seek, SeekFrom};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use serde_json::Value;

use crate::exit::Failure;

/// The timeout for a Covenant server to become ready.
pub const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The longest wait for a killed process group to disappear.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// The shortest and the longest pause of [`poll`].
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// How many of a log's last lines a failure shows.
const TAIL_LINES: usize = 15;

/// Calls `probe` until it returns a value or an error. Returns `None` on timeout.
pub async fn poll<T>(
    within: Duration,
    mut probe: impl AsyncFnMut() -> Result<Option<T>, Failure>,
) -> Result<Option<T>, Failure> {
    let began = Instant::now();
    loop {
        let found = probe().await?;
        if found.is_some() || began.elapsed() >= within {
            return Ok(found);
        }
        tokio::time::sleep((began.elapsed() / 20).clamp(MIN_PAUSE, MAX_PAUSE)).await;
    }
}

/// A command that does not inherit the user's `COVENANT_*` configuration, except for the log filter and core dumps.
pub fn command(program: impl AsRef<OsStr>, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("COVENANT_")
            && name != "COVENANT_LOG"
            && name != crate::secrets::CORE_DUMPS
        {
            command.env_remove(name);
        }
    }
    command
}

/// Like `command`, for the running executable, which must be `covenant`.
pub fn covenant(arguments: &[&str]) -> Result<Command, Failure> {
    let lost = |error| Failure::internal("START", format!("cannot find this program: {error}"));
    Ok(command(std::env::current_exe().map_err(lost)?, arguments))
}

/// A child process. Dropping this value kills the process.
pub struct Child {
    process: std::process::Child,
    log: PathBuf,
    unread: BufReader<File>,
    /// The ready line, once [`Child::url`] has returned.
    pub ready: Value,
}

impl Child {
    /// Starts the command and appends its output to `log`.
    pub fn spawn(command: &mut Command, log: &Path) -> Result<Self, Failure> {
        let mut spawn = || {
            let output = File::options().create(true).append(true).open(log)?;
            let mut unread = BufReader::new(File::open(log)?);
            unread.seek(SeekFrom::End(0))?;
            command.stdout(output.try_clone()?).stderr(output);
            Ok(Self {
                process: command.stdin(Stdio::piped()).process_group(0).spawn()?,
                log: log.to_owned(),
                unread,
                ready: Value::Null,
            })
        };
        spawn().map_err(|error: io::Error| {
            let program = command.get_program().display();
            Failure::internal("START", format!("{program} could not be started: {error}"))
        })
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// The exit status, or `None` while the process runs.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.process.try_wait().ok()?
    }

    /// Waits for the ready line and returns its address as an `http://` URL.
    pub async fn url(&mut self, within: Duration) -> Result<String, Failure> {
        if self.ready.is_null() {
            self.ready = self.line_with("ready", within).await?;
        }
        let url = self.ready["listen"].as_str().map(|at| format!("http://{at}"));
        url.ok_or_else(|| Failure::internal("START", format!("no address in {}", self.ready)))
    }

    /// Waits for the next output line that is a JSON object with `key`. Fails on timeout, or if the process exits
    /// first.
    pub async fn line_with(&mut self, key: &str, within: Duration) -> Result<Value, Failure> {
        let mut line = Vec::new();
        let probe = async || {
            // Checked first, so that all output of a child that has ended is read.
            let ended = self.ended();
            while self.unread.read_until(b'\n', &mut line).is_ok() && line.ends_with(b"\n") {
                let value: Value = serde_json::from_slice(&line).unwrap_or_default();
                if value.get(key).is_some() {
                    return Ok(Some(Ok(value)));
                }
                line.clear();
            }
            Ok(ended.map(Err))
        };
        let why = match poll(within, probe).await? {
            Some(Ok(value)) => return Ok(value),
            Some(Err(status)) => format!("a child process ended early: {status}"),
            None => format!("a child process printed no {key} line within {within:?}"),
        };
        Err(Failure::internal("CHILD", format!("{why}\n{}", self.log_tail())))
    }

    /// The last lines of the log, under a heading.
    pub fn log_tail(&self) -> String {
        let text = String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned();
        let lines: Vec<&str> = text.lines().collect();
        let tail = lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n");
        format!("--- the last lines of {}:\n{tail}", self.log.display())
    }

    /// Sends SIGKILL to the process group, and blocks for up to 5 s until its ports and files are free.
    pub fn kill(&mut self) {
        // The id of a reaped child may belong to another process by now.
        if self.ended().is_some() {
            return;
        }
        let (group, began) = (Pid::from_child(&self.process), Instant::now());
        let _ = kill_process_group(group, Signal::KILL);
        while (self.ended().is_none() || is_running(group)) && began.elapsed() < KILL_TIMEOUT {
            std::thread::sleep(MIN_PAUSE);
        }
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Whether the group has a process that is not a zombie. In a container, orphaned zombies may stay for ever.
fn is_running(group: Pid) -> bool {
    let is_member = |entry: fs::DirEntry| {
        let stat = fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
        // After the name in brackets come the state, the parent and the group.
        let mut fields = stat.rsplit(") ").next().unwrap_or_default().split(' ');
        fields.next() != Some("Z") && fields.nth(1) == Some(&group.as_raw_nonzero().to_string())
    };
    let mut processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    test_kill_process_group(group).is_ok() && processes.any(is_member)
}
