//! Holds the agent's statements for PostgreSQL. The methods of `crate::servers::connection::Connection` with the same names say
//! what each guarantees.

mod branches;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use covenant_agent::xa::XaId;
use covenant_postgres::locks::MIN_WAIT_MS;
use covenant_postgres::sql::query;
use covenant_postgres::{Check, Purpose, Schema};
use covenant_postgres_login::Connector;
use tokio_postgres::SimpleQueryMessage;

use crate::servers::prepared::Prepared;
use crate::servers::reads::RowKey;
use crate::{Checked, Error, Problem};
use branches::Hints;

const SCHEMA: Schema = Schema {
    name: "covenant_agent",
    steps: &[include_str!("../../sql/postgres.sql")],
};

pub(crate) const DESCRIBE: &str = "SELECT 'PostgreSQL ' || split_part(current_setting('server_version'), ' ', 1), identity \
     FROM covenant_agent.identity";

pub(crate) const INSTANCE: &str = "SELECT extract(epoch FROM pg_postmaster_start_time())";

/// The agent's role, and the server and the database as a library's attestation spells them.
pub(crate) const ATTESTED: &str = "SELECT oid, concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()), \
     current_database()) FROM pg_roles WHERE rolname = session_user";

/// The proofs' table is nearly empty and full of dead rows, so its statistics would mislead the planner. A statement timeout
/// would end a commit's wait for a synchronous standby, and the agent would acknowledge what the standby lacks.
const SESSION: &str = "SET default_transaction_isolation = 'read committed'; SET enable_seqscan = off; SET jit = off; \
     SET plan_cache_mode = force_generic_plan; SET statement_timeout = 0; SET client_min_messages = warning";

/// Gives the server, and the statement that grants what the role lacks to create or use the schema, if it lacks anything.
const SCHEMA_RIGHTS: &str = "
    SELECT 'PostgreSQL ' || split_part(current_setting('server_version'), ' ', 1), coalesce(
        (SELECT format('GRANT USAGE ON SCHEMA covenant_agent TO %I', current_user) FROM pg_namespace
            WHERE nspname = 'covenant_agent' AND NOT has_schema_privilege(oid, 'USAGE')),
        (SELECT format('GRANT CREATE ON DATABASE %I TO %I', current_database(), current_user)
            WHERE to_regnamespace('covenant_agent') IS NULL AND NOT has_database_privilege(current_database(), 'CREATE')))";

/// The role, and whether it can see every session's waits, cancel the statements of its applications, and tell statements apart.
const RIGHTS_ON_WAITS: &str = "
    SELECT quote_ident(current_user), pg_has_role('pg_read_all_stats', 'USAGE'), pg_has_role('pg_signal_backend', 'USAGE')
        OR NOT EXISTS (SELECT FROM pg_roles WHERE pg_has_role(oid, 'MEMBER') AND NOT pg_has_role(oid, 'USAGE')),
        current_setting('track_activities')::bool";

/// The statements that grant what the role lacks on the agent's tables. Unlike a trial, it waits for no lock.
const TABLE_RIGHTS: &str = "
    SELECT string_agg(format('GRANT %s ON covenant_agent.%s TO %I', what, name, current_user), '; ')
    FROM (VALUES ('SELECT', 'proof'), ('DELETE', 'proof'), ('SELECT', 'mark'), ('INSERT', 'mark'), ('UPDATE', 'mark')) r (what, name)
    WHERE NOT CASE what WHEN 'DELETE' THEN has_table_privilege('covenant_agent.' || name, what)
        ELSE has_any_column_privilege('covenant_agent.' || name, what) END";

/// A lock on a row is a write that leaves no dead row. The result is what the test on a new connection depends on, and
/// a reload may have changed pg_hba.conf.
const WRITE_IN_PLACE: &str = "
    SELECT concat_ws(' ', pg_conf_load_time(), datallowconn, has_database_privilege(d.oid, 'CONNECT'),
        has_any_column_privilege('covenant_agent.proof', 'INSERT'), has_table_privilege('covenant_agent.proof', 'DELETE'),
        CASE WHEN datconnlimit <> -1 THEN pg_stat_get_db_numbackends(d.oid) >= datconnlimit END,
        ARRAY(SELECT setrole || ' ' || setconfig::text FROM pg_db_role_setting WHERE setdatabase = d.oid ORDER BY setrole))
    FROM pg_database d, covenant_agent.mark m WHERE datname = current_database() AND tag = $1 AND log = $2 FOR KEY SHARE OF m";

