//! PostgreSQL as a participant, over its own prepared transactions.
//!
//! A program implements its operations in SQL ([`Work`]); [`Postgres`] is the `Resource` that the SDK joins to a
//! coordinator. An operation runs in one transaction, and `PREPARE TRANSACTION` is the forced PREPARED record, so there
//! is no separate log. Everything else that a participant must remember is in the schema `covenant`.
//!
//! ```no_run
//! use covenant_participant::{Branch, Config, Participant};
//! use covenant_postgres::{Answer, Connection, Error, Options, Postgres, Work};
//! use covenant_rules::Name;
//!
//! struct Seats;
//!
//! impl Work for Seats {
//!     /// Takes one seat of the flight that the operation names. The table has CHECK (free >= 0).
//!     async fn perform(&self, connection: &Connection, branch: &Branch) -> Result<Answer, Error> {
//!         let flight = String::from_utf8_lossy(&branch.operation).into_owned();
//!         connection.execute("UPDATE flight SET free = free - 1 WHERE name = $1", &[&flight]).await?;
//!         Ok(Answer::Done)
//!     }
//!
//!     /// There is no `hold` or `release` that needs a transaction of its own.
//!     fn shares(&self, _branch: &Branch) -> bool {
//!         true
//!     }
//! }
//!
//! # async fn start() -> Result<(), Box<dyn std::error::Error>> {
//! let name = Name::new("flights")?;
//! let flights = Postgres::open("postgresql://flights@db/flights", &name, Seats, Options::default()).await?;
//! let handle = Participant::start(Config::new(name, "http://127.0.0.1:7400"), flights.into()).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # The server
//!
//! `max_prepared_transactions` is 0 by default. Set it to the maximum number of transactions in doubt at a time; beyond
//! it branches are refused. One database is one participant. [`Check`] refuses an unsuitable one, at the start and while
//! running; `docs/reference/database-checks.md` lists what it requires, and `docs/operating/postgresql.md` covers
//! passwords and failover.
//! `docs/internals/participants.md` covers backups.
//!
//! A branch in doubt keeps its locks, holds VACUUM back, and survives restarts until its coordinator decides. Never end
//! one by hand with `COMMIT PREPARED` or `ROLLBACK PREPARED`; use `covenant branch resolve`, which asks the coordinator
//! first. A wrong guess is a heuristic mismatch. It is detected when the decision comes, and reported as HEURISTIC
//! COMMIT or ABORT, or only as HAZARD if the participant restarted after a `ROLLBACK PREPARED`.
//!
//! # Conflicts and order (RC8)
//!
//! The database orders branches by the locks that they take, not by the order of the calls. Callers see this:
//!
//! * An operation that needs a row of a branch in doubt waits up to [`LOCK_TIMEOUT_MS`], and is then refused with the
//!   code [`CONFLICT`]. So is one that meets a deadlock or a serialization failure. Nothing is held, and the same
//!   operation may be sent as a new transaction. A deadlock across several databases is usually broken sooner by the
//!   coordinator, and the detail of the victim's NO then begins with `DEADLOCK` and names the cycle.
//! * A NO or READ_ONLY waits for earlier commits and aborts that are still running (up to `EARLIER_CALLS_MS`), and the
//!   operation is then tried again. So money that a caller knows to have arrived can be spent.
//! * A row that is read and not changed is not locked. Read it with `FOR SHARE` or `FOR UPDATE` if the branch depends on it.
//!
//! # Once
//!
//! Each branch writes a row to `covenant.effect` and one to `covenant.committed`. The first prevents a second effect of
//! its transaction for as long as you keep it. The second is deleted once the coordinator can no longer ask about the
//! attempt.

mod audit;
mod branches;
mod check;
mod connect;
mod endings;
mod error;
mod finding;
mod gid;
mod group;
mod history;
mod limits;
mod lock;
pub mod locks;
mod low_water;
mod pool;
mod promises;
mod purpose;
mod resource;
mod rights;
mod schema;
mod sharers;
pub mod sql;
mod start;
mod together;
mod waiting;
mod work;

pub use check::Check;
pub use connect::watch;
pub use error::{CONFLICT, Error, OPERATION_FAILED};
pub use finding::Finding;
pub use limits::{
    ANSWER_TIMEOUT_MS, CONNECT_TIMEOUT_MS, CONNECTIONS, LOCK_TIMEOUT_MS, SILENCE_MS, START_WAIT_MS,
    STATEMENT_TIMEOUT_MS,
};
pub use lock::SessionLock;
pub use pool::Lent;
pub use purpose::Purpose;
pub use resource::{Options, Postgres};
pub use schema::Schema;
pub use work::{Announced, Answer, Connection, Work};
