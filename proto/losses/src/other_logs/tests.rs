//! Compares databases after every short history, and across restarts, settlements and other coordinators.

mod evidence;

use std::ops::Bound;

use covenant_agent::progress::Partner;
use covenant_agent::xa::Tag;
use covenant_proto::time::millis;

use super::*;

const LOG: Lineage = Lineage(7 << 64);

/// A history has a step every 10 ms. The log is lost after the last.
const BEGAN: UnixMillis = 1_000;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A transaction commits in both databases.
    Commit,
    /// This database's agent stores its mark, and deletes its proofs.
    Sweep(usize),
}

fn name(at: usize) -> Name {
    Name::new(["orders", "stock", "third"][at]).unwrap()
}

fn branch(created: UnixMillis) -> BranchId {
    BranchId {
        log: LOG,
        transaction_id: TransactionId::new(&format!("{created:032x}")).unwrap(),
        created,
        deadline: created + 5,
        number: 0,
    }
}

/// What a database remembers after these steps.
fn remains(at: usize, steps: &[Step]) -> Remains {
    let (mut remains, mut seq) = (Remains::default(), 1);
    (remains.low_water, remains.stored) = (Floor { counter: 1, seq }, Some(0));
    for (step, now) in steps.iter().zip((10..).step_by(10)) {
        match step {
            Step::Commit => {
                (remains.has_commits, seq) = (true, seq + 1);
                remains.proven.insert(branch(now));
            }
            Step::Sweep(who) if *who == at && remains.low_water.seq < seq => {
                (remains.low_water.seq, remains.stored) = (seq, Some(now));
                remains.proven.clear();
            }
            Step::Sweep(_) => {}
        }
    }
    remains
}

impl OtherLogs {
    /// Takes a report of logs about which the database has no evidence.
    fn note(&mut self, name: &Name, logs: Vec<(Lineage, Remains)>, is_first: bool) {
        let (evidence, joining) = (BTreeMap::new(), Lineage(1));
        self.take(
            name,
            LogsReport {
                logs,
                evidence,
                joining,
                is_first,
            },
        );
    }

    fn note_evidence(&mut self, name: &Name, all: Vec<(Lineage, Remains, Evidence)>, is_first: bool) {
        let split = |(log, remains, evidence)| ((log, remains), (log, evidence));
        let (logs, evidence) = all.into_iter().map(split).unzip();
        let joining = Lineage(1);
        self.take(
            name,
            LogsReport {
                logs,
                evidence,
                joining,
                is_first,
            },
        );
    }
}

#[derive(Default)]
struct Desk {
    logs: OtherLogs,
    losses: Losses,
    former: Vec<Lineage>,
    /// Whether the databases have marks of the coordinator's own log.
    has_met: bool,
    /// The backup has the attempts below this one, and the transactions that began before this time.
    backup: (u64, UnixMillis),
}

impl Desk {
    fn restored() -> Self {
        Self {
            former: vec![LOG],
            ..Self::default()
        }
    }

    fn report(&mut self, at: usize, remains: Remains) {
        self.logs.note(&name(at), vec![(LOG, remains)], !self.has_met);
        self.plan();
    }

    fn plan(&mut self) {
        let own = OwnLog {
            began: BEGAN,
            former: &self.former,
            has_attempt: &|_, mark| mark.seq < self.backup.0,
            has_transaction: &|id| *id < branch(self.backup.1).transaction_id,
        };
        for record in self.logs.plan(&self.losses, &own) {
            self.losses.apply(record);
        }
        assert_eq!(self.logs.plan(&self.losses, &own), []);
    }

    fn open(&self) -> Vec<&Loss> {
        self.losses.open_from(Bound::Unbounded).collect()
    }

    /// The database and the first five characters of the id of each open entry.
    fn listed(&self) -> String {
        let short = |one: &&Loss| format!("{}:{:.5}", one.database, one.id);
        Vec::from_iter(self.open().iter().map(short)).join(" ")
    }

    fn settle(&mut self) {
        for record in Vec::from_iter(self.losses.records().cloned()) {
            let settled = true;
            self.losses.apply(LossRecord { settled, ..record });
        }
    }
}

const SWEPT: [Step; 6] = [
    Step::Commit,
    Step::Sweep(0),
    Step::Sweep(1),
    Step::Commit,
    Step::Sweep(0),
    Step::Sweep(1),
];

#[test]
fn a23_every_commit_that_a_copy_lacks_is_named_or_in_its_range_and_equal_databases_are_not_doubted() {
    const STEPS: u32 = 7;
    let mut lost = 0;
    for history in 0..3_usize.pow(STEPS) {
        let step = |at| [Step::Commit, Step::Sweep(0), Step::Sweep(1)][history / 3_usize.pow(at) % 3];
        let steps = Vec::from_iter((0..STEPS).map(step));
        let commits = Vec::from_iter((0..steps.len()).filter(|at| matches!(steps[*at], Step::Commit)));
        for copy in 0..=steps.len() {
            let mut desk = Desk::restored();
            desk.report(0, remains(0, &steps[..copy]));
            desk.report(1, remains(1, &steps));
            for created in commits
                .iter()
                .filter(|at| **at >= copy)
                .map(|at| *at as u64 * 10 + 10)
            {
                let covers = |one: &&Loss| {
                    one.database == "orders"
                        && (millis(one.time)..=millis(one.until)).contains(&Some(created))
                };
                assert!(
                    desk.open().iter().any(covers),
                    "{steps:?} until {copy}: {created}"
                );
                assert!(desk.losses.of_key(&name(0), "any").is_some());
                lost += 1;
            }
            if copy == steps.len() {
                assert_eq!(desk.listed(), "", "{steps:?}");
                assert_eq!(desk.losses.of_key(&name(0), "any"), None);
            }
        }
    }
    assert!(lost > 10_000, "{lost}");
}

