//! Holds the SQL around a dump: what a backup notes about a database, and what a restore checks in one.

use std::time::Duration;

use covenant_rules::Lineage;
use serde::{Deserialize, Serialize};

use super::reader::REPLACED;
use super::{Error, Reader};
use crate::Database;
use crate::servers::connection::Connection;

/// A query for PostgreSQL, and the same for MySQL and MariaDB.
type Both<'a> = [&'a str; 2];

/// MariaDB opens every table to describe it.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(300);

const NO_ROWS: &str = "SELECT 1 WHERE 1 = 0";

const SERVER: Both = [
    "SELECT 'PostgreSQL', split_part(current_setting('server_version'), ' ', 1), current_database(), getdatabaseencoding(), \
     coalesce(to_json(d) ->> 'datlocale', to_json(d) ->> 'daticulocale', datcollate) FROM pg_database d WHERE datname = current_database()",
    "SELECT IF(VERSION() LIKE '%MariaDB%', 'MariaDB', 'MySQL'), SUBSTRING_INDEX(VERSION(), '-', 1), DATABASE(), '', \
     @@collation_database",
];

/// The schema of a coordinator's log. An application may have an older schema of its own with that name.
const LOG: &str = "SELECT relnamespace FROM pg_class WHERE relnamespace = to_regnamespace('covenant_log') \
    AND relname = 'document' AND relnamespace IN (SELECT pronamespace FROM pg_proc WHERE 'fold_keys' = ANY (proargnames))";

/// The roles that a dump names. It leaves out the objects in `log`.
const ROLES: &str = "SELECT DISTINCT pg_get_userbyid(refobjid) FROM pg_shdepend WHERE refclassid = 'pg_authid'::regclass \
    AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) \
    AND objid NOT IN (TABLE log UNION ALL SELECT oid FROM pg_class WHERE relnamespace IN (TABLE log) \
    UNION ALL SELECT oid FROM pg_proc WHERE pronamespace IN (TABLE log))";

const NOT_COVERED: Both = [
    "SELECT oid::regclass FROM pg_class WHERE relkind = 'f'",
    "SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE() AND engine <> 'InnoDB'",
];

const SLOTS: &str = "SELECT slot_name FROM pg_replication_slots WHERE database = current_database()";

const FLOATS: &str = "SELECT CONCAT(table_name, '.', column_name) FROM information_schema.columns \
    WHERE table_schema = DATABASE() AND data_type = 'float' AND numeric_scale IS NULL";

const VERSIONED: &str = "SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE() \
    AND table_type = 'SYSTEM VERSIONED'";

const BY_TRANSACTION: &str = "SELECT 1 FROM information_schema.columns WHERE table_schema = DATABASE() \
    AND generation_expression = 'ROW END' AND data_type = 'bigint'";

/// A change that does not rebuild a table may keep its time.
const LAYOUT: [&str; 3] = [
    "SELECT CONCAT_WS(' ', table_name, partition_name, 'of', create_time) \
     FROM information_schema.partitions WHERE table_schema = DATABASE()",
    "SELECT CONCAT(MIN(table_name), ' with columns #', SUM(CRC32(column_name) + CRC32(column_type))) \
     FROM information_schema.columns WHERE table_schema = DATABASE() GROUP BY CAST(table_name AS BINARY)",
    "SELECT CONCAT(MIN(table_name), ' with constraints #', SUM(CRC32(constraint_name))) \
     FROM information_schema.table_constraints WHERE table_schema = DATABASE() GROUP BY CAST(table_name AS BINARY)",
];

