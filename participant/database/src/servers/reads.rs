//! Describes what the agent's reads give on every server.
//!
//! A *proof* is the row that a branch commits with its work. The agent's *marks* say how far the database has come in a
//! coordinator's log.

use std::collections::HashSet;

use covenant_agent::Marks;
use covenant_rules::Floor;

/// The columns of an agent's row of marks.
pub(crate) const START: &str =
    "incarnation, bits, log_position, low_counter, low_seq, promised_counter, promised_seq";

/// For each branch, whether it is prepared and, if so, whether this login may finish it.
pub(crate) type Listed = Vec<Option<bool>>;

/// Names a running server, by the rows of a query. Several may be behind one address, at once or after a failover.
pub(crate) type Instance = Vec<Vec<String>>;

/// The primary key of an agent's row of marks. Both parts have only hex digits, so they are safe in SQL.
pub(crate) struct RowKey {
    pub(crate) tag: String,
    pub(crate) log: String,
}

/// What one snapshot shows of an agent's marks and of some proofs.
#[derive(Default)]
pub(crate) struct Proofs {
    /// They are the lowest possible ones if there is no row.
    pub(crate) marks: Marks,
    /// The XA ids of the proofs.
    pub(crate) found: HashSet<String>,
}

/// What is known of a branch after a statement that commits it or rolls it back. An OK is not always enough.
pub(crate) enum Finished<P> {
    /// It may still be prepared.
    Unsure,
    /// It is certainly no longer prepared. Its proof may have been read in the same round trip.
    Gone(Option<P>),
}

/// Reads the last four of the [`START`] columns.
pub(crate) fn marks([low_counter, low_seq, counter, seq]: [u64; 4]) -> Marks {
    Marks {
        low_water: Floor {
            counter: low_counter,
            seq: low_seq,
        },
        promised: Floor { counter, seq },
    }
}

impl<P> Finished<P> {
    pub(crate) fn new(is_gone: bool, proofs: Option<P>) -> Self {
        if is_gone { Self::Gone(proofs) } else { Self::Unsure }
    }
}
