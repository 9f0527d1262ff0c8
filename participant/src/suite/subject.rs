//! Drives the resource under test. A check that fails names the rule that is being tested.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;

use covenant_codec::words::is_reason_code;
use covenant_rules::participant::{Branch, Recovered, RecoveredState};
use covenant_rules::{Decision, Floor, Incarnation, Lineage, Operator, TransactionId, Vote, Xid};

use super::Samples;
use crate::{Error, Logged, Position, Resource};

/// The lineage of the suite's imaginary coordinator.
pub(super) const COORDINATOR: Lineage = Lineage(0x5017_e000_0000_4000_8000_0000_0000_0001);
const INCARNATION: Incarnation = Incarnation {
    counter: 2,
    bits: 0x5017e,
};

pub(super) struct Subject<'a, R, F> {
    open: F,
    pub(super) samples: &'a Samples<R>,
    resource: Option<R>,
    pub(super) recovered: Recovered,
    /// The rule that the following checks are about.
    pub(super) rule: &'static str,
    next: u64,
}

impl<'a, R: Resource, F: AsyncFn() -> R> Subject<'a, R, F> {
    pub(super) async fn new(open: F, samples: &'a Samples<R>) -> Self {
        let resource = open().await;
        let recovered = resource.start().await.expect("RC13: a fresh store starts");
        assert!(recovered.branches.is_empty(), "the suite needs a fresh store");
        Self {
            open,
            samples,
            resource: Some(resource),
            recovered,
            rule: "",
            next: 1,
        }
    }

    fn resource(&self) -> &R {
        self.resource.as_ref().expect("it is open between restarts")
    }

    #[track_caller]
    pub(super) fn check<T: PartialEq + Debug>(&self, found: T, expected: T) {
        assert_eq!(found, expected, "{}", self.rule);
    }

    /// Drops the resource and opens it again.
    pub(super) async fn restart(&mut self) {
        drop(self.resource.take());
        let resource = (self.open)().await;
        self.recovered = resource.start().await.expect("RC13: a used store starts again");
        self.resource = Some(resource);
        let branches = self.recovered.branches.iter();
        let prepared = branches.filter(|branch| matches!(branch.state, RecoveredState::Prepared { .. }));
        let (listed, prepared) = (self.in_doubt().await, prepared.map(|one| one.xid).collect());
        assert_eq!(listed, prepared, "RC5: in_doubt() and start() agree");
    }

    /// A new attempt of a new transaction.
    pub(super) fn branch(&mut self, operation: &Arc<[u8]>) -> Branch {
        let seq = self.next;
        self.next += 1;
        Branch {
            xid: Xid {
                lineage: COORDINATOR,
                incarnation: INCARNATION,
                seq,
            },
            transaction_id: TransactionId::new(&format!("suite-{seq}")).expect("a short id is valid"),
            operation: Arc::clone(operation),
            position: 1,
            trace: covenant_rules::Trace::default(),
        }
    }

    /// A new attempt of the same transaction.
    pub(super) fn retry(&mut self, branch: &Branch) -> Branch {
        Branch {
            transaction_id: branch.transaction_id.clone(),
            ..self.branch(&branch.operation)
        }
    }

    /// Raises the low-water mark above all attempts so far.
    pub(super) fn raise_low_water_mark(&self) -> Floor {
        let floor = Floor {
            counter: INCARNATION.counter,
            seq: self.next,
        };
        self.resource().floor(COORDINATOR, floor);
        floor
    }

    /// A new branch that voted YES.
    pub(super) async fn prepared(&mut self) -> Branch {
        let (before, branch) = (self.state(), self.branch(&self.samples.yes));
        assert_eq!(self.prepare(&branch).await, Vote::Yes, "the sample `yes`");
        assert_eq!(self.state(), before, "RC8: readers do not see what is prepared");
        branch
    }

    pub(super) async fn prepare(&self, branch: &Branch) -> Vote {
        let log = self.log_for(branch.xid);
        let vote = match log.and_then(|log| Some((log, log.prepare(branch)?))) {
            Some((log, (vote, position))) => {
                durable(log, position).await;
                vote
            }
            None => answered(self.resource().prepare(branch.clone()).await),
        };
        if let Vote::No(reason) = &vote {
            let rule = "RC14: a code is in upper snake case and has at most 64 bytes";
            assert!(is_reason_code(&reason.code), "{rule}: {reason:?}");
        }
        vote
    }

    pub(super) async fn commit(&self, xid: Xid) {
        match self.log_for(xid).and_then(|log| Some((log, log.commit(xid)?))) {
            Some((log, position)) => durable(log, position).await,
            None => answered(self.resource().commit(xid).await),
        }
    }

    /// Two of three attempts take the fast path, if the resource has one.
    fn log_for(&self, xid: Xid) -> Option<&dyn Logged> {
        self.resource().logged().filter(|_| !xid.seq.is_multiple_of(3))
    }

    pub(super) async fn abort(&self, xid: Xid) {
        answered(self.resource().abort(xid).await);
    }

    pub(super) async fn resolve(&self, xid: Xid, what: Decision) {
        let (who, why) = ("suite".into(), "conformance".into());
        answered(self.resource().resolve(xid, what, Operator { who, why }).await);
    }

    pub(super) async fn forget(&self, xid: Xid) {
        answered(self.resource().forget(xid).await);
    }

    pub(super) async fn in_doubt(&self) -> BTreeSet<Xid> {
        let listed = answered(self.resource().in_doubt().await);
        let set: BTreeSet<Xid> = listed.iter().map(|branch| branch.xid).collect();
        assert_eq!(set.len(), listed.len(), "RC2: in_doubt() lists each branch once");
        set
    }

    pub(super) fn state(&self) -> String {
        (self.samples.state)(self.resource())
    }

    /// What the last restart recovered of a branch.
    pub(super) fn recovered(&self, xid: Xid) -> Option<RecoveredState> {
        let found = self.recovered.branches.iter().find(|branch| branch.xid == xid);
        found.map(|branch| branch.state.clone())
    }
}

#[track_caller]
fn answered<T>(result: Result<T, Error>) -> T {
    result.expect("RC4: a call knows its result on a sound store")
}

/// Waits, as the driver does, until `position` is durable (RC1).
async fn durable(log: &dyn Logged, position: Position) {
    log.hand_over();
    if position > 0 {
        let reached = log.durable(position).await;
        assert!(
            reached >= position,
            "RC1: {position} was to be durable, not {reached}"
        );
    }
}