/// It reads the locks only if the role may not see the activity of some session. The last condition runs first, and spares
/// the server a row for each session while nobody waits.
const DATABASES_WITH_WAITS: &str = "
    SELECT DISTINCT datname::text FROM pg_stat_activity WHERE datname IS NOT NULL AND CASE WHEN state IS NOT NULL
        THEN wait_event_type = 'Lock' AND coalesce(query_start < clock_timestamp() - $1::int8 * interval '1 ms', true)
        ELSE usesysid IS NOT NULL AND pid IN (SELECT pid FROM pg_locks WHERE NOT granted) END
    AND EXISTS (SELECT FROM pg_stat_get_backend_idset() id WHERE CASE
        WHEN pg_stat_get_backend_start(id) IS NOT NULL THEN pg_stat_get_backend_wait_event_type(id) = 'Lock'
        WHEN pg_stat_get_backend_dbid(id) <> 0 AND pg_stat_get_backend_userid(id) <> 0
        THEN EXISTS (SELECT FROM pg_locks WHERE NOT granted) END)";

const HAS_IDENTITY: &str = "SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
     WHERE nspname = 'covenant_agent' AND relname = 'identity' AND has_table_privilege(c.oid, 'SELECT')";

const LACKS_ROWS: &str = "SELECT WHERE NOT EXISTS (SELECT FROM covenant_agent.identity) \
     OR NOT EXISTS (SELECT FROM covenant_agent.format)";

/// The statements that begin a transaction whose session the server ends after this silence. It uses a query, because
/// `pg_stat_statements` keeps an entry for each value of a SET.
pub(crate) fn begin(max_silence: Duration) -> String {
    let limit = max_silence.as_millis();
    format!("BEGIN; SELECT set_config('idle_in_transaction_session_timeout', '{limit}', true)")
}

pub(crate) struct Server {
    pub(crate) connector: Connector,
    /// Checks the server's settings.
    check: Arc<Check>,
    hints: Arc<Mutex<Hints>>,
}

impl Server {
    pub(crate) fn new(url: &str) -> Result<Self, Error> {
        // The driver would name the rest of such a password as an unknown parameter.
        let may_be_cut = url
            .split_once("password=")
            .is_some_and(|(_, rest)| rest.contains('&'));
        let unusable = |error| match error {
            covenant_postgres::Error::Address(_) if may_be_cut => {
                Error::Address(format!("{error}, and write & in a password as %26"))
            }
            _ => Error::Address(Error::from(error).to_string()),
        };
        Ok(Self {
            connector: Connector::new(url).map_err(|why| unusable(why.into()))?,
            check: Check::new(Purpose::Agent).into(),
            hints: Arc::default(),
        })
    }

    pub(crate) async fn check(&self) -> Result<Checked, Error> {
        let findings = self.check.findings(&self.connector).await?;
        let mut checked = Checked {
            server: String::new(),
            problems: findings.into_iter().map(Problem::from).collect(),
        };
        let mut problems = checked.problems.iter();
        if !problems.any(|one| one.code == "transaction_read_only") {
            // Without Covenant's settings, which a pooler would pass on to its other clients.
            let connection = self.wrap(self.connector.connect_as_is().await?);
            let (server, lacking) = connection.schema_rights().await?;
            checked.server = server;
            match lacking {
                Some(lacking) => checked.problems.push(lacking),
                None => checked.problems.extend(connection.empty_tables().await?),
            }
            checked.problems.extend(connection.rights_on_waits().await?);
            checked.problems.extend(connection.side_effects().await?);
        }
        Ok(checked)
    }

    /// As [`crate::Database::open`].
    pub(crate) async fn open(&self, create: Option<Duration>) -> Result<Option<Connection>, Error> {
        let connection = self.wrap(self.check.connect(&self.connector).await?);
        Error::if_refused(Vec::from_iter(connection.schema_rights().await?.1))?;
        connection.client.batch_execute(SESSION).await?;
        // A role that does not own the schema may not even try to create it.
        let current = "SELECT max(steps) FROM covenant_agent.format";
        let exists = connection
            .rows(
                "SELECT FROM pg_namespace WHERE nspname = 'covenant_agent' AND \
             to_regclass('covenant_agent.format') IS NOT NULL",
            )
            .await?;
        let format = match exists.is_empty() {
            true => String::new(),
            false => connection.rows(current).await?.concat().concat(),
        };
        if format.is_empty() {
            Error::if_refused(Vec::from_iter(connection.empty_tables().await?))?;
        }
        if format.is_empty() && create.is_none() {
            return Ok(None);
        }
        if format != SCHEMA.steps.len().to_string() {
            Problem::warn_of(&connection.side_effects().await?);
            // The agents of two coordinators may start at the same time. The migration ends this transaction.
            let lock = "SET LOCAL client_min_messages = error; SELECT pg_advisory_xact_lock(hashtext('covenant_agent'))";
            connection
                .rows(&format!("{}; {lock}", begin(create.unwrap_or_default())))
                .await?;
            SCHEMA.migrate(&connection.client).await?;
        }
        Ok(Some(connection))
    }