/// An event that ends deletes itself, which is no migration.
const DEFINITIONS: [&str; 4] = [
    "SELECT CONCAT_WS(' #', CONCAT('trigger ', trigger_name), CRC32(action_statement)) \
     FROM information_schema.triggers WHERE event_object_schema = DATABASE()",
    "SELECT CONCAT_WS(' #', CONCAT('routine ', routine_name), CRC32(routine_definition)) \
     FROM information_schema.routines WHERE routine_schema = DATABASE()",
    "SELECT CONCAT_WS(' #', CONCAT('view ', table_name), CRC32(view_definition)) \
     FROM information_schema.views WHERE table_schema = DATABASE()",
    "SELECT CONCAT_WS(' #', CONCAT('event ', event_name), CRC32(event_definition)) \
     FROM information_schema.events WHERE event_schema = DATABASE() AND execute_at IS NULL AND ends IS NULL",
];

const OBJECTS: [&str; 4] = [
    "SELECT CASE table_type WHEN 'VIEW' THEN 'view' WHEN 'SEQUENCE' THEN 'sequence' ELSE 'table' END, table_name, '' \
     FROM information_schema.tables WHERE table_schema = DATABASE()",
    "SELECT LOWER(routine_type), routine_name, '' FROM information_schema.routines WHERE routine_schema = DATABASE()",
    "SELECT 'trigger', trigger_name, '' FROM information_schema.triggers WHERE event_object_schema = DATABASE()",
    "SELECT 'event', event_name, IF(status = 'ENABLED', 'enabled', '') FROM information_schema.events WHERE event_schema = DATABASE()",
];

/// Each gives the rights, their object in the current schema, the account, and whether it may pass them on.
const GRANTS: [&str; 4] = [
    "SELECT GROUP_CONCAT(DISTINCT privilege_type ORDER BY privilege_type SEPARATOR ', '), '*', grantee, is_grantable \
     FROM information_schema.schema_privileges WHERE DATABASE() LIKE table_schema GROUP BY 3, 4",
    "SELECT GROUP_CONCAT(privilege_type ORDER BY privilege_type SEPARATOR ', '), CONCAT('`', REPLACE(table_name, '`', '``'), '`'), \
     grantee, is_grantable FROM information_schema.table_privileges WHERE table_schema = DATABASE() GROUP BY table_name, 3, 4",
    "SELECT CONCAT(privilege_type, ' (`', REPLACE(column_name, '`', '``'), '`)'), CONCAT('`', REPLACE(table_name, '`', '``'), '`'), \
     grantee, is_grantable FROM information_schema.column_privileges WHERE table_schema = DATABASE()",
    "SELECT UPPER(REPLACE(proc_priv, 'Grant', 'Grant option')), CONCAT(routine_type, ' `', REPLACE(routine_name, '`', '``'), '`'), \
     CONCAT(QUOTE(user), '@', QUOTE(host)), '' FROM mysql.procs_priv WHERE db = DATABASE()",
];

/// A partitioned table includes its partitions. Covenant's tables are queues, whose size at one moment would mislead the planner.
const ANALYZE: Both = [
    "SELECT 'ANALYZE ' || oid::regclass FROM pg_class WHERE relkind IN ('r', 'p', 'm') AND NOT relispartition \
     AND relpersistence <> 't' AND oid >= 16384 AND relnamespace <> 'covenant_agent'::regnamespace AND relname <> 'covenant_outbox'",
    "SELECT CONCAT('ANALYZE TABLE `', REPLACE(table_name, '`', '``'), '`') FROM information_schema.tables \
     WHERE table_schema = DATABASE() AND table_type IN ('BASE TABLE', 'SYSTEM VERSIONED')",
];

const BARRIERS: &str =
    "SELECT oid::regclass FROM pg_class WHERE relname = 'covenant_barrier_id' AND relkind = 'r'";

/// What belongs to an extension does not count, because hosted servers install some in every database.
const CONTENT: Both = [
    "SELECT name FROM (SELECT tableoid AS catalog, oid, oid::regclass::text AS name FROM pg_class \
     WHERE relkind IN ('r', 'p', 'v', 'm', 'f') AND relpersistence <> 't' \
     UNION ALL SELECT tableoid, oid, proname FROM pg_proc) o WHERE oid >= 16384 \
     AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = catalog AND objid = o.oid AND deptype = 'e') LIMIT 1",
    "SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE() \
     UNION ALL SELECT routine_name FROM information_schema.routines WHERE routine_schema = DATABASE() \
     UNION ALL SELECT event_name FROM information_schema.events WHERE event_schema = DATABASE() LIMIT 1",
];

