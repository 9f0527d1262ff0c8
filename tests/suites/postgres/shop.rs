//! A participant whose operations are SQL as text, and the database around it.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use covenant_participant::{Branch, Resource};
use covenant_postgres::{Answer, Connection, Error, Options, Postgres, Schema, Work, sql};
use covenant_rules::{Incarnation, Lineage, Name, NoReason, TransactionId, Vote, Xid};
use covenant_tests::postgres::{Postgres as Server, connect};
use covenant_tests::prelude::{Result, bail, contains, ensure, eventually};
use tokio_postgres::Client;

const SHOP: Schema = Schema {
    name: "shop",
    steps: &[
        "CREATE TABLE shop.stock (item text PRIMARY KEY, amount bigint NOT NULL CHECK (amount >= 0)); \
         CREATE TABLE shop.sale (item text NOT NULL, at timestamptz NOT NULL DEFAULT now()); \
         INSERT INTO shop.stock VALUES ('pen', 100), ('cup', 100)",
    ],
};

/// One sale, which touches no row of another.
pub(crate) const SALE: &str = "INSERT INTO shop.sale (item) VALUES ('pen')";

/// Takes one pen: the row is locked until the branch ends.
pub(crate) const TAKE_PEN: &str = "UPDATE shop.stock SET amount = amount - 1 WHERE item = 'pen'";

/// A sale that shares its short transactions.
pub(crate) const SHARED: &str = "INSERT INTO shop.sale (item) VALUES ('cup')";

pub(crate) const END_SESSIONS: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
                                       WHERE datname = current_database() AND application_name = 'covenant'";

/// An operation is a statement on each line. One that begins with `swallow ` has its error ignored, one with `outside ` is run on
/// a connection of its own, and an operation that is a SELECT changes nothing. One that begins with [`SHARED`] shares its
/// short transactions.
pub(crate) struct Script {
    outside: Client,
}

impl Work for Script {
    async fn migrate(&self, connection: &Connection) -> Result<(), Error> {
        SHOP.migrate(connection).await
    }

    fn shares(&self, branch: &Branch) -> bool {
        branch.operation.starts_with(SHARED.as_bytes())
    }

    /// Leaves what a crash leaves of a commit that was not forced, if the operation asks for that.
    async fn hold_all(&self, connection: &Connection, branches: &[Branch]) -> Result<bool, Error> {
        if branches.iter().any(|one| one.operation.ends_with(b"-- lost")) {
            sql::batch(connection, "DELETE FROM covenant.announced").await?;
        }
        Ok(true)
    }

    async fn perform(&self, connection: &Connection, branch: &Branch) -> Result<Answer, Error> {
        let text = String::from_utf8_lossy(&branch.operation).into_owned();
        for line in text.lines() {
            if let Some(statement) = line.strip_prefix("swallow ") {
                let _ = connection.batch_execute(statement).await;
            } else if let Some(statement) = line.strip_prefix("outside ") {
                self.outside.batch_execute(statement).await?;
            } else if line == "NO" {
                return Ok(Answer::No(NoReason::new("NOT_TODAY", "the shop is closed")));
            } else {
                sql::execute(connection, line, &[]).await?;
            }
        }
        Ok(if text.starts_with("SELECT") {
            Answer::ReadOnly
        } else {
            Answer::Done
        })
    }
}

/// A database of its own on a server.
pub(crate) struct Shop {
    pub(crate) server: Arc<Server>,
    pub(crate) name: String,
    pub(crate) url: String,
}

impl Shop {
    /// On the server that the tests share.
    pub(crate) async fn open() -> Result<Self> {
        Self::on(Server::shared()?).await
    }

    /// On a server of its own, which the test may stop.
    pub(crate) async fn alone(settings: &[&str]) -> Result<Self> {
        Self::on(Server::new(settings)?.into()).await
    }

    pub(crate) fn server(&mut self) -> &mut covenant_servers::postgres::Server {
        &mut Arc::get_mut(&mut self.server).unwrap().server
    }

