//! Takes copies of a running database, and puts them in its place: a standby, a dump, or a snapshot of its files.

use tempfile::TempDir;

use super::Database;
use crate::prelude::*;

/// A script in which PostgreSQL's programs are those of the servers.
pub fn with_programs(script: &str) -> Cmd {
    shell(format!(r#"PATH="${{PG_BINDIR:+$PG_BINDIR:}}$PATH"; {script}"#))
}

/// Moves a data directory into the place of a server's that is not running.
pub async fn replace_data(database: &Database, with: &std::path::Path) -> Result<()> {
    let script = r#"chown -R --reference="$DATA" "$NEW" && chmod 700 "$NEW" && rm -r "$DATA" && mv "$NEW" "$DATA" &&
        rm -f "$DATA/postmaster.pid""#;
    let replace = shell(script).env("DATA", database.data().await?).env("NEW", with);
    replace.exits(0).await.map(drop)
}

/// A streaming replica of a PostgreSQL server. It can follow one primary after another.
pub struct Standby(pub Database);

impl Standby {
    /// Creates its server, which does not run yet.
    pub async fn new() -> Result<Self> {
        let server = Database::postgres("orders", &[]).await?;
        server.stop().await?;
        Ok(Self(server))
    }

    /// Starts it on a new base backup, and waits until it streams.
    pub async fn follow(&self, primary: &Database, is_synchronous: bool) -> Result<()> {
        let backup = self.0.data().await?.with_extension("new");
        with_programs(
            r#"pg_basebackup -d "$URL" -D "$NEW" --write-recovery-conf --no-sync --checkpoint fast"#,
        )
        .env("URL", primary.admin_url())
        .env("NEW", &backup)
        .exits(0)
        .await?;
        replace_data(&self.0, &backup).await?;
        self.0.start().await?;
        if is_synchronous {
            primary
                .admin("ALTER SYSTEM SET synchronous_standby_names = '*'")
                .await?;
            primary.admin("SELECT pg_reload_conf()").await?;
        }
        let state = if is_synchronous { "sync" } else { "async" };
        let streams = format!(
            "SELECT count(*) FROM pg_stat_replication WHERE sync_state = '{state}' AND state = 'streaming'"
        );
        eventually(async || {
            (primary.number(&streams).await? == 1)
                .then_some(())
                .context("it does not stream")
        })
        .await
    }

    /// Kills it once it has everything that the primary has now.
    pub async fn fall_behind(&self, primary: &Database) -> Result<()> {
        let end: String = primary.value("SELECT pg_current_wal_flush_lsn()").await?;
        let has = format!("SELECT (pg_last_wal_replay_lsn() >= '{end}')::int");
        let mut server = self.0.clone();
        server.name.clone_from(&primary.name);
        eventually(async || {
            (server.number(&has).await? == 1)
                .then_some(())
                .context("it is behind")
        })
        .await?;
        self.0.kill().await
    }

    /// Promotes it at the address of the primary. Neither may be running.
    pub async fn take_over(&self, primary: &Database) -> Result<()> {
        let data = self.0.data().await?;
        replace_data(primary, &data).await?;
        shell(r#"mkdir "$DATA" && chown --reference="$LIKE" "$DATA""#)
            .env("DATA", data)
            .env("LIKE", primary.data().await?)
            .exits(0)
            .await?;
        primary.start().await?;
        primary.admin("SELECT pg_promote()").await
    }
}

/// The output of `pg_dump`.
pub struct Dump(TempDir);

impl Dump {
    /// Dumps a database that may be in use.
    pub async fn of(database: &Database) -> Result<Self> {
        let directory = scratch()?;
        let dump = with_programs(r#"pg_dump --clean --if-exists --no-sync --file dump.sql "$URL""#)
            .env("URL", database.admin_url());
        dump.dir(directory.path()).exits(0).await?;
        Ok(Self(directory))
    }

    /// Drops the database, which must have nothing prepared, and loads the dump into a new one.
    pub async fn restore(&self, database: &Database) -> Result<()> {
        Self::recreate(database).await?;
        self.load(database).await
    }

    /// Replaces the database with an empty one, which ends its connections.
    pub async fn recreate(database: &Database) -> Result<()> {
        let mut server = database.clone();
        server.name = "postgres".into();
        server
            .admin(&format!("DROP DATABASE {} WITH (FORCE)", database.name))
            .await?;
        server.another(&database.name).await.map(drop)
    }

    /// Replaces the database's tables, and breaks no connection.
    pub async fn load(&self, database: &Database) -> Result<()> {
        let load = with_programs(r#"psql -X -1 -v ON_ERROR_STOP=1 -f dump.sql "$URL""#);
        load.env("URL", database.admin_url())
            .dir(self.0.path())
            .exits(0)
            .await
            .map(drop)
    }
}

/// The tables of a MySQL or MariaDB database, in another schema of its server. It needs no client program.
pub struct SchemaCopy {
    /// The other schema.
    pub schema: Database,
    /// Sorted, as in a dump.
    pub tables: Vec<String>,
}

impl SchemaCopy {
    /// Copies a database that no application is using. The proofs are copied before the marks, so that the marks explain
    /// every proof that the agent has deleted.
    pub async fn of(database: &Database, name: &str) -> Result<Self> {
        database.admin(&format!("DROP DATABASE IF EXISTS {name}")).await?;
        let schema = database.another(name).await?;
        let tables = database.rows("SHOW TABLES").await?.concat();
        for table in &tables {
            let create = format!("CREATE TABLE {table} LIKE {}.{table}", database.name);
            schema.admin(&create).await?;
        }
        for table in tables.iter().rev() {
            // At this level the read takes no locks, as in a dump, and cannot deadlock with the agent.
            let fill = format!(
                "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; INSERT INTO {table} SELECT * FROM {}.{table}",
                database.name
            );
            schema.admin(&fill).await?;
        }
        Ok(Self { schema, tables })
    }

    /// Replaces these tables one by one, with the statements of a dump.
    pub async fn load(&self, database: &Database, tables: &[String]) -> Result<()> {
        for table in tables {
            let copy = format!("{}.{table}", self.schema.name);
            let load = format!(
                "DROP TABLE {table}; CREATE TABLE {table} LIKE {copy}; INSERT INTO {table} SELECT * FROM {copy}"
            );
            database.admin(&load).await?;
        }
        Ok(())
    }
}

/// A server's files at one moment, as a snapshot of its disk has them.
pub struct Snapshot(std::path::PathBuf);

impl Snapshot {
    /// Pauses the server while it copies them.
    pub async fn of(database: &Database) -> Result<Self> {
        let data = database.data().await?;
        let copy = data.with_extension("snapshot");
        database.pause().await?;
        program("cp -a").arg(data).arg(&copy).exits(0).await?;
        database.go_on().await?;
        Ok(Self(copy))
    }

    /// Kills the server, and starts it on the copy.
    pub async fn restore(self, database: &Database) -> Result<()> {
        database.kill().await?;
        replace_data(database, &self.0).await?;
        database.start().await
    }
}
