//! Helpers shared by the `covenant` command and its libraries: errors, output, parsing and child processes.

pub mod child;
pub mod csv;
pub mod exit;
pub mod ledger_client;
pub mod object;
pub mod operation;
pub mod output;
pub mod parse;
pub mod progress;
pub mod secrets;
pub mod stop;
pub mod table;
pub mod temp_dir;

use std::time::Duration;

/// How long a call that only reads is retried.
pub const READ_TIMEOUT: Duration = Duration::from_secs(2);
