//! Starts, runs and stops a coordinator, and prepares a log that was restored.
//!
//! Only the owner of the log runs the loop, and only after it has replayed the whole log.

pub(crate) mod incarnation;
pub(crate) mod restore;
pub(crate) mod server;
pub(crate) mod site;
mod standby;
