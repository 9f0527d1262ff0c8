//! An in-memory resource for the tests: a shelf of goods. Reopening it on the same `Disk` simulates a restart.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use covenant_participant::RecoveredState::{self, Committed, Forgotten, Heuristic, Prepared};
use covenant_participant::rules::{
    Decision, Floor, Incarnation, Lineage, NoReason, Operator, TransactionId, Vote, Xid,
};
use covenant_participant::{Branch, Error, Identity, InDoubt, Logged, Recovered, RecoveredBranch, Resource};
use tokio::sync::Semaphore;

use crate::logged::Log;
use crate::script::xid;

/// A planted bug that the suite must detect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Fault {
    #[default]
    None,
    LosesPrepared,
    AppliesTwice,
    ForgetsHolds,
    KeepsAborted,
    ShowsPrepared,
    ForgetsEffects,
    FloorDropsDoubt,
    LosesHeuristics,
    WritesNo,
    KeepsIncarnation,
    HidesDoubt,
    BadCode,
}

/// What outlives a restart.
#[derive(Default)]
pub(crate) struct Disk {
    starts: u64,
    rows: BTreeMap<Xid, (Branch, RecoveredState)>,
    pub(crate) floors: Vec<(Lineage, Floor)>,
    pub(crate) stock: i64,
    calls: Vec<String>,
    /// How many calls still fail before one is answered.
    pub(crate) failures: u32,
}

/// An operation is `-N` (take), `+N` (add) or `?` (read).
#[derive(Default)]
pub(crate) struct Shelf {
    disk: Arc<Mutex<Disk>>,
    fault: Fault,
    holds: Mutex<BTreeMap<Xid, i64>>,
    /// Each permit lets one force return. With `None`, forces return at once.
    forces: Option<Semaphore>,
    /// No abort returns while a test holds this.
    pub(crate) abort_gate: tokio::sync::Mutex<()>,
    pub(crate) log: Option<Log>,
}

fn amount(branch: &Branch) -> i64 {
    String::from_utf8_lossy(&branch.operation).parse().unwrap_or(0)
}

fn has_effect(state: &RecoveredState) -> bool {
    matches!(
        state,
        Committed | Heuristic(Decision::Commit) | Forgotten { committed: true }
    )
}

impl Shelf {
    /// Another start on the same disk.
    pub(crate) fn reopen(&self, fault: Fault) -> Self {
        Self {
            disk: Arc::clone(&self.disk),
            fault,
            ..Self::default()
        }
    }

    /// A shelf whose forces return only when [`Shelf::let_force`] says so.
    pub(crate) fn slow() -> Self {
        Self {
            forces: Some(Semaphore::new(0)),
            ..Self::default()
        }
    }

    pub(crate) fn with_prepared(count: u64) -> Self {
        let shelf = Self::default();
        for seq in 1..=count {
            shelf.store(Branch {
                xid: xid(seq),
                transaction_id: TransactionId::new(&format!("T{seq}")).unwrap(),
                operation: b"+5".as_slice().into(),
                position: 0,
                trace: covenant_rules::Trace::default(),
            });
        }
        shelf
    }

    pub(crate) fn let_force(&self, count: usize) {
        self.forces.as_ref().unwrap().add_permits(count);
    }

    pub(crate) fn stock(&self) -> i64 {
        let held: i64 = self.holds.lock().unwrap().values().sum();
        self.disk().stock
            + if self.fault == Fault::ShowsPrepared {
                held
            } else {
                0
            }
    }

    pub(crate) fn disk(&self) -> MutexGuard<'_, Disk> {
        self.disk.lock().unwrap()
    }

    /// The calls since this was last asked, such as `prepare 1`.
    pub(crate) fn calls(&self) -> Vec<String> {
        std::mem::take(&mut self.disk().calls)
    }

    async fn force(&self) {
        if let Some(forces) = &self.forces {
            forces.acquire().await.unwrap().forget();
        }
    }

    fn note(&self, call: &str, xid: Xid) -> Result<(), Error> {
        let mut disk = self.disk();
        disk.calls.push(format!("{call} {}", xid.seq));
        if disk.failures == 0 {
            return Ok(());
        }
        disk.failures -= 1;
        Err(Error::resource("the shelf is out of reach"))
    }

    fn store(&self, branch: Branch) {
        let (xid, operation) = (branch.xid, Arc::clone(&branch.operation));
        self.disk().rows.insert(xid, (branch, Prepared { operation }));
    }

    fn end(&self, xid: Xid, end: RecoveredState) {
        let disk = &mut *self.disk();
        let (branch, state) = disk.rows.get_mut(&xid).unwrap();
        if has_effect(&end) && (!has_effect(state) || self.fault == Fault::AppliesTwice) {
            disk.stock += amount(branch);
        }
        *state = end;
        self.holds.lock().unwrap().remove(&xid);
    }

    fn vote(&self, branch: &Branch) -> Vote {
        let (disk, no) = (self.disk(), |code| Vote::No(NoReason::new(code, "")));
        let mut effects = disk.rows.values().filter(|(_, state)| has_effect(state));
        let is_duplicate = effects.any(|(done, _)| done.transaction_id == branch.transaction_id);
        let held: i64 = self.holds.lock().unwrap().values().map(|one| one.min(&0)).sum();
        match amount(branch) {
            _ if is_duplicate && self.fault != Fault::ForgetsEffects => no(NoReason::DUPLICATE_TRANSACTION),
            0 => Vote::ReadOnly,
            amount if disk.stock + held + amount >= 0 || disk.rows.contains_key(&branch.xid) => Vote::Yes,
            _ if self.fault == Fault::BadCode => no("out of stock"),
            _ => no("OUT_OF_STOCK"),
        }
    }
}

