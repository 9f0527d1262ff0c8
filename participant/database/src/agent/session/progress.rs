//! Carries out the checks and writes that `covenant_agent::progress` plans (A22).
//!
//! The agent's row has the highest *position*, or record number, of the coordinator's log that it has heard of, and the
//! *low-water mark*, below which the database has every commit. Both only rise, unless the database is restored.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use covenant_agent::progress::{Plan, Progress, Reading, Stored};
use covenant_rules::{Floor, Lsn, UnixMillis};

use crate::Error;
use crate::servers::connection::Connection;
use crate::stored::chain;
use crate::stored::tables::{self, Tables};

/// The most proofs that one statement looks for. MariaDB turns a longer list into a temporary table.
const CHUNK: usize = 999;

/// What to store. The default stores nothing, and so only checks.
#[derive(Clone, Copy, Default)]
pub(super) struct Step {
    /// The coordinator's clock.
    pub(super) now: UnixMillis,
    pub(super) position: Lsn,
    pub(super) low_water: Floor,
}

/// Writes the agent's row of marks, and never into a database that has gone back.
pub(super) struct Writer {
    tables: Tables,
    /// How long the server lets the agent be silent in a transaction, before it ends the session and frees the locks.
    pub(super) max_silence: Duration,
    rules: Mutex<Progress>,
    /// Whoever carries out a plan holds this lock.
    turn: tokio::sync::Mutex<()>,
}

impl Writer {
    pub(super) fn new(tables: Tables, rules: Progress, max_silence: Duration) -> Self {
        Self {
            tables,
            max_silence,
            rules: rules.into(),
            turn: ().into(),
        }
    }

    pub(super) fn rules(&self) -> MutexGuard<'_, Progress> {
        self.rules.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What any later read of the row must have at least.
    pub(super) fn stored(&self) -> Stored {
        self.rules().stored()
    }

    /// Fails unless this connection leads to the session's database, with at least what the session has stored.
    pub(super) async fn check_not_restored(&self, connection: &mut Connection) -> Result<(), Error> {
        let stored = self.stored();
        stored.check(self.tables.start(connection).await?)?;
        Ok(stored.check_identity(tables::describe(connection).await?.1)?)
    }

    /// Reads the row, and looks for the proofs of the commits that were acknowledged since the last write.
    async fn read(&self, connection: &mut Connection, plan: &Plan) -> Result<Reading, Error> {
        let mut has_expected = true;
        for branches in plan.expected.chunks(CHUNK) {
            has_expected &= connection.has_proofs(&self.tables.ids(branches)).await?;
        }
        Ok(Reading {
            has_expected,
            row: self.tables.start(connection).await?,
            identity: tables::describe(connection).await?.1,
            is_loading_dump: !plan.expected.is_empty() && connection.is_loading_dump().await?,
        })
    }

    /// Checks that the database has not gone back, and raises the position and the mark as far as the step has higher
    /// ones.
    pub(super) async fn store(&self, connection: &mut Connection, step: Step) -> Result<(), Error> {
        let _turn = self.turn.lock().await;
        let plan = self.rules().plan(step.position, step.low_water);
        if !plan.writes() {
            return Ok(plan.decide(self.read(connection, &plan).await?).map(drop)?);
        }
        let write = async |connection: &mut Connection| {
            self.tables.lock(connection).await?;
            let write = plan.decide(self.read(connection, &plan).await?)?;
            self.tables.store(connection, write, step.now).await?;
            Ok(write)
        };
        let written = connection.in_transaction(self.max_silence, write).await?;
        self.rules().note_written(&plan, written);
        Ok(())
    }

    /// Adds a step to the chain although no mark has risen, because the database may have had commits of its own (N11).
    pub(super) async fn advance_chain(&self, connection: &mut Connection) -> Result<(), Error> {
        if let Connection::Postgres(_) = connection {
            return Ok(());
        }
        if connection
            .rows("SELECT 1 FROM DUAL WHERE @@log_bin")
            .await?
            .is_empty()
        {
            return Ok(());
        }
        let (_turn, step) = (self.turn.lock().await, chain::advance(self.tables.tag));
        self.guarded(connection, async |connection| connection.execute(&step).await)
            .await
    }

    /// Makes a change that commits only if the agent's row has not gone back. So it never deletes the proofs of a dump
    /// that was loaded meanwhile, which the next inventory needs.
    pub(super) async fn guarded(
        &self,
        connection: &mut Connection,
        change: impl AsyncFnOnce(&mut Connection) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let stored = self.stored();
        let checked = async |connection: &mut Connection| {
            change(connection).await?;
            Ok(stored.check(self.tables.start(connection).await?).map(drop)?)
        };
        connection.in_transaction(self.max_silence, checked).await
    }
}
