//! Runs a command line in a test: the `covenant` under test or any other program.
//!
//! ```text
//! covenant("log verify --data-dir").arg(&path).exits(1).await?.says(&["corrupt"])?;
//! cluster.json(0, "tx get T").await?.has("outcome=COMMITTED branches.0.participant=ledger-a")?;
//! program("cp -a").arg(&from).arg(&to).output()?;
//! let mut server = covenant("serve --listen 127.0.0.1:0").dir(&empty).spawn()?;
//! ```
//!
//! A line is split into words as a shell would split it, but nothing is expanded. The child inherits no `COVENANT_*` or
//! `OTEL_*` variable, and the kernel kills it when the thread that started it ends.

use std::ffi::OsStr;
use std::path::Path;
use std::pin::Pin;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::binary::binary;
use crate::expect::contains;
use crate::process::Process;

/// How long a command may run unless [`Cmd::timeout`] says otherwise.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// The `covenant` under test with these arguments.
pub fn covenant(line: impl AsRef<str>) -> Cmd {
    Cmd::new(binary().expect("the command builds")).words(line)
}

/// Any program: the first word of the line.
pub fn program(line: impl AsRef<str>) -> Cmd {
    let (name, rest) = line.as_ref().split_once(' ').unwrap_or((line.as_ref(), ""));
    Cmd::new(name).words(rest)
}

/// A line for `sh`, with the `covenant` under test first on the path: for commands from documents and from `next:` hints.
pub fn shell(line: impl AsRef<str>) -> Cmd {
    let directory = binary().expect("the command builds").with_file_name("");
    let path = std::env::var("PATH").unwrap_or_default();
    let sh = program("sh -e -c").arg(line.as_ref());
    sh.env("PATH", format!("{}:{path}", directory.display()))
}

/// Removes the user's settings, and what cargo tells a test about its package. Build scripts such as ring's watch the latter,
/// so a cargo that inherited them would build half of the workspace again.
pub(crate) fn forget_inherited(command: &mut Command) {
    let prefixes = [
        "COVENANT_",
        "OTEL_",
        "CARGO_PKG_",
        "CARGO_MANIFEST_",
        "CARGO_BIN_",
        "RUSTC_BOOTSTRAP",
        // The tests start hundreds of Pythons, and each would compile our package again.
        "PYTHONDONTWRITEBYTECODE",
    ];
    for (name, _) in std::env::vars() {
        if prefixes.iter().any(|prefix| name.starts_with(prefix)) {
            command.env_remove(name);
        }
    }
}

/// A command that has not started. Awaiting it runs it to its end, whatever the exit code.
#[must_use]
pub struct Cmd {
    line: String,
    command: Command,
    timeout: Duration,
}

impl Cmd {
    /// The program at this path, without arguments.
    pub fn new(path: impl AsRef<OsStr>) -> Self {
        // The program replaces `setpriv`, under the same process id.
        let mut command = Command::new("/usr/bin/setpriv");
        command.args(["--pdeathsig", "KILL", "--"]).stdin(Stdio::null());
        forget_inherited(&mut command);
        let (line, timeout) = (String::new(), COMMAND_TIMEOUT);
        Self {
            line,
            command,
            timeout,
        }
        .arg(path)
    }

    /// Adds one argument as it is, such as a path.
    pub fn arg(mut self, argument: impl AsRef<OsStr>) -> Self {
        self.line += &format!(" {}", argument.as_ref().display());
        self.command.arg(argument);
        self
    }

    /// Adds several arguments as they are.
    pub fn args(self, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> Self {
        arguments.into_iter().fold(self, Self::arg)
    }

    /// Adds the words of a line.
    pub fn words(self, line: impl AsRef<str>) -> Self {
        self.args(shlex::split(line.as_ref()).expect("quotes are closed"))
    }

    /// Sets an environment variable.
    pub fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.command.env(name, value);
        self
    }

    /// Sets the working directory.
    pub fn dir(mut self, directory: impl AsRef<Path>) -> Self {
        self.command.current_dir(directory);
        self
    }

    /// Replaces the empty stdin, for example by a file.
    pub fn stdin(mut self, input: impl Into<Stdio>) -> Self {
        self.command.stdin(input);
        self
    }

    /// Replaces [`COMMAND_TIMEOUT`].
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// For the few tests that handle the pipes themselves.
    pub fn into_std(self) -> Command {
        self.command
    }

    /// Starts it in the background.
    pub fn spawn(mut self) -> Result<Process> {
        Process::start(self.line.trim_start(), &mut self.command)
    }

    /// Runs it; any other exit code is an error.
    pub async fn exits(self, code: i32) -> Result<Ran> {
        self.await?.exits(code)
    }

    /// Runs it with `-o json` and parses its stdout; any other exit code is an error.
    pub async fn json(self, code: i32) -> Result<Value> {
        self.words("-o json").exits(code).await?.json()
    }

    /// Runs a tool that must succeed. Blocks the thread and has no time-out.
    pub fn output(mut self) -> Result<Ran> {
        let output = self.command.output()?;
        let ran = Ran {
            line: self.line.trim_start().to_owned(),
            code: output.status.code(),
            stdout: String::from_utf8_lossy(&output.stdout).into(),
            stderr: String::from_utf8_lossy(&output.stderr).into(),
        };
        ran.exits(0)
    }
}

impl IntoFuture for Cmd {
    type Output = Result<Ran>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<Ran>>>>;

    fn into_future(self) -> Self::IntoFuture {
        let timeout = self.timeout;
        Box::pin(async move { self.spawn()?.finished(timeout).await })
    }
}

/// The exit code and output of a command that has ended.
#[derive(Clone, Debug)]
pub struct Ran {
    /// The command line.
    pub line: String,
    /// Its exit code; `None` if a signal ended it.
    pub code: Option<i32>,
    /// Its stdout.
    pub stdout: String,
    /// Its stderr.
    pub stderr: String,
}

impl Ran {
    /// Fails unless it exited with this code.
    pub fn exits(self, code: i32) -> Result<Self> {
        ensure!(self.code == Some(code), "expected exit code {code}: {self}");
        Ok(self)
    }

    /// Fails unless stderr contains each of these texts.
    pub fn says(&self, texts: &[&str]) -> Result<()> {
        contains(&self.stderr, texts).with_context(|| self.line.clone())
    }

    /// Fails unless stdout contains each of these texts.
    pub fn prints(&self, texts: &[&str]) -> Result<()> {
        contains(&self.stdout, texts).with_context(|| self.line.clone())
    }

    /// Stdout as one JSON value.
    pub fn json(&self) -> Result<Value> {
        serde_json::from_str(&self.stdout).with_context(|| format!("no JSON: {self}"))
    }

    /// The first command that stderr proposes after `next:`.
    pub fn next(&self) -> Result<&str> {
        let next = self.stderr.lines().find_map(|line| line.strip_prefix("next: "));
        next.with_context(|| format!("no next command: {self}"))
    }
}

impl std::fmt::Display for Ran {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(out, "`{}` exited with {:?}", self.line, self.code)?;
        if self.code == Some(127) {
            writeln!(out, "a program is missing; run tests/install-packages")?;
        }
        write!(out, "stdout: {}\nstderr: {}", self.stdout, self.stderr)
    }
}
