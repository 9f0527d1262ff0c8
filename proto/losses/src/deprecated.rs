//! Keeps the released signatures that newer ones have replaced.

use covenant_rules::coordinator::{Coordinator, Execute};
use covenant_rules::{Floor, Lineage, Lsn, Name, UnixMillis, Xid};

use crate::*;

/// The fields of a [`LogsReport`].
#[deprecated(note = "use `LogsReport`")]
pub type Remembered = (Vec<(Lineage, Remains)>, Option<(Lineage, Vec<Evidence>)>);

/// As [`next_attempts`].
#[deprecated(note = "use `next_attempts`")]
#[must_use]
pub fn attempts_to_compare(
    machine: &Coordinator,
    _database: (&Name, Lineage),
    (log, mark, after): (Lineage, Floor, Option<Xid>),
    archived: impl Iterator<Item = Xid>,
    most: usize,
) -> Vec<Xid> {
    next_attempts(machine, log, mark, after, archived, most)
}

impl Inventory {
    /// Takes the fields of a [`Report`], and the result of [`known_since`].
    #[deprecated(note = "use `LossMachine::inventory`")]
    #[must_use]
    pub fn new(
        machine: &Coordinator,
        (database, identity): (Name, Lineage),
        (low_water, position, known_since): (Floor, Lsn, Option<UnixMillis>),
        (missing, first_omitted): (Vec<Missing>, Option<&Missing>),
        lacks_newest: bool,
    ) -> Self {
        let first_omitted = first_omitted.cloned();
        let report = Report {
            identity,
            low_water,
            position,
            missing,
            first_omitted,
            lacks_newest,
        };
        Self::of(machine, &database, &report, known_since)
    }
}

impl LossMachine {
    /// As [`LossMachine::compare_logs`].
    #[deprecated(note = "use `compare_logs`")]
    #[expect(deprecated, reason = "it takes the released type")]
    pub fn other_logs(
        &mut self,
        facts: Facts<'_>,
        name: &Name,
        (mut logs, evidence): Remembered,
        is_first: bool,
    ) -> Option<Vec<LossRecord>> {
        let (joining, evidence) = evidence.unzip();
        logs.truncate(evidence.as_ref().map_or(usize::MAX, Vec::len));
        let lineages = logs.iter().map(|(log, _)| *log);
        let report = LogsReport {
            evidence: lineages.zip(evidence.unwrap_or_default()).collect(),
            logs,
            joining,
            is_first,
        };
        self.compare_logs(facts, name, report)
    }

    /// As [`LossMachine::claim_keys`].
    ///
    /// # Errors
    /// If an earlier transaction may have used one of the keys.
    #[deprecated(note = "use claim_keys")]
    pub fn claim(
        &mut self,
        facts: Facts<'_>,
        execute: &Execute,
        _is_visible: impl Fn(Xid, &Name) -> bool,
    ) -> Result<(), (KeyRefusal, LostKey)> {
        self.claim_keys(facts, execute)
    }
}
