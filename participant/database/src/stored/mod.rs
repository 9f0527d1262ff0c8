//! Reads and writes what the agent keeps in a database, in SQL that all servers understand.

pub(crate) mod chain;
pub(crate) mod evidence;
pub(crate) mod tables;
pub(crate) mod triggers;