/// A database and its server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Server {
    /// PostgreSQL, MySQL or MariaDB.
    pub product: String,
    /// Such as 15.4.
    pub version: String,
    /// The database's name on the server.
    pub database: String,
    /// In PostgreSQL, the database's encoding.
    pub encoding: String,
    /// The database's default collation.
    pub collation: String,
}

/// What a restore must know about a database's content.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Contents {
    /// In PostgreSQL, the roles that own something or have a right.
    pub roles: Vec<String>,
    /// The ids of the barriers of the services that keep their actions here.
    pub barriers: Vec<String>,
    /// The tables that no snapshot covers.
    pub tables_outside: Vec<String>,
    /// PostgreSQL's logical replication slots, which no dump has.
    pub slots: Vec<String>,
    /// The columns whose values MySQL and MariaDB round when they print them.
    pub rounded_columns: Vec<String>,
    /// MariaDB's system-versioned tables, if the dump lacks their history.
    pub without_history: Vec<String>,
}

impl Reader {
    pub(super) async fn values(&mut self, [postgres, mysql]: Both<'_>) -> Result<Vec<String>, Error> {
        let sql = self.connection.either(postgres, mysql);
        let rows = self.connection.rows_within(CATALOG_TIMEOUT, sql).await;
        Ok(rows.map_err(|error| self.failed(error))?.concat())
    }

    /// The values of several queries for MySQL and MariaDB.
    async fn mysql_values(&mut self, queries: &[&str]) -> Result<Vec<String>, Error> {
        let mut all = Vec::new();
        for query in queries {
            all.extend(self.values([NO_ROWS, query]).await?);
        }
        Ok(all)
    }

    /// Describes the server.
    pub async fn server(&mut self) -> Result<Server, Error> {
        let [product, version, database, encoding, collation] =
            self.values(SERVER).await?.try_into().unwrap_or_default();
        Ok(Server {
            product,
            version,
            database,
            encoding,
            collation,
        })
    }

    /// Fails if a dump with this login would lack something without a word. MySQL and MariaDB hide the tables, triggers
    /// and routines on which it has no right.
    pub async fn check_sees_all(&mut self) -> Result<(), Error> {
        let Connection::MySql(link) = &mut self.connection else {
            return Ok(());
        };
        let checked = crate::servers::mysql::check_sees_all(link).await;
        checked.map_err(|error| self.failed(error))
    }

    /// The server's other schemas that have tables and no agent, as far as the login sees them. In MySQL and MariaDB, a branch
    /// can write to them, as a tenant's does.
    pub async fn schemas_beside(&mut self) -> Result<Vec<String>, Error> {
        let list = "SELECT table_schema FROM information_schema.tables WHERE table_type <> 'VIEW' AND table_schema NOT IN \
            ('information_schema', 'mysql', 'performance_schema', 'sys') GROUP BY table_schema \
            HAVING SUM(table_name = 'covenant_identity') = 0 ORDER BY 1";
        self.values([NO_ROWS, list]).await
    }

    /// Lists the ids of the *barriers* here, the tables with which services keep a saga's step from running twice.
    pub async fn barriers(&mut self) -> Result<Vec<String>, Error> {
        let mut barriers = Vec::new();
        for table in self.values([BARRIERS, NO_ROWS]).await? {
            barriers.extend(self.values([&format!("SELECT id FROM {table}"), NO_ROWS]).await?);
        }
        Ok(barriers)
    }

    /// Whether a coordinator keeps its log here, in the schema `covenant_log`.
    pub async fn has_log(&mut self) -> Result<bool, Error> {
        Ok(!self.values([LOG, NO_ROWS]).await?.is_empty())
    }

