//! Helpers shared by the `covenant` command and its libraries: errors, output, parsing and child processes.

pub mod child;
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
pub mod text_file;

use std::time::Duration;

/// How long a call that only reads is retried.
pub const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The former name of [`READ_TIMEOUT`].
#[deprecated(note = "use `READ_TIMEOUT`")]
pub const READ_PATIENCE: Duration = READ_TIMEOUT;
