//! Asks whether the database can lose the log's commits, and whether the log's tables are being vacuumed.

use super::Postgres;
use crate::Error;

/// Each row is a reason to refuse the server. Writes set `synchronous_commit` themselves.
const UNSAFE_SETTINGS: &str = "SELECT format('%s is off, so a crash of its host can lose commits; turn it on, or add \
    durable_storage=true to the URL if the storage keeps commits by other means', name) \
    FROM pg_settings WHERE name IN ('fsync', 'full_page_writes') AND setting = 'off'";

const UNLOGGED: &str = "SELECT format('a crash empties the table %1$s; run ALTER TABLE %1$s SET LOGGED', oid::regclass) \
    FROM pg_class WHERE relnamespace = to_regnamespace('covenant_log') AND relkind = 'r' AND relpersistence <> 'p'";

const MISSING_RIGHT: &str = "SELECT CASE WHEN to_regnamespace('covenant_log') IS NULL \
    THEN CASE WHEN NOT has_database_privilege(current_database(), 'CREATE') \
    THEN format('CREATE SCHEMA covenant_log AUTHORIZATION %I', current_user) END \
    WHEN NOT has_schema_privilege('covenant_log', 'CREATE') THEN format('ALTER SCHEMA covenant_log OWNER TO %I', current_user) END";

/// Any login sees the names of the standbys, and no details. Programs that only take backups cannot be promoted.
const ASYNCHRONOUS: &str = "SELECT 1 WHERE current_setting('synchronous_standby_names') = '' AND (\
    EXISTS (SELECT FROM pg_replication_slots WHERE slot_type = 'physical' AND active_pid IS NULL) OR EXISTS (\
    SELECT FROM pg_stat_replication JOIN pg_stat_activity a USING (pid) WHERE a.datid IS NULL \
    AND a.application_name !~ '^(pg_basebackup|pg_receivewal|barman_.*)$'))";

const SIZES: &str = "SELECT unnest(ARRAY[coalesce(sum(pg_total_relation_size(oid)), 0), \
    coalesce(max(pg_stat_get_dead_tuples(oid)) FILTER (WHERE relname = 'document'), 0)]) \
    FROM pg_class WHERE relnamespace = to_regnamespace('covenant_log') AND relkind = 'r'";

/// Each write leaves one dead row. So many take about half a gigabyte, and autovacuum comes much sooner.
const MAX_DEAD_ROWS: u64 = 500_000;

impl Postgres {
    /// Fails if a crash of the server could lose commits.
    pub(crate) async fn check_settings(&self) -> Result<(), Error> {
        let mut found = self.texts(UNLOGGED).await?;
        if !self.0.hosts.is_durable() {
            found.extend(self.texts(UNSAFE_SETTINGS).await?);
        }
        match found.is_empty() {
            true => Ok(()),
            false => Err(Error::Settings(format!(
                "the log's PostgreSQL is unsafe: {}",
                found.join(". Also, ")
            ))),
        }
    }

    /// Fails if a failover could lose commits, unless the operator has accepted that.
    pub(crate) async fn check_standbys(&self) -> Result<(), Error> {
        if self.0.allows_async || self.texts(ASYNCHRONOUS).await?.is_empty() {
            return Ok(());
        }
        let why = "the log's PostgreSQL has only asynchronous standbys, so a failover can lose decisions and split \
            transactions. Set synchronous_standby_names there, or accept that with cluster.allow_async_standbys = true";
        Err(Error::Settings(why.to_owned()))
    }

    /// Fails unless this login could create the log's tables, and the server is fit for a new log.
    pub(crate) async fn check_may_create(&self) -> Result<(), Error> {
        self.check_standbys().await?;
        self.texts(MISSING_RIGHT).await?.pop().map_or(Ok(()), |way| {
            let why =
                format!("this login cannot create the log's tables; run as the database's owner: {way}");
            Err(Error::Settings(why))
        })
    }

    /// What is unwise about the setup, although nothing is wrong yet.
    pub(crate) fn warning(&self) -> Option<String> {
        let is_local = |name: &String| {
            ["/", "localhost:", "127.", "::1:"]
                .iter()
                .any(|start| name.starts_with(start))
        };
        let is_open = !self.0.hosts.tls_mode().starts_with("verify") && !self.0.names.iter().all(is_local);
        let unverified = "the log's PostgreSQL is not verified by its certificate; add sslmode=verify-full and sslrootcert to its URL";
        is_open.then(|| unverified.to_owned())
    }

    /// The size of the log's tables, and the code and message of each problem that needs an operator.
    pub(crate) async fn health(&self) -> Result<(u64, Vec<(&'static str, String)>), Error> {
        let numbers = self.texts(SIZES).await?;
        let [bytes, dead] = [0, 1].map(|at| numbers.get(at).and_then(|text| text.parse().ok()).unwrap_or(0));
        let mut problems = Vec::from_iter((dead > MAX_DEAD_ROWS).then(|| {
            let why = format!(
                "the log's tables have {dead} dead rows and take {bytes} bytes; end the oldest transaction in pg_prepared_xacts \
                 or pg_stat_activity, and check autovacuum and pg_replication_slots"
            );
            ("LOG_NOT_VACUUMED", why)
        }));
        // A reload of the server's configuration can change its settings at any time.
        for checked in [self.check_settings().await, self.check_standbys().await] {
            match checked {
                Err(Error::Settings(why)) => problems.push(("LOG_UNSAFE", why)),
                checked => checked?,
            }
        }
        Ok((bytes, problems))
    }
}
