//! The database agent: it votes for, finishes and sweeps the branches that applications prepare in their own database.
//!
//! `covenant serve --database` and `covenant database run` start one agent for each database. The rules are the state
//! machine of `covenant-agent` (protocol.md, section 15). This crate adds the clock, the SQL and the connections:
//!
//! | module | what it does |
//! |---|---|
//! | `servers` | holds what differs between PostgreSQL and MySQL, including the checks |
//! | `stored` | reads and writes the agent's tables, in SQL that all servers understand |
//! | `agent` | joins the coordinator, runs the state machine in one session after another, and reports |
//! | `operator` | reads several databases at one moment and makes quiet points, in the process of an operator |
//!
//! The agent has two tables in the database. Each branch writes a row into that of *proofs*, so a proof is visible exactly
//! when its branch has committed. In that of *marks*, the agent's row says how far it has come in a coordinator's log.
//!
//! *Architecture invariant:* a session never reconnects. If it loses the coordinator or any connection to the database,
//! it ends, and the next one begins with a new state machine and a new Hello. It adds a connection only if that leads to the
//! same server and the same rows. So the agent never raises a mark in a database that the coordinator has not admitted.

mod agent;
mod error;
mod operator;
mod problem;
mod servers;
mod stored;

pub use agent::access::Tester;
pub use agent::coordinator::Route;
pub use agent::state::State;
pub use agent::supervisor::Handle;
pub use covenant_losses::MAX_DATABASES;
pub use error::Error;
pub use operator::visit::{try_visit, visit};
pub use operator::{quiet, snapshot};
pub use problem::{Checked, Problem};
pub use servers::database::Database;
