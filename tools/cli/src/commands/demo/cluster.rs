//! Starts, restarts and finally kills or keeps the demo's three processes.

use std::path::PathBuf;
use std::process::Command;

use covenant_client::Link;
use covenant_kit::child::{self, Child, START_TIMEOUT};
use covenant_kit::object::Object;
use covenant_kit::temp_dir;
use covenant_notify::Store;
use covenant_servers::postgres::Server;
use tempfile::TempDir;

use super::ledger_kind::Kind;
use super::timeline::Part;
use crate::exit::Failure;
use crate::output::say;
use crate::parse::quoted;

/// The processes, in the order of their first start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Node {
    Coordinator,
    LedgerA,
    LedgerB,
}

impl Node {
    pub(super) fn name(self) -> &'static str {
        ["coordinator", "ledger-a", "ledger-b"][self as usize]
    }
}

/// A process that `--keep` leaves running.
pub(super) struct Left {
    name: &'static str,
    url: String,
    id: u32,
    /// The directory of a database server's socket.
    socket: Option<PathBuf>,
}

impl Left {
    pub(super) fn database(name: &'static str, url: String, (id, socket): (u32, PathBuf)) -> Self {
        let socket = Some(socket);
        Self {
            name,
            url,
            id,
            socket,
        }
    }
}

/// Fields are dropped in order: the processes end before their directory is removed.
pub(super) struct Cluster {
    /// Each process and its address, indexed by [`Node`].
    running: Vec<(Child, String)>,
    /// The arguments common to every start, indexed by [`Node`].
    commands: Vec<Command>,
    databases: Vec<Server>,
    directory: TempDir,
    keep: bool,
}

impl Cluster {
    pub(super) fn new(keep: bool) -> Result<Self, Failure> {
        let directory = temp_dir::make_shared("covenant-demo-")?;
        let mut serve = child::covenant(&["serve", "--name", "demo", "--data-dir"])?;
        serve.arg(directory.path().join("coordinator"));
        Ok(Self {
            running: Vec::new(),
            commands: vec![serve],
            databases: Vec::new(),
            directory,
            keep,
        })
    }

    /// Installs what a ledger needs. `open` is its account, as `--open` takes it.
    pub(super) async fn add_ledger(&mut self, node: Node, kind: Kind, open: &str) -> Result<(), Failure> {
        let data = self.directory.path().join(node.name());
        let mut command = kind.program(&data, &mut self.databases).await?;
        command.args(["--name", node.name(), "--open", open]);
        self.commands.push(command);
        Ok(())
    }

    /// Makes the coordinator run the agent of this database.
    pub(super) fn add_database(&mut self, name: &str, url: &str) {
        self.commands[Node::Coordinator as usize].args(["--database", &format!("{name}={url}")]);
    }

    /// Starts a process, on its old port if it ran before, and waits until it is ready.
    pub(super) async fn start(&mut self, node: Node, crash_at: Option<&str>) -> Result<(), Failure> {
        let (usual, before) = (&self.commands[node as usize], self.running.get(node as usize));
        let listen = before.map_or("127.0.0.1:0", |(_, url)| url.trim_start_matches("http://"));
        let mut command = child::command(usual.get_program(), &[]);
        command.args(usual.get_args()).args(["--listen", listen]);
        command.args(crash_at.iter().flat_map(|point| ["--crash-at", point]));
        command.args((!self.keep).then_some("--stop-with-stdin"));
        if node != Node::Coordinator {
            command.args(["--coordinator", &self.running[0].1]);
        }
        let log = self.directory.path().join(format!("{}.log", node.name()));
        let mut child = Child::spawn(&mut command, &log)?;
        let url = child.url(START_TIMEOUT).await?;
        match self.running.get_mut(node as usize) {
            Some((old, _)) => *old = child,
            None => self.running.push((child, url)),
        }
        Ok(())
    }