    /// Describes the database's content.
    pub async fn contents(&mut self) -> Result<Contents, Error> {
        Ok(Contents {
            roles: self
                .values([&format!("WITH log AS ({LOG}) {ROLES}"), NO_ROWS])
                .await?,
            barriers: self.barriers().await?,
            tables_outside: self.values(NOT_COVERED).await?,
            slots: self.values([SLOTS, NO_ROWS]).await?,
            rounded_columns: self.values([NO_ROWS, FLOATS]).await?,
            without_history: self.values([NO_ROWS, VERSIONED]).await?,
        })
    }

    /// Returns the id under which `pg_dump` can use the snapshot while it is open. Other servers have none.
    pub async fn export(&mut self) -> Result<Option<String>, Error> {
        let export = "SET idle_in_transaction_session_timeout = 0; SELECT pg_export_snapshot()";
        Ok(self.values([export, NO_ROWS]).await?.pop())
    }

    /// Fails if the snapshot has lost a table's rows. Call it once `pg_dump` has locked the tables.
    pub async fn check_tables(&mut self) -> Result<(), Error> {
        // A dump has no rows of a materialized view.
        self.check_none_replaced(&format!("{REPLACED} AND relkind = 'r'"))
            .await
    }

    /// Lists the tables and partitions of MySQL or MariaDB, each with the time of its creation. Their dumps lock nothing,
    /// and do not notice a table that is swapped with another, or a partition that is dropped.
    pub async fn layout(&mut self) -> Result<Vec<String>, Error> {
        self.mysql_values(&LAYOUT).await
    }

    /// Lists the triggers, routines, views and lasting events of MySQL or MariaDB, each with a checksum. No snapshot covers them.
    pub async fn definitions(&mut self) -> Result<Vec<String>, Error> {
        self.mysql_values(&DEFINITIONS).await
    }

    /// Lists the objects of MySQL or MariaDB: the kind, the name, and `enabled` for an event that is.
    pub async fn objects(&mut self) -> Result<Vec<[String; 3]>, Error> {
        Ok(self.mysql_values(&OBJECTS).await?.as_chunks().0.to_vec())
    }

    /// Lists the grants on a schema of MySQL or MariaDB as statements. Only a login that may read `mysql` sees those of others.
    pub async fn grants(&mut self) -> Result<Vec<String>, Error> {
        let mut all = self.mysql_values(&GRANTS[..3]).await?;
        match self.mysql_values(&GRANTS[3..]).await {
            Err(Error::Database(_, crate::Error::Statement(_))) => {}
            on_routines => all.extend(on_routines?),
        }
        let statement = |[rights, object, account, passes_on]: &[String; 4]| {
            let option = if passes_on == "YES" {
                " WITH GRANT OPTION"
            } else {
                ""
            };
            // MariaDB's roles have no host.
            format!(
                "GRANT {rights} ON {object} TO {}{option};",
                account.trim_end_matches("@''")
            )
        };
        Ok(all.as_chunks().0.iter().map(statement).collect())
    }

    /// Whether a table of MariaDB is versioned by transaction, and not by time.
    pub async fn versions_by_transaction(&mut self) -> Result<bool, Error> {
        Ok(!self.mysql_values(&[BY_TRANSACTION]).await?.is_empty())
    }

    /// Whether this is a MariaDB whose timestamps end in 2106, and not in 2038.
    pub async fn has_long_timestamps(&mut self) -> Result<bool, Error> {
        let ask = "SELECT VERSION() LIKE '%MariaDB%' AND FROM_UNIXTIME(4000000000) IS NOT NULL";
        Ok(self.mysql_values(&[ask]).await? == ["1"])
    }

