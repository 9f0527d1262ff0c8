//! Tests the rules and limits that `tests/simulations/agents` does not reach.

use alloc::vec;
use alloc::vec::Vec;

use covenant_rules::coordinator::{BranchView, State, View};
use covenant_rules::{
    BranchState, Decision, Incarnation, Lineage, Name, Noted, OutcomeKind, ToCoordinator, TransactionId,
    UnknownCause, Vote, Xid,
};

use crate::{
    Agent, Answer, BranchId, Effect, Event, Finding, Limits, Marks, Request, Task, Undecided, Verdict,
};

const LOG: Lineage = Lineage(1);
const FORMER: Lineage = Lineage(2);

fn xid(seq: u64) -> Xid {
    let incarnation = Incarnation { counter: 1, bits: 0 };
    Xid {
        lineage: LOG,
        incarnation,
        seq,
    }
}

fn id(text: &str) -> TransactionId {
    TransactionId::new(text).unwrap()
}

fn branch(number: u64) -> BranchId {
    BranchId {
        log: LOG,
        transaction_id: id("T"),
        created: 0,
        deadline: 1,
        number,
    }
}

fn agent(max_jobs: usize) -> Agent {
    let mut agent = Agent::new(Limits {
        max_jobs,
        ..Limits::default()
    });
    assert_eq!(
        agent.step(Event::Welcome {
            log: LOG,
            former: vec![FORMER]
        }),
        []
    );
    agent
}

fn prepare(seq: u64, branches: Vec<BranchId>) -> Event {
    Event::Prepare {
        xid: xid(seq),
        transaction_id: id("T"),
        branches,
    }
}

fn refusal(effects: &[Effect]) -> &str {
    match &effects[0] {
        Effect::Send(ToCoordinator::Vote(_, Vote::No(reason))) => &reason.code,
        other => panic!("{other:?} is no refusal"),
    }
}

/// Sweeps a database with these prepared branches, and returns the calls to the coordinator.
fn sweep(agent: &mut Agent, prepared: Vec<BranchId>) -> Vec<Request> {
    assert_eq!(
        agent.step(Event::Sweep(9)),
        [Effect::Request(Task::Scan, Request::Scan(9))]
    );
    let effects = agent.step(Event::Answer(
        Task::Scan,
        Answer::Scanned {
            prepared,
            committed: vec![],
        },
    ));
    let request = |effect| match effect {
        Effect::Request(_, request) => request,
        other => panic!("{other:?} is no request"),
    };
    effects.into_iter().map(request).collect()
}

#[test]
fn a1_branches_of_another_transaction_or_log_are_refused_and_not_touched() {
    let other_id = BranchId {
        transaction_id: id("U"),
        ..branch(1)
    };
    let other_log = BranchId {
        log: FORMER,
        ..branch(1)
    };
    for branches in [vec![], vec![branch(0), other_id], vec![other_log]] {
        let effects = agent(9).step(prepare(1, branches));
        assert_eq!((refusal(&effects), effects.len()), ("BRANCH_MISMATCH", 1));
    }
}

#[test]
fn a1_an_attempt_below_the_low_water_mark_is_refused() {
    let mut agent = agent(9);
    agent.step(Event::LowWater(covenant_rules::Floor::above(xid(1))));
    assert_eq!(refusal(&agent.step(prepare(1, vec![branch(0)]))), "BELOW_FLOOR");
    let verify = Request::ListPrepared(vec![branch(0)]);
    assert_eq!(
        agent.step(prepare(2, vec![branch(0)])),
        [Effect::Request(Task::Vote(xid(2)), verify)]
    );
}

#[test]
fn a9_proofs_that_cannot_be_remembered_wait_and_prepared_branches_do_not() {
    let mut agent = Agent::new(Limits {
        max_jobs: 9,
        max_remembered: 0,
    });
    agent.step(Event::Welcome {
        log: LOG,
        former: vec![],
    });
    agent.step(Event::Sweep(9));
    let (prepared, committed) = (vec![branch(0)], vec![branch(1)]);
    let effects = agent.step(Event::Answer(Task::Scan, Answer::Scanned { prepared, committed }));
    assert_eq!(
        effects,
        [Effect::Request(
            Task::Settle(branch(0)),
            Request::Fence(branch(0))
        )]
    );
}

