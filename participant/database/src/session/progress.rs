//! Stores the position and the low-water mark, unless the database was restored (A22).
//!
//! A dump can be loaded without breaking a connection. A mark that is written over its older one would erase the evidence
//! that the next inventory needs. So each write is a transaction that locks the row, and first checks what the database has.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use covenant_agent::BranchId;
use covenant_rules::{Floor, Incarnation, Lineage, Lsn, UnixMillis, Xid};

use crate::Error;
use crate::connection::Connection;
use crate::tables::{self, Start, Tables};

/// The most proofs that one statement looks for. MariaDB turns a longer list into a temporary table.
const CHUNK: usize = 999;

/// The most proofs that one transaction deletes.
const DELETE_CHUNK: usize = 500;

/// What to store.
pub(super) struct Step {
    /// The coordinator's clock.
    pub(super) now: UnixMillis,
    pub(super) position: Lsn,
    pub(super) low_water: Floor,
    /// The branches that this session has seen committed, between the stored mark and the new one.
    pub(super) proven: Vec<(BranchId, Xid)>,
}

pub(super) struct Progress {
    tables: Tables,
    identity: Lineage,
    pub(super) max_silence: Duration,
    pub(super) incarnation: Incarnation,
    /// A position and a low-water mark that the database has certainly stored.
    stored: Mutex<(Lsn, Floor)>,
    /// The proofs that the inventory found, until the mark has been raised. Whoever writes holds this lock.
    inherited: tokio::sync::Mutex<Vec<BranchId>>,
}

impl Progress {
    pub(super) fn new(
        tables: Tables,
        identity: Lineage,
        start: Start,
        inherited: Vec<BranchId>,
        max_silence: Duration,
    ) -> Self {
        Self {
            tables,
            identity,
            max_silence,
            incarnation: start.incarnation,
            stored: Mutex::new((start.position, start.marks.low_water)),
            inherited: inherited.into(),
        }
    }

    pub(super) fn stored(&self) -> MutexGuard<'_, (Lsn, Floor)> {
        self.stored.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) async fn check_not_restored(&self, connection: &mut Connection) -> Result<(), Error> {
        let stored = *self.stored();
        self.check_marks(stored, self.tables.start(connection).await?)?;
        Error::unless_unchanged(tables::describe(connection).await?.1 == self.identity)
    }

    /// Compares the row with what was stored before it was read.
    pub(super) fn check_marks(
        &self,
        (position, mark): (Lsn, Floor),
        start: Option<Start>,
    ) -> Result<(), Error> {
        let start = start.filter(|start| start.incarnation == self.incarnation);
        let start = start.ok_or(Error::Replaced)?;
        // The position rises even while a hazard holds the mark back.
        Error::unless_unchanged(start.position >= position && start.marks.low_water >= mark)
    }

    /// Returns whether the database has the step's mark now. It has not while a dump is being loaded.
    pub(super) async fn store(&self, connection: &mut Connection, step: &Step) -> Result<bool, Error> {
        let mut inherited = self.inherited.lock().await;
        let (position, mark) = *self.stored();
        if step.position <= position && step.low_water <= mark {
            return self.check_not_restored(connection).await.map(|()| true);
        }
        // A dump that is older than the last write has an older row. A newer one can lack only these commits.
        let mut expected = Vec::new();
        if mark < step.low_water {
            let unmarked = step.proven.iter().filter(|(_, xid)| !xid.is_below(mark));
            expected.extend(unmarked.map(|(branch, _)| branch).chain(&*inherited).cloned());
        }
        let write = async |connection: &mut Connection| {
            self.tables.lock(connection).await?;
            self.check_not_restored(connection).await?;
            for branches in expected.chunks(CHUNK) {
                let has_all = connection.has_proofs(&self.tables.ids(branches)).await?;
                Error::unless_unchanged(has_all)?;
            }
            let may_rise = expected.is_empty() || !connection.is_loading_dump().await?;
            let next = (
                position.max(step.position),
                if may_rise { mark.max(step.low_water) } else { mark },
            );
            self.tables.store(connection, next, step.now).await.map(|()| next)
        };
        let next = connection.in_transaction(self.max_silence, write).await?;
        *self.stored() = next;
        if mark < next.1 {
            *inherited = Vec::new();
        }
        Ok(step.low_water <= next.1)
    }

    /// Deletes proofs below the stored mark (A10). A dump that was loaded since has an older mark and needs its proofs,
    /// so the deletion commits only if the row still has this one.
    pub(super) async fn delete_proofs(
        &self,
        connection: &mut Connection,
        branches: &[BranchId],
    ) -> Result<(), Error> {
        let stored = *self.stored();
        for chunk in branches.chunks(DELETE_CHUNK) {
            let delete = async |connection: &mut Connection| {
                connection.delete_proofs(&self.tables.ids(chunk)).await?;
                self.check_marks(stored, self.tables.start(connection).await?)
            };
            connection.in_transaction(self.max_silence, delete).await?;
        }
        Ok(())
    }
}
