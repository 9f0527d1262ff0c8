//! Checks the invariants of section 10, with one function each.
//!
//! Each function looks at one state. The history records what was sent, told or durable, so a message that leaves too
//! early shows in the state right after it was sent.

use covenant_rules::{Decision, Record, ToParticipant, Xid, coordinator::State};

use crate::names::name_of;
use crate::site::Site;
use crate::snapshot::{LOG, Snapshot};
use crate::truth::{Attempt, Branch, Told};

type Holds = fn(&Snapshot) -> bool;

pub(crate) const INVARIANTS: &[(&str, Holds)] = &[
    ("S1 agreement", s1_agreement),
    ("S2 commit validity", s2_commit_validity),
    ("S3 non-triviality", s3_non_triviality),
    ("S4 stability", s4_stability),
    ("S5 send after force", s5_send_after_force),
    ("S6 forget rule", s6_forget_rule),
    ("S7 presumption", s7_presumption),
    ("S8 immobility", s8_immobility),
    ("S9 no resurrection", s9_no_resurrection),
    ("S10 heuristic accounting", s10_heuristic_accounting),
    ("S11 caller truth", s11_caller_truth),
    ("S12 identity", s12_identity),
    ("S14 conservation", s14_conservation),
    ("S15 one commit", s15_one_commit),
    ("L1 leaves PREPARING", l1_leaves_preparing),
    ("L2 doubt ends", l2_doubt_ends),
    ("L3 reaches END", l3_reaches_end),
    ("L4 nothing is kept for ever", l4_nothing_is_kept),
    ("no alarm that only a broken rule explains", no_alarm),
    ("nobody is locked out", nobody_is_locked_out),
    ("no machine asserts", no_machine_asserts),
];

fn all(state: &Snapshot, holds: impl Fn(&Attempt) -> bool) -> bool {
    state.truth.attempts.iter().all(holds)
}

fn s1_agreement(state: &Snapshot) -> bool {
    all(state, |attempt| {
        let effect = attempt.untouched().any(|(_, branch)| branch.effect);
        let aborted = attempt.untouched().any(|(_, branch)| branch.aborted || branch.no);
        !(effect && aborted)
    })
}

/// Once COMMIT is appended, every branch that is not read-only must have been durably PREPARED.
fn s2_commit_validity(state: &Snapshot) -> bool {
    let writes = |place: usize| state.content.as_bytes().get(place) == Some(&b'y');
    all(state, |attempt| {
        let decided = !attempt.commit_appended
            || (0..state.sites.len()).all(|place| {
                let prepared = attempt.branches[place].prepared;
                prepared == writes(place) && prepared == attempt.voters[place]
            });
        let of_voters = attempt
            .untouched()
            .all(|(place, branch)| !branch.effect || (attempt.commit_durable && attempt.voters[place]));
        decided && of_voters
    })
}

/// A run that used none of its budget (faults, jumps of time, refusals, aborts) must commit.
fn s3_non_triviality(state: &Snapshot) -> bool {
    let undisturbed = !state.disturbed && state.is_quiet();
    let committed = |id: usize| !state.sent[id] || matches!(state.truth.told[id], Some(Told::Committed(_)));
    !undisturbed || (committed(0) && committed(1))
}

fn s4_stability(state: &Snapshot) -> bool {
    all(state, |attempt| {
        let contrary = |(place, branch): (usize, &Branch)| {
            branch.abort_sent && (branch.commit_sent || (attempt.commit_durable && attempt.voters[place]))
        };
        let both = attempt.commit_durable && attempt.abort_durable;
        !both && !attempt.branches.iter().enumerate().any(contrary)
    })
}

fn s5_send_after_force(state: &Snapshot) -> bool {
    let told = state.truth.told.iter().flatten().all(|told| match told {
        Told::Committed(xid) => is(state, *xid, |attempt| attempt.commit_durable),
        Told::Aborted(xid) => is(state, *xid, |attempt| attempt.abort_durable),
    });
    told && all(state, |attempt| {
        let sent_in_time = |(site, branch): (&Site, &Branch)| {
            let is_gone =
                attempt.xid.presumes_commit() && branch.abort_sent && !site.may_recover(attempt.xid);
            (!branch.commit_sent || attempt.commit_durable)
                && (!branch.yes || branch.prepared)
                && (!branch.ack || branch.effects > 0 || is_gone)
        };
        !attempt.prepared_early && state.sites.iter().zip(&attempt.branches).all(sent_in_time)
    })
}

