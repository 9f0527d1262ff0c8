//! Transactions over an application's own SQL, with real database servers.
//!
//! They use PostgreSQL and MariaDB. `tests/scripts/mysql-versions` runs them with MySQL in the place of MariaDB.

mod agent;
mod agent_cost;
mod agent_setup;
mod deadlocks;
mod demo;
mod guide;
mod health;
mod hosted;
mod leftovers;
mod locks;
mod losses;
mod maintenance;
mod many;
mod operators;
mod production;
mod restores;
mod rust;
mod servers;
mod snapshots;
mod takeovers;