#[test]
fn a23_a_commit_is_named_by_its_proof_unless_it_is_prepared_here_or_in_the_backup() {
    for (is_prepared, backup, expected) in [
        (false, (0, 0), "orders:00000 orders:older"),
        (true, (0, 0), ""),
        (false, (3, 41), ""),
    ] {
        let (mut desk, mut copy) = (Desk::restored(), remains(0, &SWEPT[..3]));
        copy.prepared.extend(is_prepared.then(|| branch(40)));
        desk.backup = backup;
        desk.report(0, copy);
        desk.report(1, remains(1, &SWEPT[..4]));
        assert_eq!(desk.listed(), expected);
    }
    let mut desk = Desk::restored();
    desk.backup = (3, 41);
    desk.report(0, remains(0, &SWEPT[..3]));
    desk.report(1, remains(1, &SWEPT));
    assert_eq!(desk.listed(), "");
}

#[test]
fn a23_the_right_copy_withdraws_the_doubt_and_a_restart_does_not() {
    let mut desk = Desk::restored();
    desk.report(0, remains(0, &SWEPT[..3]));
    desk.report(1, remains(1, &SWEPT[..4]));
    desk.logs = OtherLogs::default();
    desk.report(0, remains(0, &SWEPT[..3]));
    // An operator has deleted the proof.
    desk.report(1, remains(1, &SWEPT[..3]));
    assert_eq!(desk.listed(), "orders:00000 orders:older");
    desk.logs = OtherLogs::default();
    desk.report(0, remains(0, &SWEPT));
    assert_eq!(desk.listed(), "orders:00000 orders:older");
    desk.report(1, remains(1, &SWEPT));
    assert_eq!(desk.listed(), "");
}

#[test]
fn a23_what_was_compared_or_settled_is_not_doubted_again_except_by_a_further_database() {
    for copy in [3, 6] {
        let mut desk = Desk::restored();
        desk.report(0, remains(0, &SWEPT[..copy]));
        desk.report(1, remains(1, &SWEPT));
        desk.settle();
        desk.logs = OtherLogs::default();
        desk.report(0, remains(0, &SWEPT[..3]));
        desk.report(1, remains(1, &SWEPT));
        assert_eq!(desk.listed(), "");
        desk.report(2, remains(1, &SWEPT));
        assert_eq!(desk.listed(), "orders:older");
    }
}

#[test]
fn a23_an_unknown_log_is_listed_unless_it_is_in_use_or_from_before_the_upgrade() {
    let stored = |stored| Remains {
        stored,
        ..remains(1, &SWEPT)
    };
    for (times, expected) in [
        (&[Some(60)][..], ":log-0 orders:older"),
        (&[Some(BEGAN + 1)], ":log-0"),
        (&[Some(60), Some(BEGAN + 1)], ""),
        (&[Some(BEGAN + CLOCKS_MS + 1)], ""),
    ] {
        let mut desk = Desk::default();
        desk.report(0, remains(0, &SWEPT[..3]));
        for time in times {
            desk.report(1, stored(*time));
            desk.has_met = true;
        }
        assert_eq!(desk.listed(), expected, "{times:?}");
    }
    let (mut upgraded, mut unused) = (Desk::default(), Desk::default());
    upgraded.report(1, stored(None));
    unused.report(1, remains(1, &[]));
    let mut older = Desk {
        has_met: true,
        ..Desk::default()
    };
    older.report(1, stored(Some(60)));
    assert_eq!(upgraded.listed() + &unused.listed() + &older.listed(), "");
}

#[test]
fn a23_a_database_without_marks_of_the_lost_log_is_doubted_unless_it_comes_after_the_recovery() {
    for (is_settled, expected) in [(false, ":log-0 orders:older"), (true, "")] {
        let mut desk = Desk::default();
        desk.report(1, remains(1, &SWEPT));
        if is_settled {
            desk.settle();
        }
        desk.logs.note(&name(0), Vec::new(), true);
        desk.report(1, remains(1, &SWEPT));
        assert_eq!(desk.listed(), expected);
    }
}

#[test]
fn a23_a_commit_that_began_before_both_sweeps_is_named_if_the_marks_are_equal() {
    let (mut desk, mut other) = (Desk::restored(), remains(1, &SWEPT));
    other.proven.insert(branch(45));
    desk.report(0, remains(0, &SWEPT));
    desk.report(1, other);
    assert_eq!(desk.listed(), "orders:00000 orders:older");
}

#[test]
fn a23_a_branch_that_an_application_prepares_after_the_loss_hides_nothing() {
    for (steps, expected) in [
        (4, "orders:00000 :log-0 orders:older"),
        (6, ":log-0 orders:older"),
    ] {
        for (at, created) in [(0, BEGAN - 1), (0, BEGAN + 1), (1, BEGAN + 1)] {
            let mut desk = Desk::default();
            let mut databases = [remains(0, &SWEPT[..3]), remains(1, &SWEPT[..steps])];
            databases[at].prepared.insert(branch(created));
            for (at, remains) in databases.into_iter().enumerate() {
                desk.report(at, remains);
            }
            assert_eq!(desk.listed(), expected, "{steps} steps, {at} at {created}");
        }
    }
}
