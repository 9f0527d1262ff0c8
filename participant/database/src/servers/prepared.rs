//! Describes one entry of a server's list of prepared transactions.

use covenant_agent::xa::{Tag, XaId};

/// A transaction that is prepared in the database.
pub(crate) enum Prepared {
    /// A branch of any Covenant coordinator.
    Branch(XaId),
    /// Another program's, with the database's own id.
    Other(String),
}

impl Prepared {
    /// The branches among them that belong to the agent with this tag, of any log.
    pub(crate) fn with_tag(all: &[Self], tag: Tag) -> impl Iterator<Item = &XaId> {
        all.iter().filter_map(move |one| match one {
            Self::Branch(id) if id.tag == tag => Some(id),
            Self::Branch(_) | Self::Other(_) => None,
        })
    }
}