    /// Whether the database was loaded from the dump with this *stamp*, the random number that the backup wrote. The
    /// original has the stamp too.
    ///
    /// In PostgreSQL, one transaction has loaded all the agent's rows, whereas an agent writes the stamp in one of its
    /// own. In MySQL and MariaDB, the dump's [`signature`] has run. If it has none, all tables must be younger than the
    /// backup.
    pub async fn is_copy(&mut self, stamp: i64, unsigned_at_ms: Option<u64>) -> Result<bool, Error> {
        let or_younger = unsigned_at_ms
            .map(|at| format!("OR UNIX_TIMESTAMP(MIN(create_time)) * 1000 > {at}"))
            .unwrap_or_default();
        let postgres = format!(
            "SELECT 1 FROM covenant_agent.mark HAVING count(DISTINCT xmin::text) = 1 AND bool_or(bits = {stamp})"
        );
        let mysql = format!(
            "SELECT COUNT(*) FROM covenant_mark, information_schema.tables WHERE bits = {stamp} AND table_schema = DATABASE() \
             HAVING MAX(table_comment = 'copy of {stamp}') {or_younger}"
        );
        Ok(!self.values([&postgres, &mysql]).await?.is_empty())
    }

    /// The longest statement that MySQL or MariaDB takes, in bytes.
    pub async fn max_statement(&mut self) -> Result<Option<usize>, Error> {
        let values = self.mysql_values(&["SELECT @@max_allowed_packet"]).await?;
        Ok(values.concat().parse().ok())
    }

    /// Names a table, a view or a routine of the database, unless it is empty.
    pub async fn any_content(&mut self) -> Result<Option<String>, Error> {
        Ok(self.values(CONTENT).await?.pop())
    }

    /// Lists the roles of a PostgreSQL server.
    pub async fn known_roles(&mut self) -> Result<Vec<String>, Error> {
        self.values(["SELECT rolname FROM pg_roles", NO_ROWS]).await
    }

    /// Names the database in the same way for all URLs that lead to it.
    pub async fn place(&mut self) -> Result<Vec<String>, Error> {
        let postgres = format!("{}, current_database()", crate::servers::postgres::INSTANCE);
        let mysql = format!("{}, @@datadir, DATABASE()", crate::servers::mysql::INSTANCE);
        self.values([&postgres, &mysql]).await
    }

    /// The identity that an [`Adoption`](super::Adoption) will give the database with this seed.
    pub async fn identity_for(&mut self, seed: u128) -> Result<Lineage, Error> {
        let mysql = format!("SELECT LEFT(SHA2(CONCAT(BINARY '{seed:032x}', DATABASE()), 256), 32)");
        let found = self
            .values([&format!("SELECT '{seed:032x}'"), &mysql])
            .await?
            .concat();
        let invalid = |_| self.failed(crate::Error::Statement(format!("{found:?} is no identity")));
        u128::from_str_radix(&found, 16).map(Lineage).map_err(invalid)
    }
}

/// The last statement of a dump of MySQL or MariaDB. It shows that a database is a copy, and was loaded to the end.
#[must_use]
pub fn signature(stamp: i64) -> String {
    format!("ALTER TABLE covenant_identity COMMENT = 'copy of {stamp}';")
}

/// Collects the statistics of a restored database, and returns the errors of single tables. `progress` gets the number of
/// tables that are done, and that of all.
///
/// # Errors
/// If the server cannot be reached.
pub async fn analyze(
    name: &str,
    database: &Database,
    progress: impl Fn(usize, usize),
) -> Result<Vec<String>, Error> {
    let mut reader = Reader::connect(name, database).await?;
    reader
        .values([
            "SET statement_timeout = 0; SET lock_timeout = 0",
            "SET SESSION TRANSACTION READ WRITE",
        ])
        .await?;
    let (statements, mut errors) = (reader.values(ANALYZE).await?, Vec::new());
    for (done, statement) in statements.iter().enumerate() {
        progress(done, statements.len());
        match reader.connection.rows_within(Duration::MAX, statement).await {
            Err(crate::Error::Statement(why)) => errors.push(format!("{name}: {statement}: {why}")),
            result => drop(result.map_err(|error| reader.failed(error))?),
        }
    }
    reader.close().await;
    Ok(errors)
}
