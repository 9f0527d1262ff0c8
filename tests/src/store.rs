//! The store of a shared log, for the tests of rules that hold on both. It is etcd, unless the variable `STORE` is
//! `postgres`, as in the long tier.

use crate::databases::{Database, with_programs};
use crate::etcd::Etcd;
use crate::prelude::*;

/// A running store without a log.
pub enum Store {
    /// One member.
    Etcd(Etcd),
    /// The database `log`, on a server of its own.
    Postgres(Database),
}

impl Store {
    /// Starts the store that the variable names.
    pub async fn start() -> Result<Self> {
        match std::env::var("STORE").as_deref() {
            Ok("postgres") => Self::postgres().await,
            Ok(other) => bail!("STORE={other}; give postgres, or nothing for etcd"),
            Err(_) => Etcd::start(1, "").await.map(Self::Etcd),
        }
    }

    /// Starts PostgreSQL, whatever the variable says.
    pub async fn postgres() -> Result<Self> {
        Database::postgres("log", &[]).await.map(Self::Postgres)
    }

    /// The value for `--log`.
    pub fn url(&self) -> String {
        match self {
            Self::Etcd(etcd) => etcd.url(),
            Self::Postgres(log) => log.url(),
        }
    }

    /// What a coordinator reports while the store is away.
    pub fn unavailable(&self) -> &'static str {
        match self {
            Self::Etcd(_) => "ETCD_UNAVAILABLE",
            Self::Postgres(_) => "LOG_UNAVAILABLE",
        }
    }

    /// Sends SIGKILL.
    pub async fn kill(&mut self) -> Result<()> {
        match self {
            Self::Etcd(etcd) => etcd.kill(0),
            Self::Postgres(log) => log.kill().await?,
        }
        Ok(())
    }

    /// The output of one of two equivalent commands: arguments of etcdctl, or SQL.
    fn ask(&self, etcdctl: &str, sql: &str) -> Result<String> {
        let command = match self {
            Self::Etcd(etcd) => etcd.ctl(etcdctl),
            Self::Postgres(log) => {
                let psql = with_programs(r#"psql -XAtc "$SQL" "$URL""#);
                psql.env("SQL", sql).env("URL", log.admin_url())
            }
        };
        Ok(command.output()?.stdout)
    }

    /// Lets a standby take over at once.
    pub fn end_lease(&self) -> Result<()> {
        let sql = "SELECT covenant_log.write('state', deletes => '{state:owner}')";
        self.ask("del /covenant/state:owner", sql).map(drop)
    }

    /// Whether nothing has been written to it.
    pub fn is_empty(&self) -> Result<bool> {
        let found = self.ask("get --prefix /", "SELECT to_regnamespace('covenant_log')")?;
        Ok(found.trim().is_empty())
    }

    /// The revision of `state:KEY`.
    pub fn revision(&self, key: &str) -> Result<f64> {
        let sql = format!(
            "SELECT json_build_object('kvs', json_build_array(json_build_object('mod_revision', \
             entries #> '{{state:{key},revision}}'))) FROM covenant_log.document WHERE part = 'state'"
        );
        let found = self.ask(&format!("get -w json /covenant/state:{key}"), &sql)?;
        found.parse::<Value>()?.number("kvs.0.mod_revision")
    }

    /// Deletes the batch with this number, from 0.
    pub fn delete_batch(&self, number: usize) -> Result<()> {
        let sql = "SELECT position FROM covenant_log.batch ORDER BY position";
        let keys = self.ask("get --prefix --keys-only /covenant/batch:", sql)?;
        let key = keys.split_whitespace().nth(number).context("too few batches")?;
        let sql = format!("DELETE FROM covenant_log.batch WHERE position = {key}");
        contains(&self.ask(&format!("del {key}"), &sql)?, &["1"])
    }
}

/// Appends this many batches of 400 bytes to a log that no coordinator uses, with the owner's function and without
/// waiting for the disk. Returns how many buffers the next append then touches, as the median of nine.
pub async fn append_batches(log: &Database, count: u64) -> Result<f64> {
    let mut session = log.session().await?;
    let first: u64 = session
        .value("SELECT max(position) + 1 FROM covenant_log.batch")
        .await?;
    session.run("SET synchronous_commit = off").await?;
    let (next, each) = (first + count, append_call("at"));
    session
        .run(&format!(
            "DO $$ BEGIN FOR at IN {first}..{next} - 1 LOOP PERFORM {each}; COMMIT; END LOOP; END $$"
        ))
        .await?;
    let mut buffers = Vec::new();
    for at in next..next + 9 {
        let explain = format!(
            "EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) SELECT {}",
            append_call(at)
        );
        let plan = &session.value::<Value>(&explain).await?[0]["Plan"];
        buffers.extend(
            plan["Shared Hit Blocks"]
                .as_f64()
                .zip(plan["Shared Read Blocks"].as_f64())
                .map(|(hit, read)| hit + read),
        );
    }
    let last: u64 = session
        .value("SELECT max(position) FROM covenant_log.batch")
        .await?;
    ensure!(last == next + 8 && buffers.len() == 9, "the appends were refused");
    buffers.sort_by(f64::total_cmp);
    Ok(buffers[4])
}

/// The call that appends a batch at this position, and reads the state as the owner does.
pub fn append_call(position: impl std::fmt::Display) -> String {
    format!(
        "covenant_log.write('state', at_server => covenant_log.server(), puts => '{{\"state:test\": \"1\"}}', \
         batch_at => {position}, new_batch => repeat('x', 400)::bytea), (SELECT count(*) FROM covenant_log.read('state'))"
    )
}
