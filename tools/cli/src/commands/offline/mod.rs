//! Reads the log of a stopped server, for the commands `log`, `backup` and `restore`.

mod record;
mod report;
mod scratch;
mod stopped;

pub(crate) use report::Report;
pub(crate) use scratch::Scratch;
pub(crate) use stopped::{DirectoryArgs, INTERRUPTED, StoppedLog, interrupted};