fn is(state: &Snapshot, xid: Xid, so: impl Fn(&Attempt) -> bool) -> bool {
    state.truth.attempt(xid).is_some_and(so)
}

/// END requires every voter's effect to be durable, or its heuristic forgotten. No PREPARE, and no COMMIT whose effect
/// is missing, may be in flight below its participant's low-water mark. Under presumed commit, SETTLED takes the place of both:
/// it requires that no branch can be prepared any more.
fn s6_forget_rule(state: &Snapshot) -> bool {
    let ended = all(state, |attempt| {
        let owes = |(place, branch): (usize, &Branch)| {
            attempt.voters[place] && branch.effects == 0 && !branch.forgotten
        };
        if attempt.xid.presumes_commit() {
            return !attempt.settled || !state.sites.iter().any(|site| site.may_recover(attempt.xid));
        }
        !attempt.end_appended || !attempt.branches.iter().enumerate().any(owes)
    });
    let floor = |place: usize| state.sites[place].machine.floor(LOG);
    let owed = |place: usize, xid: &Xid| {
        is(state, *xid, |attempt| {
            let branch = &attempt.branches[place];
            branch.effects == 0 && branch.by_hand.is_none() && !xid.presumes_commit()
        })
    };
    ended
        && state.on_their_way().all(|(place, message)| match message {
            ToParticipant::Prepare { xid, .. } => !xid.is_below(floor(place)),
            ToParticipant::Commit(xid) => !(xid.is_below(floor(place)) && owed(place, xid)),
            _ => true,
        })
}

/// ABORT is sent only if the coordinator does not run the attempt, or has decided to abort it. The log never has a
/// COMMIT that names a branch to which ABORT was sent.
fn s7_presumption(state: &Snapshot) -> bool {
    let server = &state.server;
    all(state, |attempt| {
        let sent = |branch: &Branch| branch.abort_sent;
        if !attempt.branches.iter().any(sent) {
            return true;
        }
        let mut running = server.machine.running_after(None);
        let active = running.any(|view| {
            view.xid == Some(attempt.xid) && matches!(view.state, Some(State::Preparing | State::Deciding))
        });
        let commits =
            |record: &Record| matches!(record, Record::Commit(outcome) if outcome.xid == attempt.xid);
        let named = |(place, branch): (usize, &Branch)| branch.abort_sent && attempt.voters[place];
        let reversed = attempt.branches.iter().enumerate().any(named) && server.log.holds(commits);
        !active && !reversed
    })
}

/// PREPARED stays, across restarts too, until a decision left the coordinator or a heuristic is forced.
fn s8_immobility(state: &Snapshot) -> bool {
    let by_decision = all(state, |attempt| {
        attempt
            .branches
            .iter()
            .all(|branch| (!branch.aborted || branch.abort_sent) && (!branch.effect || branch.commit_sent))
    });
    by_decision && state.sites.iter().all(|site| site.keeps_what_it_prepared())
}

fn s9_no_resurrection(state: &Snapshot) -> bool {
    all(state, |attempt| {
        state.sites.iter().all(|site| {
            let pending =
                site.disk.pending.iter().filter(
                    |entry| matches!(entry, crate::site::Entry::Committed(xid) if *xid == attempt.xid),
                );
            let branch = &attempt.branches[site.place];
            let by_hand = u8::from(branch.by_hand == Some(Decision::Commit));
            usize::from(branch.effects + by_hand) + pending.count() <= 1
        })
    })
}

/// A branch's heuristic stays in the durable state, judged correctly, until FORGET. Only operators forget a mismatch.
fn s10_heuristic_accounting(state: &Snapshot) -> bool {
    let quiet = state.is_quiet();
    all(state, |attempt| {
        attempt.branches.iter().enumerate().all(|(place, branch)| {
            let Some(what) = branch.by_hand else { return true };
            let damage = what != attempt.decision_for(place);
            let entry = state
                .server
                .machine
                .durable_state()
                .heuristic_entry(attempt.xid, &name_of(place));
            let recorded = entry.is_some_and(|entry| {
                entry.damage == Some(damage)
                    && (entry.what == covenant_rules::Heuristic::Commit) == (what == Decision::Commit)
            });
            let accounted = branch.forgotten || recorded;
            (!quiet || accounted) && (!branch.forgotten || !damage || branch.operator_forgot)
        })
    })
}

