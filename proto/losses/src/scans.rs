//! Keeps the last scan of each XA resource, and decides what a branch's absence from one means (X9).
//!
//! An XA resource has no agent. Each *replica*, a running copy of the application that uses it, *scans* it instead: it
//! lists the prepared branches every 2 s.
//!
//! XA gives a resource manager no identity, and two may have got one name by mistake. So the scans are kept apart by
//! the address that their replicas give. Two addresses may also lead to one resource manager, so none is refused.

use std::collections::{BTreeMap, BTreeSet};

use covenant_proto::v1::DatabaseBranch;
use covenant_rules::{Millis, Name, UnixMillis};

/// The most addresses under one name. Beyond it, the one that has been silent for longest is forgotten.
const MAX_ADDRESSES: usize = 16;

/// Replicas scan every 2 s. One that has not been heard for this long has stopped, and prepares no more branches.
const SILENCE_MS: Millis = 10_000;

/// How long a scan of a library that does not say when it began can have taken, by that library's timeouts.
const LONGEST_SCAN_MS: UnixMillis = 15_000;

/// What one call of `recover()` has shown.
#[derive(Clone, Debug, Default)]
pub struct Scan {
    /// Where the resource manager is. Empty if the replica does not know.
    pub address: String,
    /// A reading of the coordinator's clock from before the call. `None` without the header `covenant-scan`.
    pub after: Option<UnixMillis>,
    /// Whether the replica stops now.
    pub is_last: bool,
    /// Whether it had no room for all branches.
    pub is_cut: bool,
    /// The branches.
    pub branches: Vec<DatabaseBranch>,
}

#[derive(Clone, Debug)]
struct Kept {
    scan: Scan,
    /// When it arrived: the wall clock, and the coordinator's uptime.
    at: (UnixMillis, Millis),
}

impl Kept {
    /// Whether its replica has stopped, and has left no branch of Covenant there.
    fn has_left(&self) -> bool {
        self.scan.is_last && self.scan.branches.iter().all(|one| one.transaction_id.is_empty())
    }
}

/// The scans since the coordinator's start, for each name in the order of their arrival.
#[derive(Clone, Debug, Default)]
pub struct Scans(BTreeMap<Name, Vec<Kept>>);

impl Scans {
    /// Replaces the last scan of the same resource manager, and returns the branches of all those with this name. `at`
    /// is the wall clock and the coordinator's uptime.
    pub fn note(&mut self, name: &Name, scan: Scan, at: (UnixMillis, Millis)) -> Vec<DatabaseBranch> {
        let own = scan.branches.iter().filter(|one| !one.transaction_id.is_empty());
        let own = BTreeSet::from_iter(own.map(|one| &one.xa_id));
        let is_replaced = |old: &Kept| {
            // A branch is in only one resource manager.
            old.scan.address == scan.address
                || old.scan.branches.iter().any(|one| own.contains(&one.xa_id))
                || old.has_left()
        };
        let all = self.0.entry(name.clone()).or_default();
        all.retain(|old| !is_replaced(old));
        all.drain(..all.len().saturating_sub(MAX_ADDRESSES - 1));
        all.push(Kept { scan, at });
        let branches = all.iter().flat_map(|one| &one.scan.branches);
        BTreeMap::from_iter(branches.map(|one| (&one.xa_id, one)))
            .into_values()
            .cloned()
            .collect()
    }

    /// The address under this name that has gone unscanned for longest, and that time, if there are several.
    #[must_use]
    pub fn neglected(&self, name: &Name, uptime: Millis) -> Option<(&str, Millis)> {
        match &self.0.get(name)?[..] {
            [oldest, _, ..] => Some((&oldest.scan.address, uptime.saturating_sub(oldest.at.1))),
            _ => None,
        }
    }

    pub(crate) fn forget(&mut self, name: &Name) {
        self.0.remove(name);
    }

    /// The transactions of which some resource still has a branch.
    pub(crate) fn listed(&self) -> BTreeSet<&str> {
        let branches = self.0.values().flatten().flat_map(|one| &one.scan.branches);
        branches.map(|one| &*one.transaction_id).collect()
    }

    /// Whether a branch that was prepared before `time` and has not ended is certainly in the scans. That needs a whole
    /// scan that began later, at every address that was still being scanned around that time.
    pub(crate) fn are_after(&self, name: &Name, time: UnixMillis) -> bool {
        let is_after = |one: &Kept| {
            let began = one.scan.after.unwrap_or(one.at.0.saturating_sub(LONGEST_SCAN_MS));
            time < began && !one.scan.is_cut
        };
        let all = self.0.get(name).map_or(&[][..], Vec::as_slice);
        all.iter().any(is_after)
            && all
                .iter()
                .all(|one| is_after(one) || one.at.0 + SILENCE_MS < time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broker() -> Name {
        Name::new("broker").unwrap()
    }

    fn scan(address: &str, ids: &str) -> Scan {
        let branch = |id: &str| DatabaseBranch {
            xa_id: id.into(),
            transaction_id: id.into(),
            ..DatabaseBranch::default()
        };
        Scan {
            address: address.into(),
            branches: ids.split_whitespace().map(branch).collect(),
            ..Scan::default()
        }
    }

    #[test]
    fn x9_a_scan_replaces_only_those_that_may_be_of_its_own_resource_manager() {
        let last = |scan| Scan {
            is_last: true,
            ..scan
        };
        for (first, second, shown, neglected) in [
            (scan("a", "t1"), scan("a", ""), "", None),
            (scan("a", "t1"), scan("b", "t2"), "t1 t2", Some(("a", 70_000))),
            (scan("a", ""), scan("b", ""), "", Some(("a", 70_000))),
            (scan("a", "t1 t2"), scan("alias", "t2"), "t2", None),
            (
                Scan {
                    after: Some(0),
                    ..scan("", "")
                },
                scan("b", ""),
                "",
                Some(("", 70_000)),
            ),
            (last(scan("a", "")), scan("b", ""), "", None),
            (last(scan("a", "t1")), scan("b", ""), "t1", Some(("a", 70_000))),
        ] {
            let (mut scans, case) = (Scans::default(), format!("{first:?} {second:?}"));
            scans.note(&broker(), first, (0, 0));
            let all = scans.note(&broker(), second, (70_000, 70_000));
            assert_eq!(
                Vec::from_iter(all.iter().map(|one| &*one.xa_id)).join(" "),
                shown,
                "{case}"
            );
            assert_eq!(scans.neglected(&broker(), 70_000), neglected, "{case}");
        }
    }

    #[test]
    fn x9_an_absence_counts_only_in_whole_scans_that_began_later_at_every_address_of_that_time() {
        let mut scans = Scans::default();
        assert!(!scans.are_after(&broker(), 0));
        for (address, after, is_cut, at, covered) in [
            ("a", Some(20_000), false, 22_000, [true, false, false]),
            ("a", None, false, 22_000, [false, false, false]),
            ("b", Some(50_000), false, 52_000, [false, false, true]),
            ("a", Some(50_000), true, 52_000, [false, false, false]),
            ("a", None, false, 60_000, [true, true, true]),
        ] {
            scans.note(
                &broker(),
                Scan {
                    after,
                    is_cut,
                    ..scan(address, "")
                },
                (at, at),
            );
            let found = [19_000, 21_000, 40_000].map(|decided| scans.are_after(&broker(), decided));
            assert_eq!(found, covered, "{address} at {at}");
        }
    }
}
