//! Plays an application without a library, by docs/reference/sql-branches.md, so that a test can stop at any step.

use covenant_agent::BranchId;
use covenant_agent::xa::{MAX_NUMBER, ROOT_BITS, Tag, XaId, with_early, with_key, write_list};
use covenant_client::v1::database_service_client::DatabaseServiceClient;
use covenant_client::{Branch, Client, Outcome, Transaction, UnixMillis, Wait, bounded, unix_now, v1};
use covenant_rules::{Lineage, TransactionId};

use super::database::{Database, Kind};
use super::session::Session;
use crate::prelude::*;

/// One transaction. Its fields may be changed before the step that uses them.
#[derive(Clone)]
pub struct Manual {
    /// Its random id.
    pub id: String,
    /// When it began.
    pub created: UnixMillis,
    /// After this time, a sweep may abort it.
    pub deadline: UnixMillis,
    /// The branches that Execute will list, each with the name of its database.
    pub branches: Vec<(String, XaId)>,
    /// The operations for other participants, such as a ledger.
    pub operations: Vec<Branch>,
    /// Whether new branches are the root's own, and not those of a called service.
    pub is_root: bool,
    /// A business key, which the first branch claims.
    pub key: Option<String>,
    /// Whether its lists ask for an early answer.
    pub is_early: bool,
    /// The coordinator that it calls.
    pub client: Client,
}

/// What `GetDatabase` answers.
#[derive(Clone, Debug)]
pub struct Described {
    /// The coordinator's log.
    pub log: Lineage,
    /// The database's identity, in 32 hex digits.
    pub identity: String,
}

/// A branch that is open and not prepared. Dropping it rolls it back.
pub struct Open {
    /// Its XA id.
    pub id: XaId,
    /// Its connection, for the application's SQL.
    pub session: Session,
    kind: Kind,
    identity: String,
}

impl Manual {
    /// Begins a transaction now, with its deadline after `duration`.
    pub fn begin(client: &Client, duration: Duration) -> Result<Self> {
        let created = unix_now();
        Ok(Self {
            id: format!("{:032x}", random()?),
            created,
            deadline: created + u64::try_from(duration.as_millis())?,
            branches: Vec::new(),
            operations: Vec::new(),
            is_root: true,
            key: None,
            is_early: false,
            client: client.clone(),
        })
    }

    /// Opens a new branch, and adds it to [`Manual::branches`]. It sets no timeouts, so the test may take its time.
    pub async fn open(&mut self, database: &Database) -> Result<Open> {
        let Described { log, identity } = describe(&self.client, &database.name).await?;
        let branch = BranchId {
            log,
            transaction_id: TransactionId::new(&self.id)
                .ok()
                .context("a bad transaction id")?,
            created: self.created,
            deadline: self.deadline,
            number: random()? as u64 & MAX_NUMBER | if self.is_root { ROOT_BITS } else { 0 },
        };
        let tag = Tag::of(&database.name);
        let (id, kind) = (XaId { branch, tag }, database.kind);
        let sql = match kind {
            Kind::Postgres => format!("BEGIN; SET LOCAL covenant.branch = '{id}'"),
            _ => format!("XA START {}", id.for_mysql()),
        };
        let mut session = database.session().await?;
        session.run(&sql).await?;
        if let Some(key) = self.key.as_ref().filter(|_| self.branches.is_empty()) {
            let table = match kind {
                Kind::Postgres => "covenant_agent.key",
                _ => "covenant_key",
            };
            let claim = format!("INSERT INTO {table} VALUES ('{key}', '{}', DEFAULT)", self.id);
            session.run(&claim).await?;
        }
        self.branches.push((database.name.clone(), id.clone()));
        Ok(Open {
            id,
            session,
            kind,
            identity,
        })
    }

    /// Opens a new branch, runs `sql` in it and prepares it.
    pub async fn prepare(&mut self, database: &Database, sql: &str) -> Result<XaId> {
        let mut branch = self.open(database).await?;
        branch.session.run(sql).await?;
        branch.prepare().await
    }

