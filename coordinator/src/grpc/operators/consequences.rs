//! Says in words what an admin command will do to each participant, for dry runs and confirmations.
//!
//! It only reads the machine.

use covenant_proto::v1::Consequence;
use covenant_rules::coordinator::{BranchView, Order};
use covenant_rules::{BranchState, Control, Coordinator, Heuristic, Name};

use crate::grpc::convert::text;

/// The most participants that are listed for an admin command that concerns all of them.
const MAX_LISTED: usize = 127;

pub(super) fn of(machine: &Coordinator, command: &Order) -> Vec<Consequence> {
    match command {
        Order::Control(control) => of_control(machine, control),
        Order::Forget { xid, participant } => {
            let entry = machine.durable_state().heuristic_entry(*xid, participant);
            let what = if entry.is_some_and(|entry| entry.what == Heuristic::Hazard) {
                "its branch counts as resolved; its data does not change"
            } else {
                "it deletes its record of the manual decision, now or when it reconnects"
            };
            vec![to(Some(participant), what)]
        }
        Order::Decide { participants, .. } => {
            let committed = |name| to(Some(name), "it is answered COMMIT when it asks");
            let others = "every other branch of the attempt is answered ABORT when it asks";
            let named = participants.iter().map(committed);
            let unheard =
                "it is disconnected and not named: if it holds a branch of the attempt, that branch aborts";
            let disconnected = machine
                .away()
                .filter(|name| !participants.is_empty() && !participants.contains(name));
            let disconnected = disconnected.take(MAX_LISTED).map(|name| to(Some(name), unheard));
            named.chain(disconnected).chain([to(None, others)]).collect()
        }
        Order::ClearSuspect => {
            let stays = "if it has a branch in doubt whose decision was lost, that branch stays in doubt \
                 until you decide it with `covenant branch resolve`";
            let serves = "serves again; for 1 min it answers a new id UNKNOWN and does not run it, and `covenant status` says when that is over";
            let participants = machine.participants_after(None).take(MAX_LISTED);
            let participants = participants.map(|view| to(Some(&view.name), stays));
            std::iter::once(to(None, serves)).chain(participants).collect()
        }
    }
}

fn of_control(machine: &Coordinator, control: &Control) -> Vec<Consequence> {
    let is_busy = |name| machine.participant(name).is_some_and(|view| view.in_progress > 0);
    let (whom, what) = match control {
        Control::Abort(xid) | Control::Retry(xid) | Control::Resume(xid) | Control::Pause(xid) => {
            let view = machine.view_of_attempt(*xid);
            let branches = view.iter().flat_map(|view| &view.branches);
            return branches.map(|one| of_branch(machine, control, one)).collect();
        }
        Control::Drain(whom) => (
            whom.as_ref(),
            "takes no new transactions; those that are running finish",
        ),
        Control::Undrain(whom) => (whom.as_ref(), "takes new transactions again"),
        Control::Retain(_) => (None, "keeps outcomes as configured"),
        Control::Dismiss => (
            None,
            "stops reporting the corrupt records that name no attempt; the transactions that they may belong to \
             stay UNKNOWN",
        ),
        Control::Retire(name) if machine.is_resource(name) => (
            Some(name),
            "is no longer listed until a replica scans it again; the branches that `covenant in-doubt` shows for it \
             stay prepared",
        ),
        Control::Retire(name) if is_busy(name) => (
            Some(name),
            "loses its name; undecided transactions with it abort, and its committed branches become hazards, \
             which an operator must forget",
        ),
        Control::Retire(name) => (Some(name), "loses its name; it has no unfinished transactions"),
    };
    vec![to(whom, what)]
}

fn of_branch(machine: &Coordinator, control: &Control, branch: &BranchView) -> Consequence {
    use BranchState::{Committing, Prepared, Preparing};
    use Control::{Abort, Pause};
    let is_joined = |lineage| machine.is_joined(&branch.participant, lineage);
    let what = match (control, branch.state, branch.lineage.is_some_and(is_joined)) {
        (Abort(_), Prepared, true) => "it is told ABORT, and releases what it holds",
        (Abort(_), Prepared, false) => "it keeps its holds until it reconnects, asks, and is answered ABORT",
        (Abort(_), Preparing, true) => "it is told ABORT, and does not vote any more",
        (Abort(_), Preparing, false) => "it is disconnected, and learns of the abort when it reconnects",
        (Abort(_), ..) => "it holds nothing, and is told nothing",
        (Pause(_), Committing, _) => "it is no longer sent COMMIT, but still gets an answer when it asks",
        (_, Committing, true) => "it is sent COMMIT again at once",
        (_, Committing, false) => "it is disconnected, and is sent COMMIT as soon as it reconnects",
        _ => "it needs nothing",
    };
    to(Some(&branch.participant), what)
}

/// `None` stands for the coordinator itself.
fn to(participant: Option<&Name>, what: &str) -> Consequence {
    Consequence {
        participant: text(participant),
        what: what.to_owned(),
    }
}
