//! Checks that a MySQL or MariaDB database can keep Covenant's promises. docs/reference/database-checks.md lists the problems.

use std::collections::BTreeMap;

use mysql_async::Conn;
use mysql_async::prelude::Queryable;

use super::{Address, NO_SUCH_TABLE, code, rows};
use crate::{Checked, Error, Problem};

pub(super) const TABLE_ACCESS_DENIED: u16 = 1142;
const COLUMN_ACCESS_DENIED: u16 = 1143;

/// The most tables that a check names for one problem.
const MAX_NAMED_TABLES: usize = 20;

/// Each setting, why a wrong value is a problem, and the value to set or else a comment with what to do.
const RULES: [(&str, &str, &str); 8] = [
    (
        "version",
        "older releases can lose a prepared transaction in a crash, or are not tested",
        "/* upgrade to MySQL 8.0.30 or MariaDB 10.11, or later */",
    ),
    (
        "innodb_flush_log_at_trx_commit",
        "a crash could lose a branch that was prepared or committed",
        "1",
    ),
    (
        "sync_binlog",
        "after a power cut, the binary log could lack a branch, and so could replicas and MySQL's own recovery",
        "1",
    ),
    (
        "binlog_format",
        "XA transactions cannot be replicated safely as statements",
        "'ROW'",
    ),
    (
        "binlog_storage_engine",
        "replicas do not get prepared branches, so a failover loses them",
        "/* remove it from the option file */",
    ),
    (
        "xa_detach_on_prepare",
        "the agent could not finish a branch while the application's connection is open",
        "ON",
    ),
    (
        "read_only",
        "the server does not accept writes",
        "/* name the primary in the address, or turn the setting off */",
    ),
    (
        "wsrep_on",
        "Galera does not support XA transactions",
        "/* use a server without Galera */",
    ),
];

/// Statements that change nothing. The server checks privileges before it looks for the table.
const PROBES: [(&str, &str); 5] = [
    (
        "SELECT",
        "SELECT 1 FROM covenant_proof, covenant_mark, covenant_identity WHERE false",
    ),
    (
        "INSERT",
        "INSERT INTO covenant_mark (tag, log, incarnation, bits) SELECT '', '', 0, 0 FROM DUAL WHERE false",
    ),
    ("UPDATE", "UPDATE covenant_mark SET bits = 0 WHERE false"),
    ("DELETE", "DELETE FROM covenant_proof WHERE false"),
    (
        "CREATE",
        "CREATE TABLE covenant_probe LIKE covenant_no_such_table",
    ),
];

const HAS_IDENTITY: &str = "SELECT 1 FROM covenant_identity";

/// Connects, and lists every problem. It changes nothing.
pub(crate) async fn check(address: &Address) -> Result<Checked, Error> {
    let mut connection = address.connect().await?;
    let (server, mut problems) = settings(&mut connection, address.is_durable).await?;
    // With these settings the server refuses the probes.
    let forbids_writes = |one: &Problem| one.refused && ["read_only", "binlog_format"].contains(&&*one.code);
    if !problems.iter().any(forbids_writes) {
        let is_new = rows(&mut connection, "SHOW TABLES LIKE 'covenant_identity'")
            .await?
            .is_empty();
        match privileges(&mut connection, is_new).await {
            Err(Error::Statement(said)) => problems.push(Problem::error(
                "write",
                format!("a statement that would write nothing fails ({said})"),
                "the agent and every branch write to the agent's tables",
                "/* remove that cause, such as a lock or transaction_read_only = ON */",
            )),
            found => problems.extend(found?),
        }
        if !is_new
            && connection
                .query_first::<u8, _>(HAS_IDENTITY)
                .await
                .is_ok_and(|row| row.is_none())
        {
            // An agent with a new name fills them.
            let fix = "/* if the database is moving, copy the rows of the tables covenant_* too; a new one needs nothing */";
            problems.push(Problem::empty_tables(fix).warning());
        }
    }
    problems.extend(rights_on_waits(&mut connection).await?);
    problems.extend(engines(&mut connection).await?);
    problems.extend(side_effects(&mut connection).await?);
    connection.close().await?;
    Ok(Checked { server, problems })
}

/// Fails if a setting of the server would make the agent refuse it.
pub(crate) async fn check_again(connection: &mut Conn, is_durable: bool) -> Result<(), Error> {
    Error::if_refused(settings(connection, is_durable).await?.1)
}

