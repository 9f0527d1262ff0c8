//! Checks the rights that dumping and loading need in MySQL and MariaDB.

use mysql_async::Conn;
use mysql_async::prelude::Queryable;

use super::check::{TABLE_ACCESS_DENIED, names, quoted};
use super::{code, rows};
use crate::Error;
use crate::servers::need::Need;

const DATABASE_ACCESS_DENIED: u16 = 1044;
const PRIVILEGE_NEEDED: u16 = 1227;
const BINLOG_NEEDS_SUPER: u16 = 1419;
const NO_SUCH_DEFINER: &str = "1449";

/// The server checks the rights of these statements before it looks for the object, which does not exist.
const TRIGGER_PROBE: &str =
    "CREATE TRIGGER covenant_probe BEFORE INSERT ON covenant_no_such_table FOR EACH ROW DO 1";
const EVENT_PROBE: &str = "EVENT covenant_no_such_event DISABLE";

const TRUST: &str = "run SET GLOBAL log_bin_trust_function_creators = ON";

/// Those of the rights that these lines of SHOW GRANTS do not give on the whole schema.
async fn lacking<'a>(
    connection: &mut Conn,
    grants: &[String],
    rights: &[&'a str],
) -> Result<Vec<&'a str>, Error> {
    let mut lacking = rights.to_vec();
    for grant in grants {
        let parts = grant
            .strip_prefix("GRANT ")
            .and_then(|rest| rest.split_once(".* TO ")?.0.split_once(" ON "));
        let Some((list, schemas)) = parts else { continue };
        let matches = connection.exec_first("SELECT DATABASE() LIKE ?", (schemas.trim_matches(['`', '"']),));
        if matches.await? == Some(true) || schemas == "*" {
            let has = |right| {
                list.split(',')
                    .any(|one| [right, "ALL PRIVILEGES"].contains(&one.trim()))
            };
            // Whoever may read all schemas also sees all routines.
            lacking.retain(|right| !(has(right) || *right == "EXECUTE" && schemas == "*" && has("SELECT")));
        }
    }
    Ok(lacking)
}

/// Fails unless the login has the rights for a dump on the whole schema.
pub(crate) async fn check_sees_all(connection: &mut Conn) -> Result<(), Error> {
    let (account, grantee, database) = names(connection).await?;
    let grants = rows(connection, "SHOW GRANTS").await?.concat();
    let needed = ["SELECT", "SHOW VIEW", "TRIGGER", "EVENT", "EXECUTE"];
    let lacking = lacking(connection, &grants, &needed).await?;
    let hidden = "SELECT IF(VERSION() LIKE '%MariaDB%', 'SELECT ON mysql.proc', 'SHOW_ROUTINE ON *.*') \
        FROM information_schema.routines WHERE routine_schema = DATABASE() AND routine_definition IS NULL LIMIT 1";
    if let Some(right) = connection.query_first::<String, _>(hidden).await? {
        return Err(Error::Statement(format!(
            "{account} cannot read the routines of other users; run GRANT {right} TO {grantee}"
        )));
    }
    let (rights, on) = (lacking.join(", "), quoted(&database));
    let why = format!(
        "a dump by {account} could lack tables, triggers or routines; run GRANT {rights} ON {on}.* TO {grantee}"
    );
    lacking.is_empty().ok_or(Error::Statement(why))
}

/// Runs a statement that cannot succeed, and returns its error if that has one of these codes.
async fn refusal(connection: &mut Conn, probe: &str, codes: &[u16]) -> Result<Option<Error>, Error> {
    match connection
        .query_drop(probe)
        .await
        .map_err(|error| (code(&error), error))
    {
        Err((None, error)) => Err(error.into()),
        Err((Some(code), error)) if codes.contains(&code) => Ok(Some(error.into())),
        _ => Ok(None),
    }
}

/// Says why the server or the login does not meet a need, and what to do.
pub(crate) async fn unmet(connection: &mut Conn, need: &Need) -> Result<Option<String>, Error> {
    let account = |parts: &[String]| Vec::from_iter(parts.iter().map(|part| quoted(part))).join("@");
    let as_definer = |parts| format!("ALTER DEFINER = {} {EVENT_PROBE}", account(parts));
    Ok(match need {
        Need::CreateAs(definer) => {
            let found = refusal(connection, &as_definer(definer), &[PRIVILEGE_NEEDED]).await?;
            found.map(|why| {
                format!(
                    "the login cannot create objects of the definer {} ({why})",
                    account(definer)
                )
            })
        }
        Need::Definer(definer) => {
            refusal(
                connection,
                &format!("SET sql_notes = 1; {}", as_definer(definer)),
                &[],
            )
            .await?;
            let notes = rows(connection, "SHOW WARNINGS").await?;
            let is_missing = notes.iter().any(|note| note[1] == NO_SUCH_DEFINER);
            is_missing.then(|| {
                format!(
                    "the server lacks the definer {}; create it with its grants",
                    account(definer)
                )
            })
        }
        Need::RunTriggers(definer) => cannot_run_triggers(connection, &account(definer)).await?,
        Need::CreateTriggers => {
            let found = refusal(connection, TRIGGER_PROBE, &[TABLE_ACCESS_DENIED]).await?;
            found.map(|_| "the login cannot create triggers; grant it TRIGGER".into())
        }
        Need::CreateEvents => {
            let found = refusal(
                connection,
                &format!("ALTER {EVENT_PROBE}"),
                &[DATABASE_ACCESS_DENIED],
            )
            .await?;
            found.map(|_| "the login cannot create events; grant it EVENT".into())
        }
        Need::LogPrograms => {
            let found = refusal(connection, TRIGGER_PROBE, &[BINLOG_NEEDS_SUPER]).await?;
            found.map(|_| format!("with a binary log, only a login with SUPER can create triggers and functions; use one, or {TRUST}"))
        }
        Need::LogUnsafeFunctions => {
            let refuses = connection
                .query_first("SELECT @@log_bin AND NOT @@log_bin_trust_function_creators")
                .await?;
            (refuses == Some(true)).then(|| format!("with a binary log, the server refuses a function that is not declared DETERMINISTIC; {TRUST}"))
        }
        Need::Extension(_) | Need::Tablespace(_) | Need::Owner(_) | Need::ConstraintsEnabled => None,
    })
}

async fn cannot_run_triggers(connection: &mut Conn, definer: &str) -> Result<Option<String>, Error> {
    let grants = match rows(connection, &format!("SHOW GRANTS FOR {definer}")).await {
        // The account does not exist, or the login may not see it.
        Err(Error::Statement(_)) => return Ok(None),
        grants => grants?.concat(),
    };
    // A role or a grant on single tables may give the right too.
    let is_certain = grants.iter().all(|grant| grant.contains(".* TO "));
    let cannot = is_certain && !lacking(connection, &grants, &["TRIGGER"]).await?.is_empty();
    Ok(cannot.then(|| format!("the definer {definer} cannot run its triggers; grant it TRIGGER on the database, and what they use")))
}