#[test]
fn a1_a5_one_missing_branch_or_right_is_a_no_after_which_the_outcome_is_looked_up() {
    let both = vec![branch(0), branch(1)];
    let prepared = |found, may_finish| Answer::Prepared { found, may_finish };
    let one_missing = |then| vec![prepared(vec![branch(0)], true), then];
    let proofs = |found| Answer::Proofs {
        found,
        marks: Marks::default(),
    };
    for (answers, code) in [
        (one_missing(proofs(vec![])), "BRANCH_MISSING"),
        (one_missing(proofs(vec![branch(1)])), "BRANCH_NOT_PREPARED"),
        (one_missing(Answer::Failed), "BRANCH_NOT_PREPARED"),
        (vec![prepared(both.clone(), false)], "BRANCH_NOT_ALLOWED"),
    ] {
        let mut agent = agent(9);
        let mut effects = agent.step(prepare(1, both.clone()));
        for answer in answers {
            effects = agent.step(Event::Answer(Task::Vote(xid(1)), answer));
        }
        assert_eq!(refusal(&effects), code);
        let look_up = |number| Effect::Request(Task::Settle(branch(number)), Request::LookUp(branch(number)));
        assert_eq!(effects[1..], [look_up(0), look_up(1)]);
    }
}

#[test]
fn a2_a_commit_without_a_list_is_neither_carried_out_nor_acknowledged() {
    for branches in [None, Some(vec![])] {
        assert_eq!(
            agent(9).step(Event::Commit {
                xid: xid(1),
                branches
            }),
            []
        );
    }
}

#[test]
fn a6_a7_a8_a_commit_decides_a_branch_only_by_a_readable_list() {
    let judge = |participant: Option<&str>, state, list: Option<Vec<BranchId>>| {
        let of = |participant| BranchView {
            participant: Name::new(participant).unwrap(),
            state,
            reason: None,
            deliveries: 0,
            lineage: None,
            heuristic: None,
            damage: None,
            operation: Noted(Some([].into())),
        };
        let view = View {
            xid: Some(xid(1)),
            outcome: OutcomeKind::Committed,
            unknown: None,
            state: Some(State::Committed),
            branches: participant.map(of).into_iter().collect(),
            ..View::unknown(id("T"), UnknownCause::Suspect, 0)
        };
        Verdict::of(&branch(0), &view, &Name::new("orders").unwrap(), |_| list)
    };
    let (done, list) = (BranchState::Committed, |number| Some(vec![branch(number)]));
    assert_eq!(judge(Some("orders"), done, list(0)), Verdict::Commit(xid(1)));
    assert_eq!(judge(Some("orders"), done, list(1)), Verdict::Rollback);
    assert_eq!(judge(Some("stock"), done, list(0)), Verdict::Rollback);
    assert_eq!(
        judge(Some("orders"), done, None),
        Verdict::Undecided(Undecided::NoList)
    );
    assert_eq!(judge(None, done, None), Verdict::Undecided(Undecided::NoList));
    assert_eq!(
        judge(Some("orders"), BranchState::Forgotten, list(0)),
        Verdict::Undecided(Undecided::Forgotten)
    );
}

#[test]
fn a9_only_this_logs_branches_are_fenced() {
    let (former, foreign) = (
        BranchId {
            log: FORMER,
            ..branch(1)
        },
        BranchId {
            log: Lineage(3),
            ..branch(2)
        },
    );
    let mut agent = agent(9);
    let calls = sweep(&mut agent, vec![branch(0), former.clone(), foreign.clone()]);
    assert_eq!(calls, [Request::Fence(branch(0)), Request::LookUp(former)]);
    assert_eq!(agent.findings(), &[(foreign, Finding::Foreign)].into());
    assert_eq!(sweep(&mut agent, vec![]), []);
    assert!(agent.findings().is_empty());
}