/// `is_durable` says that the storage keeps commits by other means than the server's flushes.
async fn settings(connection: &mut Conn, is_durable: bool) -> Result<(String, Vec<Problem>), Error> {
    let names = RULES.map(|(name, ..)| name).join("', '");
    let show = format!("SHOW GLOBAL VARIABLES WHERE Variable_name IN ('log_bin', '{names}')");
    let all: Vec<(String, String)> = connection.query(show).await?;
    let (server, mut problems) = judge(&all.iter().map(|(name, value)| (&**name, &**value)).collect());
    problems.retain(|one| {
        !is_durable || !["innodb_flush_log_at_trx_commit", "sync_binlog"].contains(&&*one.code)
    });
    Ok((server, problems))
}

/// Returns the server's name and the problems of its settings.
fn judge(settings: &BTreeMap<&str, &str>) -> (String, Vec<Problem>) {
    let value = |name: &str| settings.get(name).copied().unwrap_or_default();
    let (is_maria, has_binlog) = (value("version").contains("MariaDB"), value("log_bin") == "ON");
    let number = value("version").split('-').next().unwrap_or_default();
    let version = Vec::from_iter(number.split('.').map(|part| part.parse().unwrap_or(0)));
    let (product, oldest) = match is_maria {
        true => ("MariaDB", [10, 11, 0]),
        false => ("MySQL", [8, 0, 30]),
    };
    let problem = |&(name, why, wanted): &(&str, &str, &str)| {
        let (is_wrong, refused) = match (name, value(name)) {
            ("version", _) => (version[..] < oldest[..], true),
            ("innodb_flush_log_at_trx_commit", found) => (found != "1" && found != "3", true),
            ("sync_binlog", found) => (has_binlog && found != "1", !is_maria),
            ("binlog_format", found) => (
                has_binlog && (found == "STATEMENT" || is_maria && found == "MIXED"),
                found == "STATEMENT",
            ),
            ("binlog_storage_engine", found) => (!found.is_empty(), false),
            ("xa_detach_on_prepare", found) => (found == "OFF", true),
            (_, found) => (!found.is_empty() && found != "OFF", true),
        };
        let fix = match is_maria {
            _ if wanted.starts_with("/*") => wanted.to_owned(),
            true => format!("SET GLOBAL {name} = {wanted} /* and put it into the option file */"),
            false => format!("SET PERSIST {name} = {wanted}"),
        };
        let problem = Problem::error(name, format!("{name} = {}", value(name)), why, &fix);
        is_wrong.then_some(Problem { refused, ..problem })
    };
    (
        format!("{product} {number}"),
        RULES.iter().filter_map(problem).collect(),
    )
}

/// Finds the missing privileges. CREATE is needed only if the tables do not exist yet.
pub(super) async fn privileges(connection: &mut Conn, is_new: bool) -> Result<Vec<Problem>, Error> {
    let (account, grantee, database) = names(connection).await?;
    let (mut found, mut lacking) = (Vec::new(), Vec::new());
    for (privilege, probe) in PROBES
        .into_iter()
        .filter(|(privilege, _)| is_new || *privilege != "CREATE")
    {
        match connection
            .query_drop(probe)
            .await
            .map_err(|error| (code(&error), error))
        {
            Ok(()) | Err((Some(NO_SUCH_TABLE), _)) => {}
            Err((Some(TABLE_ACCESS_DENIED | COLUMN_ACCESS_DENIED), _)) => lacking.push(privilege),
            Err((_, error)) => return Err(error.into()),
        }
    }
    if !lacking.is_empty() {
        let (lacking, on) = (lacking.join(", "), quoted(&database));
        let what = format!("the user {account} lacks {lacking} on {database}");
        let fix = format!("GRANT {lacking} ON {on}.* TO {grantee}");
        let why = "the agent keeps its tables there";
        found.push(Problem::error("privilege", what, why, &fix));
    }
    match connection.query_drop("XA RECOVER").await {
        // MySQL reports the missing privilege as an error of the resource manager.
        Err(error) if matches!(code(&error), Some(1227 | 1401)) => {
            let what = format!("the user {account} lacks XA_RECOVER_ADMIN");
            let fix = format!("GRANT XA_RECOVER_ADMIN ON *.* TO {grantee}");
            let why = "the agent must list the prepared transactions";
            found.push(Problem::error("privilege", what, why, &fix));
        }
        listed => listed?,
    }
    Ok(found)
}

