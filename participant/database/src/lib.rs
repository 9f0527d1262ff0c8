//! The database agent: it votes for, finishes and sweeps the branches that applications prepare in their own database.
//!
//! `covenant serve --database` and `covenant database run` start one agent for each database. The rules are the state
//! machine of `covenant-agent` (protocol.md, section 15). This crate adds the clock, the SQL and the connections:
//!
//! | module | what it does |
//! |---|---|
//! | `supervisor`, `context`, `state` | opens one session after another, and stands by while another agent has the name |
//! | `joining` | carries out the reads and writes of a join |
//! | `other_logs`, `evidence` | store and report what the database remembers of a log that may be lost |
//! | `session` | runs the state machine, combines its requests into statements, tests that the database can commit, and answers operators' lookups |
//! | `locked_out`, `blockers` | finish decided branches while the agent's tables are locked, and say who locks them |
//! | `leaving` | says whether a database may be taken out of the configuration |
//! | `activity` | tells when the agent is idle |
//! | `neighbours`, `glance` | let the agents of one server log in by turns, and ask it once for all that are idle |
//! | `access` | tests a database for a coordinator that may have to take over |
//! | `commands`, `report` | tell the coordinator what the database holds, and take its commands |
//! | `waits`, `own` | report the database's lock waits, and cancel a deadlock's victim |
//! | `coordinator` | calls the coordinator, over the network or inside its process |
//! | `tables` | reads and writes the agent's tables, in SQL that all servers understand |
//! | `snapshot` | reads several databases at one moment, in the process of a reader |
//! | `quiet`, `position` | make a moment without prepared branches, in the process of an operator, and say where it is |
//! | `database`, `connection`, `postgres`, `mysql` | hold what differs between the servers, including the checks |
//!
//! The agent has two tables in the database. Each branch writes a row into that of *proofs*, so a proof is visible exactly
//! when its branch has committed. In that of *marks*, the agent's row says how far it has come in a coordinator's log.
//!
//! *Architecture invariant:* a session never reconnects. If it loses the coordinator or any connection to the database,
//! it ends, and the next one begins with a new state machine and a new Hello. It adds a connection only if that leads to the
//! same server and the same rows. So the agent never raises a mark in a database that the coordinator has not admitted.

mod access;
mod activity;
mod blockers;
mod chain;
mod commands;
mod connection;
mod context;
mod coordinator;
mod database;
mod error;
mod evidence;
mod glance;
mod joining;
mod leaving;
mod locked_out;
mod mysql;
mod need;
mod neighbours;
mod other_logs;
mod own;
mod position;
mod postgres;
mod prepared;
mod problem;
pub mod quiet;
mod reads;
mod report;
mod session;
pub mod snapshot;
mod state;
mod supervisor;
mod tables;
mod triggers;
mod visit;
mod waits;

pub use access::Tester;
pub use coordinator::Route;
pub use covenant_losses::MAX_DATABASES;
pub use database::Database;
pub use error::Error;
pub use problem::{Checked, Problem};
pub use state::State;
pub use supervisor::Handle;
pub use visit::{try_visit, visit};