fn s11_caller_truth(state: &Snapshot) -> bool {
    let committed = |xid: Xid| {
        is(state, xid, |attempt| {
            !attempt.untouched().any(|(_, branch)| branch.aborted || branch.no)
        })
    };
    let aborted = |id: usize| {
        let takes_effect = |attempt: &Attempt| {
            attempt.commit_durable || attempt.untouched().any(|(_, branch)| branch.effect)
        };
        let mut of_id = state
            .truth
            .attempts
            .iter()
            .filter(|attempt| usize::from(attempt.id) == id);
        !of_id.any(takes_effect)
    };
    let told = state.truth.told.iter().enumerate().all(|(id, told)| match told {
        Some(Told::Committed(xid)) => committed(*xid),
        Some(Told::Aborted(xid)) => aborted(id) && !is(state, *xid, |attempt| attempt.duplicate),
        None => true,
    });
    told && !state.truth.told_otherwise
}

fn s12_identity(state: &Snapshot) -> bool {
    let own = state.server.machine.incarnation();
    let mut starts = state.server.machine.durable_state().starts.iter();
    let rises = starts.all(|start| start.counter < own.counter || *start == own);
    rises && !state.truth.xid_reused
}

/// The first participant pays one to each of the others, within every attempt.
fn s14_conservation(state: &Snapshot) -> bool {
    let others = state
        .content
        .bytes()
        .skip(1)
        .filter(|letter| *letter == b'y')
        .count();
    // A transfer needs somebody on both sides.
    let moves = state.content.starts_with('y') && others > 0;
    if !moves || !state.is_quiet() {
        return true;
    }
    all(state, |attempt| {
        if attempt.branches.iter().any(|branch| branch.by_hand.is_some()) {
            return true;
        }
        let paid = usize::from(attempt.branches[0].effects) * others;
        let received: usize = attempt.branches[1..]
            .iter()
            .map(|branch| usize::from(branch.effects))
            .sum();
        paid == received
    })
}

fn s15_one_commit(state: &Snapshot) -> bool {
    (0..2).all(|id| {
        let mut attempts = state.truth.attempts.iter().filter(|attempt| attempt.id == id);
        let effective = |attempt: &&Attempt| {
            attempt.commit_durable
                || attempt.branches.iter().any(|branch| {
                    let by_hand = branch.by_hand == Some(Decision::Commit) && !branch.forgotten;
                    branch.effect || by_hand
                })
        };
        attempts.by_ref().find(effective).is_none() || !attempts.any(|attempt| effective(&attempt))
    })
}

/// Quiet, and no transaction needs its deadline. One does if a fault made the coordinator ignore a READ_ONLY vote (C18).
fn is_at_rest(state: &Snapshot) -> bool {
    let may_need_deadline = || {
        let mut running = state.server.machine.running_after(None);
        let presumes_commit = |xid: covenant_rules::Xid| xid.presumes_commit();
        running.any(|view| view.state == Some(State::Preparing) && view.xid.is_some_and(presumes_commit))
    };
    state.is_quiet() && !(state.disturbed && state.content.contains('r') && may_need_deadline())
}

/// At a quiet point no transaction is PREPARING.
fn l1_leaves_preparing(state: &Snapshot) -> bool {
    !is_at_rest(state)
        || state
            .server
            .machine
            .running_after(None)
            .all(|view| view.state != Some(State::Preparing))
}

fn l2_doubt_ends(state: &Snapshot) -> bool {
    !is_at_rest(state) || state.sites.iter().all(|site| site.in_doubt().is_empty())
}

fn l3_reaches_end(state: &Snapshot) -> bool {
    !is_at_rest(state) || state.server.machine.in_progress() == 0
}

/// At a quiet point nothing is open at the coordinator, and no participant waits with a PREPARE.
fn l4_nothing_is_kept(state: &Snapshot) -> bool {
    let durable = state.server.machine.durable_state();
    !is_at_rest(state)
        || (durable.open.is_empty()
            && durable.heuristics.is_empty()
            && durable.collecting.values().all(|list| list.branches.is_empty())
            && state.sites.iter().all(|site| site.machine.waiting() == 0))
}

fn no_alarm(state: &Snapshot) -> bool {
    !state.truth.alarmed
}

fn nobody_is_locked_out(state: &Snapshot) -> bool {
    !state.truth.locked_out
}

fn no_machine_asserts(state: &Snapshot) -> bool {
    !state.truth.asserted
}
