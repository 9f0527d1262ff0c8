//! Detects the situations that must occur sometimes. A run that never sees them proves nothing (section 10).

use covenant_rules::{Decision, Record, ToParticipant, Vote, Xid, coordinator::State};

use crate::snapshot::{LOG, Snapshot};
use crate::truth::{Attempt, Told};

type Seen = fn(&Snapshot) -> bool;

/// Each sighting's key in the table of configurations, its name in reports, and its test.
pub(crate) const SIGHTINGS: &[(&str, &str, Seen)] = &[
    ("committed", "told COMMITTED", told_committed),
    ("aborted", "told ABORTED", told_aborted),
    (
        "all-crashed",
        "a commit during which every node crashed",
        every_node_crashed,
    ),
    (
        "found",
        "a restart finds a COMMIT whose force never returned",
        commit_found,
    ),
    (
        "lost",
        "a restart does not find a COMMIT that was appended",
        commit_lost,
    ),
    ("presumed", "an inquiry is answered by presumption", presumption),
    ("floor", "COMMIT below the floor", commit_below_floor),
    ("damage", "heuristic damage", damage),
    ("agrees", "a heuristic that agrees with the decision", agreement),
    ("mix", "a read-only mix commits", read_only_mix),
    ("held", "a retry waits for its first attempt's hold", held_retry),
    ("duplicate", "a duplicate is told as UNKNOWN", duplicate),
    ("presumed-commit", "COMMIT is presumed", |state| {
        state.truth.presumed_commit
    }),
    ("quiet", "a quiet end after every fault of the run", quiet_end),
];

fn any(state: &Snapshot, seen: impl Fn(&Attempt) -> bool) -> bool {
    state.truth.attempts.iter().any(seen)
}

fn told_committed(state: &Snapshot) -> bool {
    matches!(state.truth.told[0], Some(Told::Committed(_)))
}

fn told_aborted(state: &Snapshot) -> bool {
    matches!(state.truth.told[0], Some(Told::Aborted(_)))
}

fn every_node_crashed(state: &Snapshot) -> bool {
    let crashed = state.server.process > 1 && state.sites.iter().all(|site| site.has_crashed());
    let one = state.truth.attempts.len() == 1;
    crashed && one && any(state, |attempt| attempt.commit_durable && !attempt.end_appended)
}

/// A restart finds a COMMIT that was never sent, although all participants were joined: its force had not returned.
fn commit_found(state: &Snapshot) -> bool {
    !state.server.machine.is_serving()
        && any(state, |attempt| {
            let sent = attempt.branches.iter().any(|branch| branch.commit_sent);
            attempt.commit_durable && !sent && attempt.process + 1 == state.server.process
        })
}

fn commit_lost(state: &Snapshot) -> bool {
    !state.server.machine.is_serving()
        && any(state, |attempt| {
            attempt.commit_appended && !attempt.commit_durable
        })
}

fn presumption(state: &Snapshot) -> bool {
    let now = state.server.machine.incarnation();
    let unwritten = |xid: &Xid| !state.server.log.holds(|record| record.xid() == Some(*xid));
    state.on_their_way().any(|(_, message)| {
        matches!(message, ToParticipant::Abort(xid) if xid.incarnation != now && unwritten(xid))
    })
}

fn commit_below_floor(state: &Snapshot) -> bool {
    state.on_their_way().any(|(place, message)| {
        let floor = state.sites[place].machine.floor(LOG);
        matches!(message, ToParticipant::Commit(xid) if xid.is_below(floor))
    })
}

fn damage(state: &Snapshot) -> bool {
    let heuristics = &state.server.machine.durable_state().heuristics;
    heuristics.values().any(|entry| entry.damage == Some(true))
}

fn agreement(state: &Snapshot) -> bool {
    any(state, |attempt| {
        attempt.branches.iter().any(|branch| {
            branch.by_hand == Some(Decision::Commit) && branch.forgotten && !branch.operator_forgot
        })
    })
}

fn read_only_mix(state: &Snapshot) -> bool {
    let mix = state.content.contains('r') && state.content.contains('y');
    mix && told_committed(state)
        && state.server.log.holds(|record| {
            matches!(record, Record::Commit(outcome)
                if outcome.branches.iter().any(|branch| branch.vote == Some(Vote::ReadOnly)))
        })
}

fn held_retry(state: &Snapshot) -> bool {
    let waits = state.sites.iter().any(|site| site.machine.waiting() > 0);
    waits && state.state_of(0) == Some(State::Preparing)
}

fn duplicate(state: &Snapshot) -> bool {
    any(state, |attempt| attempt.duplicate && attempt.abort_durable)
}

fn quiet_end(state: &Snapshot) -> bool {
    let spent = &state.left;
    let crashes = spent.coordinator_crashes == 0 && spent.participant_crashes.iter().all(|left| *left == 0);
    crashes && spent.cuts == 0 && spent.heuristics == 0 && state.is_quiet() && told_committed(state)
}
