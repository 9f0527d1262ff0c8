//! Starts the databases "orders" in PostgreSQL and "stock" in MariaDB, with a coordinator and their agents.
//!
//! ```text
//! let databases = Databases::start().await?;
//! databases.stock.run("CREATE TABLE item (id INT PRIMARY KEY)").await?;
//! let mut transaction = databases.begin(Duration::from_secs(10))?;
//! transaction.prepare(&databases.stock, "INSERT INTO item VALUES (1)").await?;
//! transaction.execute().await?.is("COMMITTED")?;
//! assert_eq!(databases.stock.number("SELECT count(*) FROM item").await?, 1);
//! databases.nothing_prepared().await?;
//! ```
//!
//! [`Setup`] has the variants, and [`Setup::servers`] starts only the two servers. With `MYSQL_BINDIR`, "stock" is on the
//! server in that directory.

mod copies;
mod database;
mod hints;
mod library_servers;
mod manual;
mod pooler;
mod session;

use covenant_client::Client;
use tempfile::TempDir;

pub use copies::{Dump, SchemaCopy, Snapshot, Standby, replace_data, with_programs};
pub use database::{Database, Kind, PASSWORD, USER, postgres_pool};
pub use library_servers::with_library_servers;
pub use manual::{Described, Manual, Open, describe};
pub use pooler::start_pgbouncer;
pub use session::{NULL, Session, mysql_options};

use crate::prelude::*;

/// The name of the database in PostgreSQL.
pub const ORDERS: &str = "orders";

/// The name of the database in MariaDB or MySQL.
pub const STOCK: &str = "stock";

/// A part of the heading of the runbook's section on a database that has lost commits.
pub const RESTORE: &str = "### Restore a database";

/// The same for branches whose decision is lost.
pub const UNDECIDED: &str = ", BRANCH_UNDECIDED";

/// How [`Databases`] are started, as in `Setup { ledger: true, ..Setup::default() }.start()`.
#[derive(Clone, Copy, Default)]
pub struct Setup<'a> {
    /// More `NAME=VALUE` settings for PostgreSQL.
    pub postgres: &'a [&'a str],
    /// More `NAME=VALUE` settings for MariaDB or MySQL.
    pub mysql: &'a [&'a str],
    /// Changes how the coordinator is started.
    pub coordinator: Option<&'a dyn Fn(Launch) -> Launch>,
    /// Runs both agents in one `covenant database run`, instead of inside the coordinator.
    pub separate_agents: bool,
    /// Gives `--init`, which the coordinator needs if the databases have worked with another log.
    pub init: bool,
    /// Also starts [`LEDGER_A`], where alice has [`OPENING`] and bob has nothing.
    pub ledger: bool,
}

impl Setup<'_> {
    /// For a further coordinator of databases that are in use.
    pub fn further() -> Self {
        Self {
            init: true,
            ..Self::default()
        }
    }

    /// Starts only the servers, and returns "orders" and "stock". They do not have the agent's tables yet.
    pub async fn servers(&self) -> Result<(Database, Database)> {
        tokio::try_join!(
            Database::postgres(ORDERS, self.postgres),
            Database::mysql(STOCK, self.mysql)
        )
    }

    /// Starts everything, and waits until the agents and the ledger have joined.
    pub async fn start(&self) -> Result<Databases> {
        let (orders, stock) = self.servers().await?;
        self.start_on(orders, stock).await
    }

    /// Like [`Setup::start`], on databases that are running. Several coordinators may share them.
    pub async fn start_on(&self, orders: Database, stock: Database) -> Result<Databases> {
        let directory = scratch()?;
        let mut launch = Launch::coordinator(&directory.path().join("c1"))?;
        if !self.separate_agents {
            launch = launch.with_database(&orders).with_database(&stock);
        }
        if self.init {
            launch = launch.argument("--init");
        }
        if let Some(change) = self.coordinator {
            launch = change(launch);
        }
        let mut databases = Databases {
            agents: None,
            ledger: None,
            client: Client::with_link(launch.link()?),
            coordinator: launch.start().await?,
            orders,
            stock,
            directory,
        };
        if self.separate_agents {
            databases.agents = Some(databases.agent_command(&databases.both()).spawn()?);
        }
        if self.ledger {
            let ledger = Launch::ledger(LEDGER_A, &databases.directory().join(LEDGER_A), &launch.url())?;
            let ledger = ledger.open(&format!("alice={OPENING}:THB")).open("bob=0:THB");
            databases.ledger = Some(ledger.start().await?);
        }
        let joined = databases.wait_joined().await;
        let agents = databases.agents.as_ref().map(Process::tail);
        joined.with_context(|| agents.unwrap_or_else(|| databases.coordinator.process().tail()))?;
        Ok(databases)
    }
}

