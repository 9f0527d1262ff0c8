//! Reads the kind of a database's server from the text that lists show for it. Messages have no other field for that.

use crate::xa::RESOURCE_SERVER;

/// What a database in a coordinator's list runs on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServerKind {
    /// PostgreSQL.
    Postgres,
    /// MySQL or MariaDB, or a server that its agent has not reached yet.
    MySql,
    /// An XA resource, which has no agent.
    Resource,
}

impl ServerKind {
    /// Reads a text such as `PostgreSQL 18.1`.
    #[must_use]
    pub fn of(server: &str) -> Self {
        match server {
            RESOURCE_SERVER => Self::Resource,
            _ if server.starts_with("PostgreSQL") => Self::Postgres,
            _ => Self::MySql,
        }
    }
}
