//! Backs up and restores a whole site: the coordinator's log and its databases, from one moment (N8 to N11).
//!
//! [`Backup`] and [`Restore`] are the two commands. The databases' own programs write and load the dumps, and all that
//! differs between the servers is in `postgres` and `mysql`.

mod backup;
mod check;
pub mod databases;
mod dump;
mod load;
pub mod log_file;
mod manifest;
mod missing;
mod mysql;
mod outline;
mod points;
mod postgres;
mod programs;
mod report;
mod restore;
mod target;

pub use backup::Backup;
pub use manifest::NAME as MANIFEST;
pub use programs::dump_warning;
pub use restore::Restore;
