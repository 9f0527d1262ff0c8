//! Names the prerequisites of a restore.

/// What an object needs outside its dump. A definer is a user and a host, or a role.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Need {
    /// The login can create this extension of PostgreSQL.
    Extension(String),
    /// The login can use this tablespace of PostgreSQL.
    Tablespace(String),
    /// The login can give objects to this role of PostgreSQL.
    Owner(String),
    /// The triggers of PostgreSQL's constraints are enabled, which no dump shows.
    ConstraintsEnabled,
    /// This definer exists.
    Definer(Vec<String>),
    /// This definer can run its triggers.
    RunTriggers(Vec<String>),
    /// The login can create objects of this definer.
    CreateAs(Vec<String>),
    /// The login can create triggers.
    CreateTriggers,
    /// The login can create events.
    CreateEvents,
    /// The binary log takes the login's triggers and functions.
    LogPrograms,
    /// The binary log takes functions that may write and are not deterministic.
    LogUnsafeFunctions,
}
