//! Runs a bank on PostgreSQL, MariaDB and MySQL under faults: `chaos --databases`.
//!
//! Clients send transfers to the *front* service, which runs each once for its key and calls the *back* service. Both have
//! two replicas. The agent of one database is inside the coordinator, the next has two processes, and the third has one.
//!
//! Every connection passes a proxy that knows the steps of a transaction (the module `traps`). One series of faults strikes at those
//! steps, and another at random times. After each round of faults comes a quiet phase, which measures how long branches stay
//! prepared. In the end the checker compares every answer with the databases, before and after a kill of everything.

mod bank;
mod checker;
mod clients;
mod faults;
mod run;
pub mod service;
mod system;
mod takeovers;
mod traps;
mod watch;
mod wire;

pub(super) use run::carry_through;