/// The login's account, the same in the spelling of GRANT, and the schema.
pub(crate) async fn names(connection: &mut Conn) -> Result<(String, String, String), Error> {
    let names = connection
        .query_first("SELECT CURRENT_USER(), DATABASE()")
        .await?;
    let (account, database): (String, String) = names.unwrap_or_default();
    let (user, host) = account.rsplit_once('@').unwrap_or_default();
    let grantee = format!("{}@{}", quoted(user), quoted(host));
    Ok((account, grantee, database))
}

/// Finds what keeps the agent from seeing lock waits or from cancelling statements. These are only warnings.
pub(crate) async fn rights_on_waits(connection: &mut Conn) -> Result<Vec<Problem>, Error> {
    let (account, grantee, _) = names(connection).await?;
    // Unlike information_schema, this includes the privileges of active roles.
    let grants = rows(connection, "SHOW GRANTS").await?.concat();
    let global = grants
        .iter()
        .filter_map(|grant| grant.strip_prefix("GRANT ")?.split_once(" ON *.* "));
    let global = Vec::from_iter(global.flat_map(|(list, _)| list.split(',').map(str::trim)));
    let has = |any: &[&str]| {
        global
            .iter()
            .any(|one| *one == "ALL PRIVILEGES" || any.contains(one))
    };
    let about = connection.query_first("SELECT VERSION() LIKE '%MariaDB%', @@performance_schema");
    let (is_mariadb, has_schema): (bool, bool) = about.await?.unwrap_or_default();
    let lacks = |code, what: &str, on: &str, why: &str| {
        let fix = format!("GRANT {what} ON {on} TO {grantee}");
        let what = format!("the user {account} lacks {what} on {on}");
        Problem::error(code, what, why, &fix).warning()
    };
    let (mut found, blind) = (Vec::new(), "the agent cannot see who waits for whom");
    if !has(&["PROCESS"]) {
        found.push(lacks(Problem::LOCK_WAITS, "PROCESS", "*.*", blind));
    }
    for table in ["data_lock_waits", "data_locks"].iter().filter(|_| !is_mariadb) {
        let table = format!("performance_schema.{table}");
        match connection
            .query_drop(format!("SELECT 1 FROM {table} WHERE false"))
            .await
        {
            Err(error) if code(&error) == Some(TABLE_ACCESS_DENIED) => {
                found.push(lacks(Problem::LOCK_WAITS, "SELECT", &table, blind))
            }
            read => read?,
        }
    }
    let admin = if is_mariadb {
        "CONNECTION ADMIN"
    } else {
        "CONNECTION_ADMIN"
    };
    if !has(&[admin, "SUPER"]) {
        let why = "if an application logs in as another user, the agent cannot cancel its statement to end a deadlock";
        found.push(lacks(Problem::CANCEL, admin, "*.*", why));
    }
    if !is_mariadb && !has_schema {
        let fix = "SET PERSIST_ONLY performance_schema = ON /* and restart the server */";
        found.push(
            Problem::error(Problem::LOCK_WAITS, "performance_schema = OFF".into(), blind, fix).warning(),
        );
    }
    Ok(found)
}

/// Warns of the tables whose changes cannot be rolled back.
async fn engines(connection: &mut Conn) -> Result<Vec<Problem>, Error> {
    let tables = format!(
        "SELECT table_name, t.engine FROM information_schema.tables t JOIN information_schema.engines e ON e.engine = t.engine \
         WHERE table_schema = DATABASE() AND table_type = 'BASE TABLE' AND e.xa <> 'YES' ORDER BY 1 LIMIT {MAX_NAMED_TABLES}"
    );
    let problem = |(table, engine): (String, String)| {
        let why = "a change to it takes effect at once and cannot be rolled back, so a transaction that changes it fails";
        let fix = format!("ALTER TABLE {} ENGINE = InnoDB", quoted(&table));
        Problem::error("engine", format!("the table {table} uses {engine}"), why, &fix).warning()
    };
    Ok(connection.query_map(tables, problem).await?)
}

/// Finds what XA transactions would do to the server's other tools. These are only warnings.
pub(super) async fn side_effects(connection: &mut Conn) -> Result<Vec<Problem>, Error> {
    let about = connection.query_first("SELECT VERSION() LIKE '%MariaDB%', @@log_bin");
    let (is_mariadb, has_binlog): (bool, bool) = about.await?.unwrap_or_default();
    let mut found = match has_binlog {
        true => binlog_effects(connection).await?,
        false => Vec::new(),
    };
    let unlocked = Problem::error(
        "metadata_locks",
        "in MariaDB, a prepared branch holds no metadata lock".into(),
        "a new trigger misses its rows, so a tool such as pt-online-schema-change can drop them. The agent reports \
         that for the tables of its own schema on which it has a right",
        "/* if you use such a tool, follow docs/operating/tasks.md */",
    );
    found.extend(is_mariadb.then(|| unlocked.warning()));
    Ok(found)
}

