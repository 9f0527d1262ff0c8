//! The trait by which a program gives its operations as SQL.

use std::future::Future;

use covenant_participant::{Branch, Event};
use covenant_rules::{NoReason, UnixMillis};
pub use deadpool_postgres::ClientWrapper as Connection;

use crate::Error;

/// What came of an operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// It is done in the open transaction, and can be committed.
    Done,
    /// It cannot be done; whatever it did is rolled back.
    No(NoReason),
    /// It changes nothing (P5); the transaction is rolled back.
    ReadOnly,
}

/// A branch as it was announced: what the database can be asked of it while its own transaction cannot be seen.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Announced {
    /// The branch, as it was asked for.
    pub branch: Branch,
    /// Since when, on the wall clock of the server.
    pub since: UnixMillis,
}

/// The operations of a participant.
///
/// Only [`perform`](Work::perform) is required. Every method is given a connection with an open transaction, and never
/// ends that: no `BEGIN`, `COMMIT`, `ROLLBACK`, and nothing that PostgreSQL cannot prepare (temporary tables, `LISTEN`, `UNLISTEN`,
/// `NOTIFY` and `pg_notify` even in a trigger, cursors `WITH HOLD`): that is a NO. Notify in [`release`](Work::release) instead.
/// Errors are returned as they come with `?`: a conflict with another transaction then becomes a NO that
/// says so, and a lost connection the same call again. After an error of the database the transaction can do nothing more.
///
/// A prepared branch keeps the rows that it wrote locked until it is decided. Where others must go on meanwhile, write new
/// rows in `perform` instead of changing shared ones, take what must not be promised twice in [`hold`](Work::hold), and
/// bring it to its end in [`release`](Work::release).
pub trait Work: Send + Sync + 'static {
    /// Makes or changes the tables of the work. Called once at every start, before anything else, outside a transaction.
    ///
    /// # Errors
    /// The participant does not start.
    fn migrate(&self, _connection: &Connection) -> impl Future<Output = Result<(), Error>> + Send {
        async { Ok(()) }
    }

    /// Takes what the branch needs, in a short transaction that is committed before the branch's own: others see it.
    ///
    /// # Errors
    /// As [`Work::perform`].
    fn hold(
        &self,
        _connection: &Connection,
        _branch: &Branch,
    ) -> impl Future<Output = Result<Answer, Error>> + Send {
        async { Ok(Answer::Done) }
    }

    /// Does the operation in the transaction that will be prepared: all of it becomes visible when the branch commits, or
    /// nothing ever.
    ///
    /// # Errors
    /// What the database says; it becomes a NO, or the same call again.
    fn perform(
        &self,
        connection: &Connection,
        branch: &Branch,
    ) -> impl Future<Output = Result<Answer, Error>> + Send;

    /// The events that go with the YES for this operation: the same every time, without blocking. An event that depends on
    /// rows belongs in an outbox instead, written by [`Work::perform`].
    fn events(&self, _operation: &[u8]) -> Vec<Event> {
        Vec::new()
    }

    /// Ends what [`Work::hold`] took, after the branch has: once, in a short transaction of its own.
    ///
    /// # Errors
    /// It is called again.
    fn release(
        &self,
        _connection: &Connection,
        _announced: &Announced,
        _committed: bool,
    ) -> impl Future<Output = Result<(), Error>> + Send {
        async { Ok(()) }
    }
}
