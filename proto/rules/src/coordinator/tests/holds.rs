//! Tests the hold of a snapshot (section 18).

use super::super::{MAX_HOLD_MS, NoHold};
use super::*;

impl Bench {
    fn holds(&mut self, id: u64, limit_ms: Millis) -> Result<(), NoHold> {
        (self.machine).begin_hold(self.now, id, &[name("a"), name("b")], limit_ms)
    }

    fn held(mut self, limit_ms: Millis) -> Self {
        self.holds(1, limit_ms).unwrap();
        self
    }

    fn releases(&mut self, id: u64) -> Result<(), NoHold> {
        let (result, effects) = self.machine.release_hold(self.now, id);
        self.perform(effects);
        result
    }

    fn awaited(&self) -> String {
        self.machine
            .hold_awaits()
            .map(|(_, name)| name.as_str())
            .collect()
    }
}

#[test]
fn n1_a_hold_is_refused_if_its_snapshot_could_be_torn() {
    for (script, why) in [
        ("leave b", NoHold::Away(name("b"))),
        ("a: ACK 1/1; order pause 1/1; force", NoHold::Paused(name("b"))),
        ("b: LOST_STATE 1/1; force", NoHold::Heuristic(name("b"))),
        ("a: REPORT 1/1 ABORT; force", NoHold::Heuristic(name("a"))),
        ("join a knowing 999", NoHold::Suspect),
    ] {
        assert_eq!(committing().after(script).holds(1, 100), Err(why), "{script}");
    }
}

#[test]
fn n1_commits_run_for_as_long_as_the_last_hold_lasted() {
    let mut bench = preparing().held(100).after("wait 60");
    assert_eq!(bench.holds(2, 100), Err(NoHold::Busy));
    bench.releases(1).unwrap();
    bench.play("wait 59");
    assert_eq!(bench.holds(2, 100), Err(NoHold::Busy));
    assert_eq!(bench.after("wait 1").holds(2, 100), Ok(()));
}

#[test]
fn n2_a_commit_waits_for_the_release_even_past_its_deadline() {
    let mut bench = preparing().after("wait 4000").held(3_000);
    bench.play("a: YES 1/1; b: YES 1/1 => nothing\n wait 2000 => nothing");
    assert_eq!(bench.releases(1), Ok(()));
    assert_eq!(bench.shown(), ["append! COMMIT 1/1 T1: a b"]);
}

#[test]
fn n2_an_abort_does_not_wait_and_is_not_followed_by_a_commit() {
    let mut bench = preparing().held(100);
    bench.play("a: YES 1/1; b: YES 1/1; abort T1 ~> append! ABORT 1/1");
    assert_eq!(bench.releases(1), Ok(()));
    assert_eq!(bench.shown(), NOTHING);
}

#[test]
fn n3_a_hold_awaits_what_was_decided_even_if_that_is_not_durable_yet() {
    assert_eq!(preparing().held(100).awaited(), "");
    let mut bench = deciding().held(100);
    for (script, awaited) in [("", "ab"), ("force; a: ACK 1/1", "b"), ("b: ACK 1/1", "")] {
        bench.play(script);
        assert_eq!(bench.awaited(), awaited);
    }
}

#[test]
fn n6_a_hold_ends_at_its_bound_whatever_was_asked() {
    let mut bench = preparing().held(60_000).after("a: YES 1/1; b: YES 1/1");
    let began = bench.now;
    while bench.machine.hold().is_some() {
        bench.passes(bench.machine.next_deadline().unwrap() - bench.now);
    }
    assert_eq!(bench.now - began, MAX_HOLD_MS);
    assert_eq!(bench.shown(), ["append! COMMIT 1/1 T1: a b"]);
}

#[test]
fn n6_a_release_says_whether_the_hold_lasted_and_a_repeat_says_the_same() {
    for (script, result) in [
        ("wait 99", Ok(())),
        ("wait 100", Err(NoHold::Expired)),
        ("join b", Err(NoHold::Away(name("b")))),
        ("join c knowing 999", Err(NoHold::Suspect)),
        ("b: LOST_STATE 1/1; force", Err(NoHold::Heuristic(name("b")))),
        ("crash; force; join a; join b", Err(NoHold::Unknown)),
    ] {
        let mut bench = committing().held(100).after(script);
        assert_eq!(bench.releases(2), Err(NoHold::Unknown));
        assert_eq!(bench.releases(1), result, "{script}");
        assert_eq!(bench.after("wait 500").releases(1), result, "{script}");
    }
}
