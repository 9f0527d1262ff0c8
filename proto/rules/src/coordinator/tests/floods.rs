//! Tests floods of heuristics: the cost of each is independent of their number, and no single event, not even a start,
//! causes unbounded work.

use super::*;

extern crate std;

use std::time::Duration;

/// The most effects that one event may cause through slices, timers and their records.
const MOST_EFFECTS: usize = 4_096;

/// A machine in its second start that `a` has joined, so that attempts of the first are judged by presumption.
fn roomy() -> Bench {
    // These attempts are unknown, so they may fill only half of the bound.
    let limits = limits(|limits| limits.max_heuristics = 2 * Limits::DEFAULT.max_heuristics);
    Bench::recovering(Bench::new("a b").log, Archive::default(), limits, START + 1_000)
        .after("force; join a; force")
}

/// This thread's CPU time. Unlike wall time, it does not depend on the machine's load.
fn cpu_time() -> Duration {
    // The kernel updates the counter when the thread leaves its processor.
    std::thread::sleep(Duration::from_nanos(1));
    let counters = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    let nanoseconds = counters.split_whitespace().next().unwrap();
    Duration::from_nanos(nanoseconds.parse().unwrap())
}

/// `count` messages of `a` about attempts of the first start; how long each took on average.
fn floods(bench: &mut Bench, count: u64, message: impl Fn(Xid) -> ToCoordinator) -> Duration {
    let session = bench.session("a");
    let began = cpu_time();
    for seq in 1..=count {
        let event = Event::Message {
            session,
            message: message(xid(1, seq)),
            known: None,
        };
        bench.takes(event);
    }
    (cpu_time() - began) / u32::try_from(count).unwrap()
}

/// All that was appended becomes durable, a hundred records at a time.
fn forces(bench: &mut Bench) {
    while bench.machine.position() < bench.log.len() as Lsn {
        let upto = (bench.machine.position() + 100).min(bench.log.len() as Lsn);
        bench.takes(Event::Durable(upto));
    }
}

/// Ticks until every walk has ended, and returns the most effects of one tick.
fn ticks(bench: &mut Bench) -> usize {
    let mut most = 0;
    for _ in 0..2_000 {
        bench.now += 1;
        most = most.max(bench.takes(Event::Tick));
        forces(bench);
    }
    most
}

fn report(what: Heuristic) -> impl Fn(Xid) -> ToCoordinator {
    move |xid| ToCoordinator::Report(xid, what)
}

#[test]
fn a_report_costs_the_same_among_many() {
    let per_report = |count| {
        let mut bench = roomy();
        // The second flood finds each report among the pending records.
        let each = floods(&mut bench, count, report(Heuristic::Commit))
            + floods(&mut bench, count, report(Heuristic::Commit));
        assert_eq!(bench.log.len() as u64 - bench.machine.position(), count);
        forces(&mut bench);
        assert_eq!(bench.machine.durable_state().heuristics.len() as u64, count);
        each
    };
    let few = per_report(1_000);
    let many = per_report(100_000);
    assert!(many < 20 * few, "{many:?} among 100,000, {few:?} among 1,000");
}

#[test]
fn forgetting_costs_the_same_among_many() {
    let per_report = |count| {
        let mut bench = roomy();
        let began = cpu_time();
        floods(&mut bench, count, report(Heuristic::Abort));
        forces(&mut bench);
        floods(&mut bench, count, ToCoordinator::ForgetAck);
        forces(&mut bench);
        assert!(bench.machine.durable_state().heuristics.is_empty());
        (cpu_time() - began) / u32::try_from(count).unwrap()
    };
    let few = per_report(1_000);
    let many = per_report(100_000);
    assert!(many < 20 * few, "{many:?} among 100,000, {few:?} among 1,000");
}

/// A start with `count` heuristics of `a` that agree with presumption, each with a FORGET if `forget` is set.
fn start_with(count: u64, forget: bool) -> Bench {
    let mut log = Bench::new("a b").log;
    for seq in 1..=count {
        log.push(Record::Heuristic {
            xid: xid(1, seq),
            participant: name("a"),
            lineage: lineage_of("a"),
            what: Heuristic::Abort,
            damage: Some(false),
            outcome: None,
        });
        if forget {
            log.push(Record::Forget {
                xid: xid(1, seq),
                participant: name("a"),
                by: None,
            });
        }
    }
    Bench::recovering(log, Archive::default(), Limits::DEFAULT, START + 1_000)
}

#[test]
fn a_start_with_many_heuristics_is_paced_and_gets_through_all_of_them() {
    let mut bench = start_with(100_000, false);
    let upto = bench.log.len() as Lsn;
    assert!(bench.takes(Event::Durable(upto)) <= MOST_EFFECTS);
    assert!(ticks(&mut bench) <= MOST_EFFECTS);
    let forgets = |record: &&Record| matches!(record, Record::Forget { .. });
    assert_eq!(bench.log.iter().filter(forgets).count(), 100_000);
}

#[test]
fn a_join_with_many_forgets_due_is_paced_and_gets_all_of_them() {
    let mut bench = start_with(10_000, true);
    bench.forces();
    ticks(&mut bench);
    bench.joins("a");
    let mut sent = forgets_sent(&bench.effects);
    assert!(sent > 0 && bench.effects.len() <= MOST_EFFECTS);
    // Finish before the first FORGET is due again.
    for _ in 0..100 {
        bench.now += 1;
        let effects = bench.machine.step(bench.now, Event::Tick);
        assert!(effects.len() <= MOST_EFFECTS);
        sent += forgets_sent(&effects);
    }
    assert_eq!(sent, 10_000);
}

#[test]
fn a_name_that_is_taken_from_many_heuristics_is_paced_and_resolves_all_of_them() {
    let mut bench = start_with(10_000, true);
    bench.forces();
    ticks(&mut bench);
    bench.joins_as("a", Lineage(0x99), 1);
    assert!(bench.effects.len() <= MOST_EFFECTS);
    assert!(ticks(&mut bench) <= MOST_EFFECTS);
    assert!(bench.machine.durable_state().heuristics.is_empty());
}

fn forgets_sent(effects: &[Effect]) -> usize {
    let forget = |effect: &&Effect| {
        matches!(
            effect,
            Effect::Send {
                message: ToParticipant::Forget(_),
                ..
            }
        )
    };
    effects.iter().filter(forget).count()
}
