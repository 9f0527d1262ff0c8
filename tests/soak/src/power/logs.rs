//! Opens the three logs of a disk image as a server would, and checks them against each other and the callers' answers.
//!
//! Archived outcomes and entries count too. A branch that is prepared and not aborted is taken to follow its
//! coordinator's decision. Balances are checked only when real servers start on the image.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use covenant_codec::ids::from_xid;
use covenant_proto::log::v1::{
    CollectingRecord, CoordinatorRecordKind, LedgerEntry, LedgerPosition, LedgerPrepared, LedgerRecordKind,
    OutcomeRecord, StoredVote,
};
use prost::Message;

use super::recording::Known;
use super::stored;
use covenant_tests::checks::Told;
use covenant_tests::cluster::{LEDGER_A, LEDGER_B};
use covenant_tests::offline::Log;

type XidBytes = Vec<u8>;

/// A decided attempt in the coordinator's log.
#[derive(Clone, Debug)]
struct Decision {
    id: String,
    committed: bool,
    yes_voters: Vec<String>,
}

/// The coordinator's log.
#[derive(Clone, Default, Debug)]
struct CoordinatorLog {
    decisions: BTreeMap<XidBytes, Decision>,
    /// Attempts with END, or with an archived outcome: under presumed abort, every YES voter had acknowledged.
    ended: BTreeSet<XidBytes>,
    /// Attempts under presumed commit whose list of participants is still open.
    listed: BTreeSet<XidBytes>,
    last_lsn: u64,
}

/// A ledger's log.
#[derive(Clone, Default, Debug)]
struct LedgerLog {
    prepared: BTreeSet<XidBytes>,
    committed: BTreeSet<XidBytes>,
    aborted: BTreeSet<XidBytes>,
    /// The highest position of the coordinator that it saw.
    position: u64,
}

fn presumes_commit(xid: &XidBytes) -> bool {
    xid.first_chunk()
        .is_some_and(|xid| covenant_rules::Xid::from_bytes(xid).presumes_commit())
}

fn decision(id: String, outcome: OutcomeRecord) -> Decision {
    let yes = |branch: &covenant_proto::log::v1::StoredBranch| branch.vote() == StoredVote::Yes;
    Decision {
        id,
        committed: outcome.reason.is_none(),
        yes_voters: outcome
            .branches
            .into_iter()
            .filter(yes)
            .map(|branch| branch.participant)
            .collect(),
    }
}

impl CoordinatorLog {
    fn of(stored: &Log) -> Result<Self> {
        let mut log = Self {
            last_lsn: stored.last_lsn,
            ..Self::default()
        };
        for record in &stored.records {
            match CoordinatorRecordKind::try_from(record.kind) {
                Ok(CoordinatorRecordKind::End) => log.ended.extend([record.xid.clone()]),
                Ok(CoordinatorRecordKind::Collecting) => {
                    let is_open = !CollectingRecord::decode(&record.payload[..])?.branches.is_empty();
                    log.listed.extend(is_open.then(|| record.xid.clone()));
                }
                Ok(CoordinatorRecordKind::Settled) => drop(log.listed.remove(&record.xid)),
                Ok(CoordinatorRecordKind::Commit | CoordinatorRecordKind::Abort) => {
                    let outcome = OutcomeRecord::decode(&record.payload[..])?;
                    log.add(record.xid.clone(), decision(record.id.clone(), outcome))?;
                }
                _ => {}
            }
        }
        for item in &stored.archive {
            let outcome = OutcomeRecord::decode(&item[..])?;
            let xid = outcome.xid.context("an archived outcome has an xid")?;
            let xid = from_xid(xid);
            let id = outcome.transaction_id.clone();
            let xid = xid.to_bytes().to_vec();
            log.ended.insert(xid.clone());
            log.add(xid, decision(id, outcome))?;
        }
        Ok(log)
    }

    fn add(&mut self, xid: XidBytes, decision: Decision) -> Result<()> {
        if let Some(before) = self.decisions.insert(xid, decision.clone()) {
            ensure!(
                before.committed == decision.committed,
                "S4: {} is decided twice, and not alike",
                decision.id
            );
        }
        Ok(())
    }
}

impl LedgerLog {
    fn read(data_dir: &Path) -> Result<Self> {
        let stored = Log::read(data_dir, "ledger")?;
        let mut log = Self::default();
        for record in stored.records {
            match LedgerRecordKind::try_from(record.kind) {
                Ok(LedgerRecordKind::Prepared) => {
                    let prepared = LedgerPrepared::decode(&record.payload[..])?;
                    log.position = log.position.max(prepared.position);
                    log.prepared.insert(record.xid);
                }
                Ok(LedgerRecordKind::Committed) => {
                    log.committed.insert(record.xid);
                }
                Ok(LedgerRecordKind::Aborted) => {
                    log.aborted.insert(record.xid);
                }
                Ok(LedgerRecordKind::Position) => {
                    let position = LedgerPosition::decode(&record.payload[..])?;
                    log.position = log.position.max(position.lsn);
                }
                Ok(_) | Err(_) => {}
            }
        }
        for item in stored.archive {
            let entry = LedgerEntry::decode(&item[..])?;
            if !entry.xid.is_empty() {
                log.committed.insert(entry.xid);
            }
        }
        Ok(log)
    }

