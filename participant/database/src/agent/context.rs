//! Holds what all tasks of one agent share, for as long as it runs.

use covenant_agent::xa::Tag;

use crate::Database;
use crate::agent::activity::Activity;
use crate::agent::coordinator::Coordinator;
use crate::agent::neighbours::Neighbours;
use crate::stored::triggers::Triggers;

pub(crate) struct Context {
    pub(crate) database: Database,
    pub(crate) coordinator: Coordinator,
    /// The short form of the agent's name, which its branches' ids and its rows have.
    pub(crate) tag: Tag,
    /// What it shares with the agents of other databases on the same server.
    pub(crate) neighbours: Neighbours,
    /// Whether the database has been in use lately.
    pub(crate) activity: Activity,
    /// The commits that a new trigger may have missed. Only MariaDB has any.
    pub(crate) triggers: Triggers,
}
