//! Describes one problem of a database, and finds those among the server's settings.

use std::fmt;

use tokio_postgres::Row;

use crate::purpose::Purpose;

/// The settings that [`of_settings`] reads.
pub(crate) const SETTINGS: &str = "
    SELECT current_setting('server_version_num')::int4, current_setting('fsync'), current_setting('full_page_writes'),
        current_setting('max_prepared_transactions')::int4, current_setting('wal_level')";

const RELOAD: &str = "SELECT pg_reload_conf()";
const RESTART: &str = "/* then restart the server */";

/// One problem of a database.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Finding {
    /// A stable name, such as `fsync` or `row_security`. `docs/reference/database-checks.md` lists them.
    pub code: String,
    /// Whether Covenant refuses to work until it is fixed. Otherwise it logs a warning.
    pub refused: bool,
    /// What was found.
    pub what: String,
    /// Why that is a problem.
    pub why: String,
    /// The SQL statements that fix it, to be run one by one. A step that SQL cannot do is in a comment.
    pub fix: String,
    pub(crate) setting: Option<Setting>,
}

/// A server setting with the wrong value. It becomes the fields of `Error::Setting`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Setting {
    pub(crate) name: &'static str,
    pub(crate) found: String,
    pub(crate) why: &'static str,
    pub(crate) needed: String,
}

impl Finding {
    fn setting(name: &'static str, found: impl ToString, why: &'static str, needed: &str, fix: &str) -> Self {
        let (found, needed) = (found.to_string(), needed.to_owned());
        Self {
            code: name.into(),
            refused: true,
            what: format!("{name} = {found}"),
            why: why.into(),
            fix: fix.into(),
            setting: Some(Setting {
                name,
                found,
                why,
                needed,
            }),
        }
    }

    fn altered(
        name: &'static str,
        found: impl ToString,
        why: &'static str,
        needed: &str,
        then: &str,
    ) -> Self {
        let fix = format!("ALTER SYSTEM SET {name} = {needed}; {then}");
        Self::setting(name, found, why, needed, &fix)
    }

    /// A row of catalog.sql.
    pub(crate) fn of_catalog(row: &Row) -> Self {
        Self {
            code: row.get(0),
            refused: row.get(1),
            what: row.get(2),
            why: row.get(3),
            fix: row.get(4),
            setting: None,
        }
    }

    pub(crate) fn pooler(purpose: Purpose) -> Self {
        let pooler = |why, fix| Self::setting("pool_mode", "transaction", why, "session", fix);
        if purpose.holds_lock() || purpose == Purpose::Agent {
            let why = if purpose.holds_lock() {
                "the pooler shares sessions between clients, so a lock could not keep a second process out"
            } else {
                "the pooler shares sessions between clients, so the agent would lose its settings and statements"
            };
            return pooler(
                why,
                "/* set pool_mode = session in the pooler, or connect to the server itself */",
            );
        }
        let why = "the pooler shares sessions between clients, so Covenant cannot set its timeouts on them";
        let fix = "ALTER ROLE CURRENT_USER SET lock_timeout = '1s'; ALTER ROLE CURRENT_USER SET statement_timeout = '60s'";
        Self {
            refused: false,
            ..pooler(why, fix)
        }
    }

    pub(crate) fn read_only() -> Self {
        let why = "the server is a standby, or default_transaction_read_only is on";
        let fix = "/* name the primary in the address, or: */ SET default_transaction_read_only = off; \
                   ALTER ROLE CURRENT_USER SET default_transaction_read_only = off";
        Self::setting("transaction_read_only", "on", why, "off", fix)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; fix it with: {}", self.what, self.why, self.fix)
    }
}

/// Judges the row of [`SETTINGS`]. `prepared` is the number of prepared transactions that must be possible.
pub(crate) fn of_settings(row: &Row, purpose: Purpose, prepared: usize) -> Vec<Finding> {
    let (version, most): (i32, i32) = (row.get(0), row.get(3));
    let (fsync, full_pages, level): (&str, &str, &str) = (row.get(1), row.get(2), row.get(4));
    let mut found = Vec::new();
    let oldest = if purpose == Purpose::Slot { 14 } else { 13 };
    if version < oldest * 10_000 {
        let needed = format!("{oldest}0000 or more");
        let fix = format!("/* upgrade to PostgreSQL {oldest} or later */");
        found.push(Finding::setting(
            "server_version_num",
            version,
            "it is too old",
            &needed,
            &fix,
        ));
    }
    if fsync == "off" {
        let why = "a power cut could lose commits that were confirmed or published";
        found.push(Finding::altered("fsync", fsync, why, "on", RELOAD));
    }
    if full_pages == "off" {
        let why = "a power cut can corrupt tables, unless the storage never writes part of a page";
        found.push(Finding {
            refused: false,
            ..Finding::altered("full_page_writes", full_pages, why, "on", RELOAD)
        });
    }
    if purpose.prepares() && usize::try_from(most).unwrap_or(0) < prepared {
        let why = "each branch in doubt takes one, so allow as many as may be in doubt at a time";
        let (name, needed) = ("max_prepared_transactions", prepared.to_string());
        found.push(Finding::altered(name, most, why, &needed, RESTART));
    }
    if purpose == Purpose::Slot && level != "logical" {
        let why = "a slot needs logical decoding, which the outbox table does not";
        found.push(Finding::altered("wal_level", level, why, "logical", RESTART));
    }
    found
}