#[test]
fn a11_only_a_branch_of_this_log_can_be_dropped() {
    let rollback = Effect::Request(
        Task::Settle(branch(0)),
        Request::Finish(Decision::Abort, vec![branch(0)]),
    );
    assert_eq!(agent(9).step(Event::Dropped(branch(0))), [rollback]);
    assert_eq!(
        agent(9).step(Event::Dropped(BranchId {
            log: FORMER,
            ..branch(0)
        })),
        []
    );
}

#[test]
fn a_sweep_leaves_room_for_votes_and_undecided_branches_do_not_starve_new_ones() {
    let mut agent = agent(2);
    let both = vec![branch(0), branch(1)];
    assert_eq!(sweep(&mut agent, both.clone()), [Request::Fence(branch(0))]);
    let unknown = Answer::Verdict(Verdict::Undecided(Undecided::Unknown));
    assert_eq!(agent.step(Event::Answer(Task::Settle(branch(0)), unknown)), []);
    assert_eq!(sweep(&mut agent, both), [Request::Fence(branch(1))]);
    let verify = Effect::Request(Task::Vote(xid(1)), Request::ListPrepared(vec![branch(5)]));
    assert_eq!(agent.step(prepare(1, vec![branch(5)])), [verify]);
    assert_eq!(
        refusal(&agent.step(prepare(2, vec![branch(6)]))),
        "RESOURCE_EXHAUSTED"
    );
}

#[test]
fn a_branch_that_cannot_be_finished_is_shown_and_asked_about_again() {
    let answer = |agent: &mut Agent, answer| agent.step(Event::Answer(Task::Settle(branch(0)), answer));
    let mut agent = agent(9);
    sweep(&mut agent, vec![branch(0)]);
    answer(&mut agent, Answer::Verdict(Verdict::Commit(xid(1))));
    assert_eq!(answer(&mut agent, Answer::Failed), []);
    assert_eq!(agent.findings(), &[(branch(0), Finding::Stuck)].into());
    assert_eq!(sweep(&mut agent, vec![]), []);

    // The statement returns, but the branch stays prepared.
    assert_eq!(sweep(&mut agent, vec![branch(0)]), [Request::Fence(branch(0))]);
    answer(&mut agent, Answer::Verdict(Verdict::Commit(xid(1))));
    answer(&mut agent, Answer::Done);
    answer(
        &mut agent,
        Answer::Prepared {
            found: vec![branch(0)],
            may_finish: true,
        },
    );
    assert!(agent.findings().is_empty() && agent.wants_retry());
    assert_eq!(sweep(&mut agent, vec![branch(0)]), []);
    assert_eq!(agent.findings(), &[(branch(0), Finding::Stuck)].into());
    let look_up = Effect::Request(Task::Settle(branch(0)), Request::LookUp(branch(0)));
    assert_eq!(agent.step(Event::Retry), [look_up]);
}

#[test]
fn a6_a_swept_commit_without_a_proof_raises_an_alarm() {
    let mut agent = agent(9);
    sweep(&mut agent, vec![branch(0)]);
    let answers = [
        Answer::Verdict(Verdict::Commit(xid(1))),
        Answer::Done,
        Answer::Prepared {
            found: vec![],
            may_finish: true,
        },
        Answer::Proofs {
            found: vec![],
            marks: crate::Marks::default(),
        },
    ];
    let effects = answers.map(|answer| agent.step(Event::Answer(Task::Settle(branch(0)), answer)));
    assert_eq!(effects[3], [Effect::Lost(branch(0))]);
}

#[test]
fn a9_a_prepared_branch_is_settled_before_a_proof() {
    let mut agent = agent(2);
    agent.step(Event::Sweep(9));
    let scanned = Answer::Scanned {
        prepared: vec![branch(1)],
        committed: vec![branch(0)],
    };
    let fence = Effect::Request(Task::Settle(branch(1)), Request::Fence(branch(1)));
    assert_eq!(agent.step(Event::Answer(Task::Scan, scanned)), [fence]);
}
