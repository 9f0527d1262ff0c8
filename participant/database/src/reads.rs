//! Describes what the agent's reads give on every server.

/// The columns of an agent's row of marks.
pub(crate) const START: &str =
    "incarnation, bits, log_position, low_counter, low_seq, promised_counter, promised_seq";

/// For each branch, whether it is prepared and, if so, whether this login may finish it.
pub(crate) type Listed = Vec<Option<bool>>;

/// The four numbers of an agent's marks, and the ids of proofs, from one snapshot.
pub(crate) type Proofs = ([u64; 4], Vec<String>);