    pub(crate) async fn connect(&self) -> Result<Connection, Error> {
        let connection = self.wrap(self.connector.connect().await?);
        connection.client.batch_execute(SESSION).await?;
        Ok(connection)
    }

    pub(crate) async fn connect_to_read(&self) -> Result<Connection, Error> {
        Ok(self.wrap(self.connector.connect_to_read().await?))
    }

    fn wrap(&self, client: covenant_postgres::Connection) -> Connection {
        let counter = self.connector.cancelled_waits();
        Connection {
            client,
            check: self.check.clone(),
            cancelled_waits: (counter.load(Ordering::SeqCst), counter),
            has_standbys: false,
            hints: self.hints.clone(),
        }
    }
}

pub(crate) struct Connection {
    pub(crate) client: covenant_postgres::Connection,
    check: Arc<Check>,
    /// How many waits for a standby had been cancelled when it was opened, and the counter of all connections.
    cancelled_waits: (u64, Arc<AtomicU64>),
    /// Whether the last query before a vote found synchronous standbys.
    pub(crate) has_standbys: bool,
    hints: Arc<Mutex<Hints>>,
}

impl Connection {
    /// Fails once any wait for a synchronous standby has been cancelled since this connection was opened. Such a commit
    /// succeeds with a warning, and a failover may lose it. So nothing that the session reads afterwards counts.
    fn check_replicated(&self) -> Result<(), Error> {
        let (before, counter) = &self.cancelled_waits;
        let why = "a commit's wait for a synchronous standby was cancelled; the agent goes on when the standby has it";
        (counter.load(Ordering::SeqCst) == *before).ok_or_else(|| Error::Unavailable(why.into()))
    }

    pub(crate) async fn rows(&self, statement: &str) -> Result<Vec<Vec<String>>, Error> {
        let messages = self.client.simple_query(statement).await?;
        self.check_replicated()?;
        let row = |message: &SimpleQueryMessage| match message {
            SimpleQueryMessage::Row(row) => Some(Vec::from_iter(
                (0..row.len()).map(|at| row.get(at).unwrap_or_default().to_owned()),
            )),
            _ => None,
        };
        Ok(messages.iter().filter_map(row).collect())
    }

    async fn schema_rights(&self) -> Result<(String, Option<Problem>), Error> {
        let row = self.client.query_typed_one(SCHEMA_RIGHTS, &[]).await?;
        let lacking = |fix| {
            let what = "the role may not create or use the schema covenant_agent".into();
            Problem::error("privilege", what, "the agent keeps its tables there", fix)
        };
        Ok((row.get(0), row.get::<_, Option<&str>>(1).map(lacking)))
    }

    pub(crate) async fn check_may_write(&self) -> Result<(), Error> {
        let grants = self.rows(TABLE_RIGHTS).await?.concat().concat();
        let what = "the role lacks a right on the agent's tables".into();
        let problem = Problem::error("privilege", what, "the agent reads and writes them", &grants);
        Error::if_refused(Vec::from_iter((!grants.is_empty()).then_some(problem)))
    }

    /// Finds tables that came without their rows. The agent does not fill them, because the rows may be on their way.
    async fn empty_tables(&self) -> Result<Option<Problem>, Error> {
        if self.rows(HAS_IDENTITY).await?.is_empty() {
            return Ok(None);
        }
        let is_empty = match self.rows(LACKS_ROWS).await {
            // A dump may be creating the tables, or the role lacks a right. The agent reports those by itself.
            Err(Error::Statement(_)) => false,
            rows => !rows?.is_empty(),
        };
        Ok(is_empty.then(|| {
            Problem::empty_tables(
                "/* stop all writes to the old database, and copy them: pg_dump --data-only --schema covenant_agent OLD | \
                 psql NEW. If there is none: DROP SCHEMA covenant_agent CASCADE, and `covenant participant retire NAME` if \
                 the name was used */",
            )
        }))
    }