async fn binlog_effects(connection: &mut Conn) -> Result<Vec<Problem>, Error> {
    // A unique key without NULL is listed as PRI too, and serves a replica as well.
    let tables = format!(
        "SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE() AND table_type = 'BASE TABLE' \
         AND table_name NOT IN (SELECT table_name FROM information_schema.columns WHERE table_schema = DATABASE() \
         AND column_key = 'PRI') ORDER BY 1 LIMIT {MAX_NAMED_TABLES}"
    );
    let without_key = |table: String| {
        let why = "to find a row, a replica scans the table, waits for the locks of another prepared branch, and stops";
        let fix = format!(
            "ALTER TABLE {} ADD COLUMN row_id BIGINT NOT NULL AUTO_INCREMENT INVISIBLE PRIMARY KEY",
            quoted(&table)
        );
        let what = format!("the table {table} has no primary key");
        Problem::error("primary_key", what, why, &fix).warning()
    };
    let mut found = connection.query_map(tables, without_key).await?;
    found.extend(filter(connection).await?);
    let readers = Problem::error(
        "binlog_readers",
        "the binary log is on, and gets the rows of a branch when it is prepared".into(),
        "a replica that starts from a dump lacks the branches that were prepared then, and a tool for change data capture, \
         such as Debezium, may publish rows that are then rolled back",
        "/* build replicas as in docs/operating/tasks.md; make sure that such a tool waits for XA COMMIT, or publish events \
         with Covenant instead */",
    );
    found.push(readers.warning());
    Ok(found)
}

/// Only a login that may see the state of the binary log sees its filters. MySQL 8.4 knows only the first spelling.
async fn filter(connection: &mut Conn) -> Result<Option<Problem>, Error> {
    for show in ["SHOW BINARY LOG STATUS", "SHOW MASTER STATUS"] {
        let state = match rows(connection, show).await {
            Err(Error::Statement(_)) => continue,
            state => state?.concat(),
        };
        let names = state.get(2..4).unwrap_or_default().concat();
        let problem = Problem::error(
            "binlog_filter",
            "binlog-do-db or binlog-ignore-db is set".into(),
            "an XA transaction whose rows are all filtered out can stop a replica",
            "/* remove it from the option file */",
        );
        return Ok((!names.is_empty()).then(|| problem.warning()));
    }
    Ok(None)
}

pub(super) fn quoted(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_unsafe_setting_is_refused_or_warned_about() {
        for (version, changed, expected) in [
            ("8.0.30", "", ""),
            ("10.11.2-MariaDB-log", "innodb_flush_log_at_trx_commit=3", ""),
            ("8.0.29-log", "", "version!"),
            ("10.6.18-MariaDB", "", "version!"),
            (
                "9.6.0",
                "innodb_flush_log_at_trx_commit=2",
                "innodb_flush_log_at_trx_commit!",
            ),
            ("8.4.2", "sync_binlog=0", "sync_binlog!"),
            ("8.4.2", "sync_binlog=0 log_bin=OFF", ""),
            ("8.4.2", "binlog_format=MIXED", ""),
            ("10.11.2-MariaDB", "binlog_format=MIXED", "binlog_format"),
            ("8.4.2", "xa_detach_on_prepare=OFF", "xa_detach_on_prepare!"),
            (
                "11.8.3-MariaDB",
                "sync_binlog=0 binlog_storage_engine=innodb",
                "sync_binlog binlog_storage_engine",
            ),
            (
                "12.0.2-MariaDB",
                "binlog_format=STATEMENT read_only=NO_LOCK wsrep_on=ON",
                "binlog_format! read_only! wsrep_on!",
            ),
        ] {
            let text = format!(
                "version={version} innodb_flush_log_at_trx_commit=1 log_bin=ON sync_binlog=1 read_only=OFF {changed}"
            );
            let (_, found) = judge(&text.split(' ').filter_map(|pair| pair.split_once('=')).collect());
            let shown = found
                .iter()
                .map(|one| one.code.clone() + if one.refused { "!" } else { "" });
            assert_eq!(Vec::from_iter(shown).join(" "), expected, "{text}");
        }
    }
}