impl Resource for Shelf {
    async fn start(&self) -> Result<Recovered, Error> {
        let mut disk = self.disk();
        disk.starts += u64::from(self.fault != Fault::KeepsIncarnation);
        disk.rows.retain(|_, (_, state)| match state {
            Prepared { .. } => self.fault != Fault::LosesPrepared,
            Heuristic(_) => self.fault != Fault::LosesHeuristics,
            _ => true,
        });
        let (mut position, mut branches) = (None, Vec::new());
        for (&xid, (branch, state)) in &disk.rows {
            position = position.max(Some((xid.lineage, branch.position)));
            if matches!(state, Prepared { .. }) && self.fault != Fault::ForgetsHolds {
                self.holds.lock().unwrap().insert(xid, amount(branch));
            }
            branches.push(RecoveredBranch {
                xid,
                transaction_id: branch.transaction_id.clone(),
                state: state.clone(),
                trace: covenant_rules::Trace::default(),
            });
        }
        let (lineage, counter, bits) = (Lineage(77), disk.starts, disk.starts << 8);
        let incarnation = Incarnation { counter, bits };
        Ok(Recovered {
            identity: Identity { lineage, incarnation },
            floors: disk.floors.clone(),
            positions: position.into_iter().collect(),
            branches,
        })
    }

    async fn prepare(&self, branch: Branch) -> Result<Vote, Error> {
        self.note("prepare", branch.xid)?;
        let vote = self.vote(&branch);
        if vote == Vote::Yes || self.fault == Fault::WritesNo {
            self.holds.lock().unwrap().insert(branch.xid, amount(&branch));
            self.force().await;
            self.store(branch);
        }
        Ok(vote)
    }

    /// Adding N goods, for N of 1,000 or more, emits an event with N bytes of data.
    fn events(&self, xid: Xid, _operation: &[u8]) -> Vec<covenant_participant::Event> {
        let amount = self.holds.lock().unwrap().get(&xid).copied();
        Vec::from_iter(
            amount
                .filter(|amount| *amount >= 1_000)
                .map(|bytes| covenant_participant::Event {
                    r#type: "Restocked".into(),
                    subject: "shelf".into(),
                    data: vec![0; bytes as usize].into(),
                    ..Default::default()
                }),
        )
    }

    async fn commit(&self, xid: Xid) -> Result<(), Error> {
        self.note("commit", xid)?;
        self.force().await;
        self.end(xid, Committed);
        Ok(())
    }

    async fn abort(&self, xid: Xid) -> Result<(), Error> {
        self.note("abort", xid)?;
        let _open = self.abort_gate.lock().await;
        if self.fault != Fault::KeepsAborted {
            self.disk().rows.remove(&xid);
        }
        self.holds.lock().unwrap().remove(&xid);
        Ok(())
    }

    async fn resolve(&self, xid: Xid, what: Decision, _by: Operator) -> Result<(), Error> {
        self.note("resolve", xid).map(|()| self.end(xid, Heuristic(what)))
    }

    async fn forget(&self, xid: Xid) -> Result<(), Error> {
        self.note("forget", xid)?;
        if let Some((_, state)) = self.disk().rows.get_mut(&xid) {
            let committed = has_effect(state);
            *state = Forgotten { committed };
        }
        Ok(())
    }

    fn floor(&self, lineage: Lineage, floor: Floor) {
        self.disk().floors = vec![(lineage, floor)];
        if self.fault == Fault::FloorDropsDoubt {
            self.disk().rows.retain(|_, (_, state)| has_effect(state));
        }
    }

    async fn in_doubt(&self) -> Result<Vec<InDoubt>, Error> {
        let mut rows = self.disk().rows.clone();
        rows.retain(|_, (_, state)| matches!(state, Prepared { .. }) && self.fault != Fault::HidesDoubt);
        Ok(rows.values().map(|(branch, _)| branch.into()).collect())
    }

    fn logged(&self) -> Option<&dyn Logged> {
        Some(self.log.as_ref()?)
    }
}