    /// Whether the branch commits, once its coordinator says so.
    fn will_commit(&self, xid: &XidBytes) -> bool {
        self.committed.contains(xid) || (self.prepared.contains(xid) && !self.aborted.contains(xid))
    }
}

/// Opens the three logs of an image and judges them together.
pub fn check(image: &Path, known: &Known<'_>) -> Result<()> {
    let log = Log::read(&image.join("c1"), "coordinator").context("the coordinator's log")?;
    let coordinator = CoordinatorLog::of(&log)?;
    let ledger =
        |name: &str| LedgerLog::read(&image.join(name)).with_context(|| format!("the log of {name}"));
    let ledgers = BTreeMap::from([
        (LEDGER_A.to_owned(), ledger(LEDGER_A)?),
        (LEDGER_B.to_owned(), ledger(LEDGER_B)?),
    ]);
    agreement(&coordinator, &ledgers)?;
    let mut by_id: BTreeMap<&str, Vec<&Decision>> = BTreeMap::new();
    for decision in coordinator.decisions.values() {
        by_id.entry(&decision.id).or_default().push(decision);
    }
    for caller in known.callers {
        let known = by_id.get(caller.id.as_str()).map_or(&[][..], Vec::as_slice);
        let commits = known.iter().filter(|decision| decision.committed).count();
        let agrees = match caller.told {
            Told::Committed => commits == 1,
            Told::Aborted => commits == 0 && !known.is_empty(),
            Told::Nothing => commits <= 1,
        };
        ensure!(agrees, "S11: {caller:?}, and the log has {known:?}");
    }
    let committed = coordinator.decisions.values().filter(|one| one.committed);
    stored::check(&log, &Vec::from_iter(committed.map(|one| one.id.as_str())), known)
}

fn agreement(coordinator: &CoordinatorLog, ledgers: &BTreeMap<String, LedgerLog>) -> Result<()> {
    for (name, ledger) in ledgers {
        ensure!(
            ledger.position <= coordinator.last_lsn,
            "{name} saw position {}, and the coordinator's log ends at {}",
            ledger.position,
            coordinator.last_lsn
        );
        let in_doubt = ledger.prepared.difference(&ledger.aborted);
        for xid in in_doubt.filter(|xid| presumes_commit(xid)) {
            let decision = coordinator.decisions.get(xid);
            ensure!(
                coordinator.listed.contains(xid) || decision.is_some_and(|decision| decision.committed),
                "S7: {name} has a branch that would be presumed committed, and the coordinator has {decision:?}"
            );
        }
        for xid in &ledger.committed {
            let decision = coordinator.decisions.get(xid);
            ensure!(
                decision.is_some_and(|decision| decision.committed),
                "S5: {name} committed an attempt of which the coordinator has {decision:?}"
            );
        }
    }
    for (xid, decision) in coordinator
        .decisions
        .iter()
        .filter(|(_, decision)| decision.committed)
    {
        for name in &decision.yes_voters {
            let ledger = ledgers.get(name).with_context(|| format!("no ledger {name}"))?;
            ensure!(
                ledger.will_commit(xid),
                "S2: {} is committed, and {name} that voted YES has lost it",
                decision.id
            );
            ensure!(
                ledger.committed.contains(xid) || !coordinator.ended.contains(xid) || presumes_commit(xid),
                "S5: {} has ended, and {name} has lost the COMMITTED that it acknowledged",
                decision.id
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A transfer with COMMIT and perhaps END; ledger A has COMMITTED, ledger B what is given.
    fn judged(ended: bool, ledger_b: LedgerLog) -> Result<()> {
        let xid = vec![7];
        let decision = Decision {
            id: "T".to_owned(),
            committed: true,
            yes_voters: vec![LEDGER_A.to_owned(), LEDGER_B.to_owned()],
        };
        let coordinator = CoordinatorLog {
            decisions: BTreeMap::from([(xid.clone(), decision)]),
            ended: ended.then(|| xid.clone()).into_iter().collect(),
            ..CoordinatorLog::default()
        };
        let ledger_a = LedgerLog {
            committed: BTreeSet::from([xid]),
            ..LedgerLog::default()
        };
        let ledgers = [(LEDGER_A.to_owned(), ledger_a), (LEDGER_B.to_owned(), ledger_b)];
        agreement(&coordinator, &BTreeMap::from(ledgers))
    }

    #[test]
    fn what_a_ledger_acknowledged_is_committed_there() {
        let with = |prepared: &[u8], committed: &[u8]| LedgerLog {
            prepared: prepared.iter().map(|one| vec![*one]).collect(),
            committed: committed.iter().map(|one| vec![*one]).collect(),
            ..LedgerLog::default()
        };
        for ended in [false, true] {
            judged(ended, with(&[7], &[7])).unwrap();
            judged(ended, with(&[], &[7])).unwrap();
            let lost = judged(ended, with(&[], &[])).unwrap_err();
            assert!(lost.to_string().starts_with("S2"), "{lost}");
        }
        judged(false, with(&[7], &[])).unwrap();
        let acknowledged = judged(true, with(&[7], &[])).unwrap_err();
        assert!(acknowledged.to_string().contains("has ended"), "{acknowledged}");
    }
}
