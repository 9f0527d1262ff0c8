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

/// Any login may count the standbys, although it sees no details.
const ASYNCHRONOUS: &str = "SELECT 1 WHERE current_setting('synchronous_standby_names') = '' AND (\
    EXISTS (SELECT FROM pg_replication_slots WHERE slot_type = 'physical') OR EXISTS (SELECT FROM pg_stat_replication \
    WHERE pid NOT IN (SELECT active_pid FROM pg_replication_slots WHERE active_pid IS NOT NULL)))";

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

    /// Fails unless this login could create the log's tables.
    pub(crate) async fn check_may_create(&self) -> Result<(), Error> {
        self.texts(MISSING_RIGHT).await?.pop().map_or(Ok(()), |way| {
            let why =
                format!("this login cannot create the log's tables; run as the database's owner: {way}");
            Err(Error::Settings(why))
        })
    }

    /// What is unwise about the setup, although nothing is wrong yet.
    pub(crate) async fn warnings(&self) -> Result<Vec<String>, Error> {
        let asynchronous = "the log's PostgreSQL has only asynchronous standbys, so a failover can lose decisions and then \
            needs an operator; set synchronous_standby_names";
        let is_local = |name: &String| {
            ["/", "localhost:", "127.", "::1:"]
                .iter()
                .any(|start| name.starts_with(start))
        };
        let is_open = !self.0.hosts.tls_mode().starts_with("verify") && !self.0.names.iter().all(is_local);
        let unverified = "the log's PostgreSQL is not verified by its certificate; add sslmode=verify-full and sslrootcert to its URL";
        let all = [
            (!self.texts(ASYNCHRONOUS).await?.is_empty(), asynchronous),
            (is_open, unverified),
        ];
        let chosen = all.into_iter().filter(|one| one.0);
        Ok(chosen.map(|one| one.1.to_owned()).collect())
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
        match self.check_settings().await {
            Err(Error::Settings(why)) => problems.push(("LOG_UNSAFE", why)),
            checked => checked?,
        }
        Ok((bytes, problems))
    }
}
