//! Checks a branch in MySQL or MariaDB, writes its proof, and prepares it.

use mysql_async::consts::StatusFlags;

use super::super::errors::own_failure;
use super::MySqlSession;
use crate::Error;

/// The warning of a rollback after a change of a table without transactions. MariaDB also gives it for a temporary table.
pub(super) const NOT_ROLLED_BACK: u16 = 1196;

impl MySqlSession {
    /// An SQL expression that gives this text in the agent's database, and NULL in any other. No column accepts that,
    /// so a key or a proof is never written into the wrong database.
    pub(super) fn if_matches(&self, text: &str) -> String {
        let database = match &self.home {
            Some(home) => format!(
                "X'{}'",
                String::from_iter(home.bytes().map(|byte| format!("{byte:02x}")))
            ),
            None => "DATABASE()".to_owned(),
        };
        let matches =
            |identity| format!(" WHERE LEFT(SHA2(CONCAT(seed, {database}), 256), 32) = '{identity:032x}'");
        format!(
            "(SELECT '{text}' FROM {}{})",
            self.table("identity"),
            self.plan.identity.map(matches).unwrap_or_default()
        )
    }

    /// Checks the tables that were changed, and runs more statements in the same round trip, whatever the check finds.
    /// Returns whether temporary tables have explained a warning.
    pub(super) async fn check_and(&mut self, more: fn(&Self) -> String) -> Result<bool, Error> {
        let sql = |session: &mut Self| {
            let (deletions, more) = (session.delete_rows(), more(session));
            format!("{deletions}SAVEPOINT covenant; ROLLBACK TO covenant; SHOW WARNINGS{more}")
        };
        let mut has_warned = false;
        let result = self.at_home(sql, &mut has_warned).await;
        if let Some(lasting) = self.lasting_change(has_warned).await {
            return Err(lasting);
        }
        result.map_err(|error| own_failure(&self.plan.database, error))?;
        Ok(has_warned)
    }

    /// The partial effect that a rollback has warned of, unless temporary tables explain the warning.
    pub(super) async fn lasting_change(&mut self, has_warned: bool) -> Option<Error> {
        let conn = self.conn.as_mut().filter(|_| has_warned)?;
        let why = self.statements.lasting_change(conn).await?;
        Some(Error::NotAtomic {
            database: self.plan.database.to_string(),
            message: format!("{why}; convert it with ALTER TABLE ... ENGINE = InnoDB"),
            reason: "NOT_TRANSACTIONAL",
        })
    }

    /// Further statements that prove and prepare the branch.
    fn preparing(&self) -> String {
        let (id, xid, restore) = (&self.plan.id, &self.xid, self.restore());
        let (deadline, name) = (id.branch.deadline, self.if_matches(&id.to_string()));
        format!(
            "; INSERT INTO {} VALUES ({deadline}, {name}); \
             XA END {xid}; /*M! SET STATEMENT pseudo_slave_mode = 1 FOR */ XA PREPARE {xid}{restore}",
            self.table("proof")
        )
    }

    pub(super) async fn try_prepare(&mut self) -> Result<(), Error> {
        if self.statements.may_have_temporary_tables() {
            let drops = match self.check_and(|_| String::new()).await? {
                true => self.statements.drops(&self.plan.database)?,
                false => String::new(),
            };
            self.run(|session| format!("{drops}DO 0{}", session.preparing()))
                .await?;
        } else {
            self.check_and(Self::preparing).await?;
        }
        let status = self.conn().last_ok_packet().map(|ok| ok.status_flags());
        if status.is_none_or(|status| status.contains(StatusFlags::SERVER_STATUS_IN_TRANS)) {
            return Err(Error::Setup(format!(
                "{} keeps a prepared transaction attached to its session, so its agent cannot finish it safely; use MariaDB 10.11 or later, or MySQL 8.0.30 or later with xa_detach_on_prepare = ON",
                self.plan.database
            )));
        }
        Ok(())
    }
}