    /// Starts a relay, the notification service or the shop. `line` is split at spaces.
    pub(super) fn consumer(&self, line: &str) -> Result<Child, Failure> {
        let (words, directory) = (Vec::from_iter(line.split(' ')), self.directory.path());
        let people = "account,name,email,push_token\nledger-a/alice,Alice,alice@example.com,alice-phone\n";
        std::fs::write(directory.join("people.csv"), people)
            .map_err(|error| Failure::internal("DIRECTORY", format!("cannot write people.csv: {error}")))?;
        let mut command = child::covenant(&words)?;
        command.args(["--stop-with-stdin", "--endpoint", &self.running[0].1]);
        command.env(
            "COVENANT_WEBHOOK_SECRET",
            uuid::Uuid::new_v4().simple().to_string(),
        );
        Child::spawn(
            command.current_dir(directory),
            &directory.join(format!("{}.log", words[0])),
        )
    }

    /// The database of the notification service.
    pub(super) fn notifications(&self) -> Store {
        Store::new(&self.directory.path().join("notifications.db").to_string_lossy())
    }

    pub(super) fn directory(&self) -> &std::path::Path {
        self.directory.path()
    }

    pub(super) fn process(&mut self, node: Node) -> &mut Child {
        &mut self.running[node as usize].0
    }

    pub(super) fn url(&self, node: Node) -> &str {
        &self.running[node as usize].1
    }

    pub(super) fn link(&self, node: Node) -> Result<Link, Failure> {
        Ok(Link::new(self.url(node))?)
    }

    pub(super) fn show_logs(&self) {
        self.running.iter().for_each(|(child, _)| say(&child.log_tail()));
    }

    /// Leaves the coordinator and the ledgers running. Returns a description of them, as an object and as text.
    pub(super) fn keep(self, with_orders: bool) -> Part {
        let [endpoint, a, b] = [Node::Coordinator, Node::LedgerA, Node::LedgerB].map(|node| self.url(node));
        let (account, example) = if with_orders {
            ("shop", "saga get order-2")
        } else {
            (
                "bob",
                "transfer --from ledger-b/bob --to ledger-a/alice --amount 100000",
            )
        };
        let commands = format!(
            "The three processes are still running. Try these commands:
  export COVENANT_ENDPOINT={endpoint}
  covenant tx list
  covenant participant list
  covenant accounts --ledger {a}
  covenant entries --ledger {b} --account {account}
  covenant {example}"
        );
        self.keep_with(Vec::new(), &commands, "COVENANT_ENDPOINT")
    }

    /// Leaves all processes running, beside `others`. The text has `commands`, and then says how to stop everything and
    /// unset the `variables`.
    pub(super) fn keep_with(self, others: Vec<Left>, commands: &str, variables: &str) -> Part {
        let directory = self.directory.keep().display().to_string();
        let mut left = Vec::new();
        let nodes = [Node::Coordinator, Node::LedgerA, Node::LedgerB];
        for (node, (child, url)) in nodes.into_iter().zip(self.running) {
            let (name, id, socket) = (node.name(), child.id(), None);
            left.push(Left {
                name,
                url,
                id,
                socket,
            });
            std::mem::forget(child);
        }
        for database in self.databases {
            let url = database.url("postgres");
            let server = database.leave();
            left.extend(server.map(|server| Left::database("postgres", url, server)));
        }
        left.extend(others);
        let sockets = left.iter().filter_map(|one| one.socket.as_ref());
        let sockets = Vec::from_iter(sockets.map(|socket| socket.display().to_string()));
        let ids = Vec::from_iter(left.iter().map(|one| one.id.to_string())).join(" ");
        let paths = [&directory].into_iter().chain(&sockets);
        let paths = Vec::from_iter(paths.map(|path| quoted(path))).join(" ");
        let text = format!(
            "
{commands}
To stop them and remove their data:
  kill {ids} && sleep 1 && rm -r {paths}
  unset {variables}"
        );
        let process = |one: Left| {
            Object::default()
                .with("name", one.name)
                .with("url", one.url)
                .with("process_id", one.id)
        };
        let kept = Object::default()
            .with("directory", directory)
            .with("sockets", sockets)
            .with_list("processes", left.into_iter().map(process));
        (kept, text)
    }
}
