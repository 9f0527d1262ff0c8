//! What an agent finds in its database: the ids of branches, and its own marks.

use covenant_rules::{Floor, Lineage, TransactionId, UnixMillis};

/// The content of a branch's XA id. It has everything that an agent needs to ask about the branch.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct BranchId {
    /// The random name of the coordinator's log. Only that log can decide the branch.
    pub log: Lineage,
    /// The random id that the application gave to the transaction.
    pub transaction_id: TransactionId,
    /// When the application began the transaction.
    pub created: UnixMillis,
    /// After this time, a sweep may abort the transaction if it is still undecided.
    pub deadline: UnixMillis,
    /// Tells the branches of one transaction apart. A retried call to a service prepares a second branch in the same database.
    pub number: u64,
}

/// What an agent stores in its database for one coordinator log. A *mark* is a place in the order of that log's
/// *attempts*, the single runs of its transactions. Both only rise, unless the database is restored.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Marks {
    /// The database has every commit below it, or the coordinator has listed the loss. So the *proofs*, the rows that
    /// show which branches have committed, may be gone below it.
    pub low_water: Floor,
    /// A mark above every attempt whose commit the agent has acknowledged to the coordinator. The agent reports it when
    /// it joins, so that a database that was restored from an old copy is refused.
    pub promised: Floor,
}