impl Launch {
    /// The same coordinator, with this database's agent inside it.
    #[must_use]
    pub fn with_database(self, database: &Database) -> Self {
        self.argument("--database").argument(database.named_url())
    }
}

/// The two databases, their agents and a coordinator, running.
pub struct Databases {
    /// The `covenant database run` of [`Setup::separate_agents`].
    pub agents: Option<Process>,
    /// The ledger of [`Setup::ledger`].
    pub ledger: Option<Server>,
    /// The coordinator.
    pub coordinator: Server,
    /// The database in PostgreSQL.
    pub orders: Database,
    /// The database in MariaDB or MySQL.
    pub stock: Database,
    client: Client,
    directory: TempDir,
}

impl Databases {
    /// Starts the two databases, and a coordinator with their agents inside it.
    pub async fn start() -> Result<Self> {
        Setup::default().start().await
    }

    /// "orders" and "stock", for what a test does with each.
    pub fn both(&self) -> [&Database; 2] {
        [&self.orders, &self.stock]
    }

    /// A client of the coordinator.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// A directory for the test's files. It holds the data of the coordinator and the ledger.
    pub fn directory(&self) -> &std::path::Path {
        self.directory.path()
    }

    /// Begins a transaction without a library, with its deadline after `duration`.
    pub fn begin(&self, duration: Duration) -> Result<Manual> {
        Manual::begin(&self.client, duration)
    }

    /// `covenant database run` for these databases and this coordinator.
    /// `OLD_COVENANT` names the command of an older release to use for it.
    pub fn agent_command(&self, databases: &[&Database]) -> Cmd {
        let command = std::env::var_os("OLD_COVENANT").map_or_else(|| covenant(""), Cmd::new);
        let command = command
            .words("database run --coordinator")
            .arg(self.coordinator.url());
        command.args(databases.iter().map(|database| database.named_url()))
    }

    /// Waits until both agents, and the ledger if there is one, have a session, and `GetDatabase` knows both databases.
    pub async fn wait_joined(&self) -> Result<()> {
        wait_until("the agents to join", WAIT_LIMIT, async || {
            let page = self.client.participants(0, "", WAIT_LIMIT).await?;
            let joined = page.participants.iter().filter(|one| one.joined);
            let joined: Vec<_> = joined.map(|one| one.name.as_str()).collect();
            for database in self.both() {
                ensure!(joined.contains(&&*database.name), "joined are {joined:?}");
                describe(&self.client, &database.name).await?;
            }
            ensure!(
                self.ledger.is_none() || joined.contains(&LEDGER_A),
                "joined are {joined:?}"
            );
            Ok(())
        })
        .await
    }

    /// Waits until nothing is prepared in either database.
    pub async fn nothing_prepared(&self) -> Result<()> {
        self.orders.nothing_prepared().await?;
        self.stock.nothing_prepared().await
    }

    /// The command under test with the coordinator's address.
    pub fn covenant(&self, line: &str) -> Cmd {
        self.coordinator.covenant(line)
    }

    /// The first `sh` block with this text in a section of the runbook, with every confirmation given.
    pub fn follow(&self, section: &str, text: &str) -> Result<Cmd> {
        let runbook = std::fs::read_to_string(repository().join("docs/operating/runbook.md"))?;
        let blocks = markdown::blocks(markdown::section(&runbook, section)?, "sh");
        let block = blocks.iter().find(|block| block.contains(text));
        let script = block
            .context("no such block")?
            .replace("--reason", "--yes --reason");
        Ok(shell(script)
            .dir(self.directory())
            .env("COVENANT_ENDPOINT", self.coordinator.url()))
    }

    /// Runs [`Databases::covenant`], which must exit with this code.
    pub async fn exits(&self, code: i32, line: &str) -> Result<Ran> {
        self.covenant(line).exits(code).await
    }

    /// Like `exits`, but adds `-o json` and parses the output.
    pub async fn json(&self, code: i32, line: &str) -> Result<Value> {
        self.covenant(line).json(code).await
    }

    /// Repeats a command until it exits with this code and its JSON [has](Fields::has) these values.
    pub async fn shows(&self, code: i32, line: &str, expected: &str) -> Result<Value> {
        eventually(async || {
            let shown = self.json(code, line).await?;
            shown.has(expected).map(|()| shown)
        })
        .await
    }
}
