//! Tests every event in every state of one transaction. `T1` has branches at `a` and `b`.

use super::*;

/// A step, and below it its effects in each state; `else` is for the remaining states. `ignored`: no effect, and the
/// machine is unchanged. `nothing`: no effect, but it remembers something.
const TABLE: &str = "
execute T1 a b
    Unrecorded: a < PREPARE 2/1 T1 | b < PREPARE 2/1 T1
    Preparing Deciding Aborting: nothing
    Committing: r2 = Committed Committing
    Committed: r2 = Committed Committed
    Aborted: r2 = Aborted Aborted NO_FUNDS
execute T1 a b until completed
    Unrecorded: a < PREPARE 2/1 T1 | b < PREPARE 2/1 T1
    Preparing Deciding Aborting Committing: nothing
    Committed: r2 = Committed Committed
    Aborted: r2 = Aborted Aborted NO_FUNDS
execute T1 a
    Unrecorded: a < PREPARE 2/1 T1
    else: r2 ! OtherContent
get T1
    Unrecorded: r2 = NotFound
    Preparing: r2 = InProgress Preparing
    Deciding: r2 = InProgress Deciding
    Aborting: r2 = InProgress Aborting
    Committing: r2 = Committed Committing
    Committed: r2 = Committed Committed
    Aborted: r2 = Aborted Aborted NO_FUNDS
abort T1
    Unrecorded: append! ABORT 2/1 T1 FENCED_BEFORE_EXECUTE
    Preparing: append! ABORT 1/1 T1 ABORTED_BY_CALLER | a < ABORT 1/1 | b < ABORT 1/1
    Deciding Aborting: nothing
    Committing: r2 = Committed Committing
    Committed: r2 = Committed Committed
    Aborted: r2 = Aborted Aborted NO_FUNDS
r1 leaves T1
    Preparing Deciding Aborting: nothing
    else: ignored
join a
    Preparing: a replaced | a2 welcome | a2 < PREPARE 1/1 T1
    Committing: a replaced | a2 welcome | a2 < COMMIT 1/1
    else: a replaced | a2 welcome
leave a
    else: nothing
a: YES 1/1
    Preparing: nothing
    Deciding: ignored
    Committing Committed: a < COMMIT 1/1
    Unrecorded Aborting Aborted: a < ABORT 1/1
a: NO 1/1 X
    Preparing: append! ABORT 1/1 T1 X | b < ABORT 1/1
    Deciding: alarm CONTRARY_VOTE a 1/1
    else: ignored
a: READ_ONLY 1/1
    Preparing: nothing
    Deciding: alarm CONTRARY_VOTE a 1/1
    else: ignored
a: ACK 1/1
    Preparing Deciding Aborting: alarm FITS_NO_ROW a 1/1
    Committing: nothing
    else: ignored
a: LOST_STATE 1/1
    Committing: alarm LOST_STATE a 1/1 | append! HEURISTIC 1/1 a Hazard damage
    else: alarm FITS_NO_ROW a 1/1
a: INQUIRE 1/1
    Preparing Deciding: a < PENDING 1/1
    Committing Committed: a < COMMIT 1/1
    Unrecorded Aborting Aborted: a < ABORT 1/1
a: REPORT 1/1 COMMIT
    Unrecorded: append! HEURISTIC 1/1 a Commit damage
    Preparing: append! HEURISTIC 1/1 a Commit unjudged
    Deciding: nothing
    Committing: append! HEURISTIC 1/1 a Commit agrees
    Committed: append! HEURISTIC 1/1 a Commit agrees with outcome
    Aborting: append! HEURISTIC 1/1 a Commit unjudged with outcome
    Aborted: append! HEURISTIC 1/1 a Commit damage with outcome
a: REPORT 1/1 ABORT
    Unrecorded: append! HEURISTIC 1/1 a Abort agrees
    Preparing: append! HEURISTIC 1/1 a Abort unjudged | append! ABORT 1/1 T1 HEURISTIC_ABORT \
        | a < ABORT 1/1 | b < ABORT 1/1
    Deciding: nothing
    Committing: append! HEURISTIC 1/1 a Abort damage
    Committed: append! HEURISTIC 1/1 a Abort damage with outcome
    Aborting: append! HEURISTIC 1/1 a Abort unjudged with outcome
    Aborted: append! HEURISTIC 1/1 a Abort agrees with outcome
a: FORGET_ACK 1/1
    else: ignored
forget 1/1 a
    else: r2 ! Denied(NO_HEURISTIC)
force
    Deciding: r1 = Committed Committing | a < COMMIT 1/1 | b < COMMIT 1/1
    Aborting: r1 = Aborted Aborted NO_FUNDS | archive 1/1 T1
    else: ignored
wait 1
    else: nothing
wait 5000
    Preparing: append! ABORT 1/1 T1 DEADLINE_EXCEEDED | a < ABORT 1/1 | b < ABORT 1/1
    Committing: a < COMMIT 1/1 | b < COMMIT 1/1
    else: nothing";

#[test]
fn every_state_meets_every_event() {
    for (state, start) in [
        ("Unrecorded", preparing().after("crash; force; join a; join b")),
        ("Preparing", preparing()),
        ("Deciding", deciding()),
        ("Committing", committing()),
        ("Committed", committed()),
        ("Aborting", aborting()),
        ("Aborted", aborting().after("force")),
    ] {
        for (step, expected) in crate::test_table::column(TABLE, state) {
            let bench = start.clone().after(step);
            let effects = bench.shown();
            let lines = expected.replace("ignored", "").replace("nothing", "");
            assert_eq!(effects.join(" | "), lines, "{state}, {step}");
            // Alarms and answers change nothing either.
            let tells = |line: &String| {
                line.starts_with('r') || line.starts_with("alarm") || line.contains("PENDING")
            };
            if expected != "nothing" && effects.iter().all(tells) {
                assert_eq!(bench.machine, start.machine, "{state}, {step}");
            }
        }
        let quarantined = Event::Quarantined(unreadable(Some(xid(1, 1)), Some("T1")));
        for event in [Event::Clock(start.wall() + 1), quarantined] {
            assert_eq!(start.clone().step(event), NOTHING, "{state}");
        }
    }
}