    /// Finds what keeps the agent from seeing lock waits or from cancelling statements. These are only warnings.
    pub(crate) async fn rights_on_waits(&self) -> Result<Vec<Problem>, Error> {
        let row = self.client.query_typed_one(RIGHTS_ON_WAITS, &[]).await?;
        let role: &str = row.get(0);
        let lacks = |code, right: &str, why| {
            Problem::error(
                code,
                format!("the role {role} lacks {right}"),
                why,
                &format!("GRANT {right} TO {role}"),
            )
        };
        let all = [
            lacks(
                Problem::LOCK_WAITS,
                "pg_read_all_stats",
                "the agent sees only the waits of roles whose privileges it inherits, and must inherit this one too",
            ),
            lacks(
                Problem::CANCEL,
                "pg_signal_backend",
                "the agent cannot cancel the statements of roles whose privileges it does not inherit",
            ),
            Problem::error(
                Problem::LOCK_WAITS,
                "track_activities = off".into(),
                "the agent cannot see who waits for whom",
                "ALTER SYSTEM SET track_activities = on; SELECT pg_reload_conf()",
            ),
        ];
        let lacking = all
            .into_iter()
            .zip(1..)
            .filter(|(_, at)| !row.get::<usize, bool>(*at));
        Ok(lacking.map(|(problem, _)| problem.warning()).collect())
    }

    /// Finds what the agent's tables and the branches would do to the server's other users. These are only warnings.
    async fn side_effects(&self) -> Result<Vec<Problem>, Error> {
        let rows = self
            .rows(include_str!("../../sql/postgres-side-effects.sql"))
            .await?;
        let problem = |row: &Vec<String>| Problem::error(&row[0], row[1].clone(), &row[2], &row[3]).warning();
        Ok(rows.iter().map(problem).collect())
    }

    /// Commits a small write. It also fails if the server has no room for another prepared transaction.
    pub(crate) async fn test_write(&self, name: &str) -> Result<(), Error> {
        let write = format!(
            "INSERT INTO covenant_agent.proof VALUES (0, '{name}'); \
             DELETE FROM covenant_agent.proof WHERE deadline = 0 AND xa_id = '{name}'; \
             SELECT count(*) FROM pg_prepared_xacts HAVING count(*) >= current_setting('max_prepared_transactions')::int"
        );
        match &*self.rows(&write).await?.concat() {
            [] => Ok(()),
            all => Err(Error::Statement(format!(
                "all {} of max_prepared_transactions are in use; end some, or raise it",
                all[0]
            ))),
        }
    }

    pub(crate) async fn check_again(&self) -> Result<(), Error> {
        Ok(self.check.repeat(&self.client).await?)
    }

    pub(crate) async fn all_prepared(&self) -> Result<Vec<Prepared>, Error> {
        let list = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()";
        let rows = query(&self.client, list, &[]).await?;
        Ok(rows.iter().map(|row| prepared(row.get(0))).collect())
    }

    /// The prepared transactions of the whole server, each with its database.
    pub(crate) async fn prepared_anywhere(&self) -> Result<Vec<(String, Prepared)>, Error> {
        let list = "SELECT coalesce(database::text, ''), gid FROM pg_prepared_xacts";
        let rows = query(&self.client, list, &[]).await?;
        Ok(rows
            .iter()
            .map(|row| (row.get(0), prepared(row.get(1))))
            .collect())
    }

    pub(crate) async fn databases_with_waits(&self) -> Result<Vec<String>, Error> {
        let rows = query(&self.client, DATABASES_WITH_WAITS, &[&MIN_WAIT_MS.cast_signed()]).await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    /// Locks the agent's row as a test, and returns a text that changes when a new login might fail.
    pub(crate) async fn write_in_place(&self, RowKey { tag, log }: &RowKey) -> Result<String, Error> {
        let statement = self.client.prepare_cached(WRITE_IN_PLACE).await?;
        let rows = self.client.query(&statement, &[&tag, &log]).await?;
        self.check_replicated()?;
        Ok(rows.iter().map(|row| row.get::<_, &str>(0)).collect())
    }
}

fn prepared(gid: &str) -> Prepared {
    XaId::from_postgres(gid).map_or_else(|| Prepared::Other(gid.into()), Prepared::Branch)
}

/// The statement that deletes the rows which show that these branches have committed.
pub(crate) fn delete_proofs(ids: &[XaId]) -> String {
    // With arrays, pg_stat_statements has one entry for any number of keys.
    let deadlines = Vec::from_iter(ids.iter().map(|id| id.branch.deadline.to_string())).join(",");
    let names = Vec::from_iter(ids.iter().map(XaId::to_string)).join(",");
    // One look-up in the index for each key, whatever the planner believes about the table's size.
    format!(
        "DELETE FROM covenant_agent.proof WHERE ctid = ANY(ARRAY(SELECT (SELECT ctid FROM covenant_agent.proof \
         WHERE deadline = k.deadline AND xa_id = k.xa_id) \
         FROM unnest('{{{deadlines}}}'::int8[], '{{{names}}}'::text[]) AS k (deadline, xa_id)))"
    )
}