    /// The request for Execute: one list for each database, and the operations.
    pub fn transaction(&self) -> Result<Transaction> {
        let mut lists = std::collections::BTreeMap::<&str, Vec<BranchId>>::new();
        for (database, id) in &self.branches {
            lists.entry(database).or_default().push(id.branch.clone());
        }
        let mut branches = self.operations.clone();
        for (database, list) in lists {
            let list = write_list(&list).context("a bad list")?;
            let key = self.key.as_ref().filter(|_| self.branches[0].0 == database);
            let list = key.map_or(list.clone(), |key| with_key(&list, key));
            branches.push(Branch::new(
                database,
                if self.is_early { with_early(&list) } else { list },
            ));
        }
        Ok(Transaction {
            id: self.id.clone(),
            created: self.created,
            branches,
            timeout: None,
            wait: Wait::Completed,
            trace: None,
        })
    }

    /// Sends Execute until it has an answer. It finishes no branch itself.
    pub async fn execute(&self) -> Result<Outcome> {
        Ok(self.client.execute(&self.transaction()?, WAIT_LIMIT).await?)
    }

    /// What the coordinator says about its id now.
    pub async fn outcome(&self) -> Result<Outcome> {
        Ok(self.client.get(&self.id, Some(self.created), WAIT_LIMIT).await?)
    }
}

impl Open {
    /// Writes the proof.
    pub async fn prove(&mut self) -> Result<()> {
        let Self { id, identity, .. } = self;
        let sql = match self.kind {
            Kind::Postgres => format!("SELECT covenant_agent.prove('{id}', '{identity}', 'always')::int"),
            _ => format!(
                "INSERT INTO covenant_proof SELECT {}, '{id}' FROM covenant_identity \
                 WHERE LEFT(SHA2(CONCAT(seed, DATABASE()), 256), 32) = '{identity}'; SELECT ROW_COUNT()",
                id.branch.deadline
            ),
        };
        let written: i64 = self.session.value(&sql).await?;
        ensure!(written == 1, "the database does not have the identity {identity}");
        Ok(())
    }

    /// Writes the proof, prepares the branch and closes its connection.
    pub async fn prepare(mut self) -> Result<XaId> {
        self.prove().await?;
        self.prepare_without_proof().await
    }

    /// Prepares the branch and closes its connection.
    pub async fn prepare_without_proof(mut self) -> Result<XaId> {
        let xid = self.id.for_mysql();
        let sql = match self.kind {
            Kind::Postgres => format!("PREPARE TRANSACTION '{}'", self.id.for_postgres()),
            Kind::Mariadb => {
                format!("XA END {xid}; SET STATEMENT pseudo_slave_mode = 1 FOR XA PREPARE {xid}")
            }
            Kind::Mysql => format!("XA END {xid}; XA PREPARE {xid}"),
        };
        self.session.run(&sql).await?;
        Ok(self.id)
    }
}

/// Calls `GetDatabase`.
pub async fn describe(client: &Client, database: &str) -> Result<Described> {
    let link = client.link();
    let answer = link.ask(WAIT_LIMIT, |channel, until| {
        let database = database.to_owned();
        let request = bounded(v1::GetDatabaseRequest { database }, until);
        async move { DatabaseServiceClient::new(channel).get_database(request).await }
    });
    let answer = answer.await?.into_inner();
    let whole = |halves: Option<v1::Lineage>| {
        let halves = halves.context("GetDatabase left out a field")?;
        anyhow::Ok(u128::from(halves.high) << 64 | u128::from(halves.low))
    };
    Ok(Described {
        log: Lineage(whole(answer.log)?),
        identity: format!("{:032x}", whole(answer.identity)?),
    })
}

fn random() -> Result<u128> {
    let mut bytes = [0; 16];
    std::io::Read::read_exact(&mut std::fs::File::open("/dev/urandom")?, &mut bytes)?;
    Ok(u128::from_le_bytes(bytes))
}