    async fn on(server: Arc<Server>) -> Result<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let name = format!("shop_{}", NEXT.fetch_add(1, Ordering::Relaxed));
        let url = server.database(&name).await?;
        Ok(Self { server, name, url })
    }

    /// A plain connection to it.
    pub(crate) async fn client(&self) -> Result<Client> {
        connect(&self.url).await
    }

    /// Its participant, as a new start.
    pub(crate) async fn start(&self) -> Result<Postgres<Script>, Error> {
        self.start_at(&self.url).await
    }

    pub(crate) async fn start_at(&self, url: &str) -> Result<Postgres<Script>, Error> {
        self.start_with(url, Options::default()).await
    }

    pub(crate) async fn start_with(&self, url: &str, options: Options) -> Result<Postgres<Script>, Error> {
        let outside = self.client().await.map_err(|error| Error::Work(error.into()))?;
        let name = Name::new("shop").map_err(|error| Error::Work(error.into()))?;
        Postgres::open(url, &name, Script { outside }, options).await
    }

    pub(crate) async fn run(&self, statements: &str) -> Result<()> {
        Ok(self.client().await?.batch_execute(statements).await?)
    }

    pub(crate) async fn count(&self, rows: &str) -> Result<i64> {
        let count = format!("SELECT count(*) FROM {rows}");
        Ok(self.client().await?.query_one(&count, &[]).await?.get(0))
    }

    pub(crate) async fn wait_for_count(&self, rows: &str, count: i64) -> Result<()> {
        eventually(async || {
            ensure!(self.count(rows).await? == count);
            Ok(())
        })
        .await
    }

    /// Ends all transactions that are prepared in it, as somebody may who knows nothing of their coordinator.
    pub(crate) async fn end_by_hand(&self, how: &str) -> Result<()> {
        let client = self.client().await?;
        let prepared = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()";
        for row in client.query(prepared, &[]).await? {
            let gid: String = row.get(0);
            client.batch_execute(&format!("{how} PREPARED '{gid}'")).await?;
        }
        Ok(())
    }

    /// How many transactions are prepared in it.
    pub(crate) async fn prepared(&self) -> Result<i64> {
        self.count("pg_prepared_xacts WHERE database = current_database()")
            .await
    }
}

/// The attempt with this number.
pub(crate) fn xid(seq: u64) -> Xid {
    Xid {
        lineage: Lineage(7),
        incarnation: Incarnation { counter: 1, bits: 9 },
        seq,
    }
}

/// A branch of a transaction of its own.
pub(crate) fn branch(seq: u64, operation: impl AsRef<[u8]>) -> Branch {
    Branch {
        xid: xid(seq),
        transaction_id: TransactionId::new(&format!("T{seq}")).unwrap(),
        operation: operation.as_ref().into(),
        position: 1,
        trace: covenant_rules::Trace::default(),
    }
}

/// Each of these attempts votes YES.
pub(crate) async fn prepares(at: &impl Resource, seqs: RangeInclusive<u64>, operation: &str) -> Result<()> {
    for seq in seqs {
        ensure!(at.prepare(branch(seq, operation)).await? == Vote::Yes);
    }
    Ok(())
}

/// The vote is a NO with this code and these words.
pub(crate) async fn refused(at: &impl Resource, seq: u64, operation: &str, why: [&str; 2]) -> Result<()> {
    match at.prepare(branch(seq, operation)).await? {
        Vote::No(reason) if &*reason.code == why[0] => contains(&reason.detail, &why[1..]),
        vote => bail!("{operation}: {vote:?}"),
    }
}

/// One text of a database, for the suite, which asks from a function that cannot await.
pub(crate) fn read_text(url: &str, query: &str) -> String {
    let reading = async { connect(url).await.unwrap().query_one(query, &[]).await };
    let row = tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(reading));
    row.unwrap().get(0)
}
