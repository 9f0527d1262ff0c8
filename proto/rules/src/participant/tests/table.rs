//! Tests every event in every state of a branch (P1 to P21). The branch is attempt 2 of `T1`.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::*;

/// Each state, the one before it, the steps between them, and how operators see it.
const STATES: [(&str, &str, &str, &str); 15] = [
    ("Unknown", "", "", "Unknown"),
    ("BelowFloor", "", "FLOOR 3", "Unknown"),
    ("Waiting", "", "PREPARE 1; prepared 1; PREPARE 2", "Preparing"),
    ("Preparing", "", "PREPARE 2", "Preparing"),
    ("Cancelled", "Preparing", "ABORT 2", "Preparing"),
    ("Prepared", "Preparing", "prepared 2", "Prepared"),
    ("Aborting", "Prepared", "ABORT 2", "Aborted"),
    ("Committing", "Prepared", "COMMIT 2", "Committing"),
    ("Committed", "Committing", "committed 2", "Committed"),
    ("Resolving", "Prepared", "order-resolve 2 commit", "Resolving"),
    ("HandCommit", "Resolving", "resolved 2", "HeuristicCommit"),
    (
        "HandAbort",
        "Prepared",
        "order-resolve 2 abort; resolved 2",
        "HeuristicAbort",
    ),
    ("Forgetting", "HandCommit", "FORGET 2", "HeuristicCommit"),
    ("ForgotCommit", "Forgetting", "forgotten 2", "Forgotten"),
    ("ForgotAbort", "HandAbort", "FORGET 2; forgotten 2", "Forgotten"),
];

/// A step, and below it its effects in each state, with `> state` if operators see another one afterwards. `else` is
/// for the remaining states. `assertion`: our own driver never does that.
const TABLE: &str = "
PREPARE 2
    Unknown: prepare 2 T1 debit > Preparing
    BelowFloor: NO 2 BELOW_FLOOR
    Cancelled Aborting: alarm UnexpectedMessage
    Prepared: YES 2
    Committed: ACK 2
    HandCommit: REPORT 2 Commit
    HandAbort: REPORT 2 Abort
    else: nothing
PREPARE 2 T1 other
    Unknown: prepare 2 T1 other > Preparing
    BelowFloor: NO 2 BELOW_FLOOR
    Waiting Preparing Prepared: alarm OperationDiffers
    Cancelled Aborting: alarm UnexpectedMessage
    Committed: ACK 2
    HandCommit: REPORT 2 Commit
    HandAbort: REPORT 2 Abort
    else: nothing
COMMIT 2
    Unknown Waiting: alarm LostState | LOST_STATE 2
    Cancelled Aborting: alarm ContraryDecision | LOST_STATE 2
    BelowFloor Committed ForgotCommit: ACK 2
    Prepared: commit 2 > Committing
    HandCommit: REPORT 2 Commit
    HandAbort ForgotAbort: REPORT 2 Abort
    else: nothing
ABORT 2
    Waiting: nothing > Unknown
    Prepared: abort 2 > Aborted
    Committing Committed: alarm ContraryDecision
    HandCommit: REPORT 2 Commit
    HandAbort: REPORT 2 Abort
    else: nothing
FORGET 2
    Unknown BelowFloor Waiting Aborting ForgotCommit ForgotAbort: FORGET_ACK 2
    HandCommit HandAbort: forget 2
    Forgetting: nothing
    else: alarm UnexpectedMessage
PENDING 2
    else: nothing
UNKNOWN 2
    else: nothing
RECORDED 2
    else: nothing
prepared 2
    Preparing: YES 2 > Prepared
    Cancelled: abort 2 > Aborted
    else: assertion
read-only 2
    Preparing: READ_ONLY 2 > Unknown
    Cancelled: nothing > Unknown
    else: assertion
committed 2
    Committing: ACK 2 > Committed
    else: assertion
aborted 2
    Aborting: nothing > Unknown
    else: assertion
resolved 2
    Resolving: done | REPORT 2 Commit > HeuristicCommit
    else: assertion
ended-by-hand 2 commit
    Aborting Committing: REPORT 2 Commit > HeuristicCommit
    Resolving: REPORT 2 Commit | NotPrepared(HeuristicCommit) > HeuristicCommit
    else: assertion
forgotten 2
    Forgetting: FORGET_ACK 2 > Forgotten
    else: assertion
order-resolve 2 commit
    Unknown BelowFloor: NotFound
    Prepared: resolve 2 Commit by ann > Resolving
    else: NotPrepared(its state)
cut
    Waiting: nothing > Unknown
    else: nothing";

#[test]
fn every_state_meets_every_event_as_the_table_says() {
    let mut machines = alloc::collections::BTreeMap::from([("", after(""))]);
    for (state, before, steps, shown) in STATES {
        let mut start = machines[before].clone();
        start.play(steps);
        for (step, expected) in crate::test_table::column(TABLE, state) {
            let (expected, next) = expected.split_once(" > ").unwrap_or((expected, shown));
            let mut machine = start.clone();
            let Ok(effects) = catch_unwind(AssertUnwindSafe(|| machine.step(0, event(step)))) else {
                assert_eq!("assertion", expected, "{state}, {step}");
                continue;
            };
            let expected = expected.replace("its state", shown);
            assert_eq!(told(&effects), expected, "{state}, {step}");
            assert_eq!(format!("{:?}", machine.state(xid(2))), next, "{state}, {step}");
            if matches!(next, "Unknown" | "Committed" | "Forgotten") && state != "Waiting" {
                assert_eq!(machine.next_deadline(), None, "{state}, {step}");
            }
        }
        machines.insert(state, start);
    }
}
