//! Draws a cluster, its callers and its faults from a seed, and runs it.

use std::panic::{AssertUnwindSafe, catch_unwind};

use covenant_fault::CrashPoint;
use covenant_rules::{Decision, Limits, Presumption, TransactionId, Wait};

use crate::checks::Violation;
use crate::cluster::{Cluster, Happening};
use crate::faults::Fault;
use crate::node::{Clock, Micros, Node};
use crate::requests::{Does, Transaction};
use crate::setup::{Death, Setup, Timing};
use crate::sometimes::Sometimes;
use crate::take_over::Planted;
use crate::workload::Caller;

/// Seeds from here on have takeovers, instead of lost disks and a damaged coordinator log.
pub const TAKE_OVER_SEEDS: u64 = 1_000_000_000;
/// From here on, half of the callers ask for presumed commit. The same holds from here on among the seeds with takeovers.
pub const MIXED_SEEDS: u64 = 500_000_000;
/// The period during which callers arrive and faults are injected.
const ACTIVE_US: Micros = 8_000_000;
/// In runs with a small retention bound, the pause between two groups of callers. It lets the first group's outcomes
/// expire: the longest deadline, plus a minute, plus a few seconds for clock errors.
const FORGETFUL_PAUSE_US: Micros = 75_000_000;
/// The longest deadline in those runs.
const FORGETFUL_DEADLINE_MS: u64 = 5_000;
/// The minimum number of transactions per seed, and the maximum number of extra ones.
const TRANSACTIONS: (usize, usize) = (10, 14);
/// The minimum number of faults drawn per seed, and the maximum number of extra ones.
const FAULTS: (usize, usize) = (6, 12);
/// The minimum number of faults that take effect in a seed. A drawn fault may have no effect.
const COME_ABOUT: u64 = 5;
/// The invariant name under which a panic is reported.
const ASSERTION: &str = "ASSERTION";

/// The result of one seed.
#[derive(Clone, Default, Debug)]
pub struct Report {
    /// The first invariant that did not hold.
    pub violation: Option<Violation>,
    /// How many transactions callers asked for.
    pub transactions: u64,
    /// How many faults took effect.
    pub faults: u64,
    /// How many simulation steps ran.
    pub steps: u64,
    /// How often each coverage condition occurred.
    pub sometimes: Sometimes,
    /// The trace, if it was enabled.
    pub trace: Vec<String>,
}

/// Runs a seed.
pub fn run(seed: u64) -> Report {
    play(seed, false, None)
}

/// Runs a seed and keeps a line for everything that happens.
pub fn run_traced(seed: u64) -> Report {
    play(seed, true, None)
}

/// Runs a seed with a rule of takeover left out.
pub fn run_planted(seed: u64, planted: Planted) -> Report {
    play(seed, false, Some(planted))
}

fn play(seed: u64, trace: bool, planted: Option<Planted>) -> Report {
    let mut cluster = None;
    let played = catch_unwind(AssertUnwindSafe(|| {
        let (begun, active) = begin(seed, trace);
        let cluster = cluster.insert(begun);
        cluster.take_overs.planted = planted;
        cluster.run_for(active / 1_000);
        fill_up(cluster);
        cluster.settle();
    }));
    let Some(cluster) = cluster else {
        let violation = played.err().map(|panic| assertion(seed, 0, &*panic));
        return Report {
            violation,
            ..Report::default()
        };
    };
    let asserted = played.err().map(|panic| assertion(seed, cluster.steps, &*panic));
    Report {
        violation: asserted.or(cluster.violation().cloned()),
        transactions: cluster.callers.len() as u64,
        faults: cluster.history.faults,
        steps: cluster.steps,
        sometimes: cluster.sometimes.clone(),
        trace: cluster.trace().lines().to_vec(),
    }
}

/// Crashes nodes in turn until `COME_ABOUT` faults have taken effect.
fn fill_up(cluster: &mut Cluster) {
    let mut who = 0;
    while cluster.history.faults < COME_ABOUT && cluster.violation().is_none() {
        let nodes = cluster.participants() + 1;
        let node = match who % nodes {
            0 => Node::Coordinator,
            at => Node::Participant(at - 1),
        };
        who += 1;
        cluster.fault(Fault::Crash(node, Death::Power, 20_000));
        cluster.run_for(200);
    }
}

/// Turns a panic into a violation.
fn assertion(seed: u64, step: u64, panic: &(dyn std::any::Any + Send)) -> Violation {
    let text = panic.downcast_ref::<String>().cloned();
    let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
    Violation {
        invariant: ASSERTION,
        seed,
        step,
        detail: text.unwrap_or_else(|| "a panic without a text".to_owned()),
        also: Vec::new(),
    }
}

/// Draws the cluster, its callers and its faults. Also returns the length of the active period.
fn begin(seed: u64, trace: bool) -> (Cluster, Micros) {
    // The cluster draws delays from the same seed, so the scenario needs a different sequence.
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x5EED_57A7_0000_0001);
    let participants = rng.usize(2..=5);
    let accounts: Vec<i64> = (0..rng.usize(1..=3)).map(|_| rng.i64(60..=300)).collect();
    let mut setup = Setup {
        participants,
        limits: limits(&mut rng),
        timing: timing(&mut rng),
        seed,
        clocks: (0..=participants).map(|_| clock(&mut rng)).collect(),
        accounts,
        floor_tombstones: rng.usize(1..=4),
        sync_at_start: rng.bool(),
        trace,
    };
    if rng.u8(..) < 96 {
        setup.clocks.clear();
    }
    // A separate generator keeps the scenarios of the other seeds unchanged.
    let mut apart = fastrand::Rng::with_seed(seed ^ 0x5EED_57A7_0000_0002);
    let pause = if apart.u8(..) < 12 {
        setup.limits = forgetful(&mut apart, setup.limits);
        FORGETFUL_PAUSE_US
    } else {
        0
    };
    if is_mixed(seed) && pause == 0 && apart.bool() {
        // COMMIT is presumed only for a participant that stays away for longer than the outcome is kept.
        (setup.limits.retention_ms, setup.limits.retention_check_ms) = (apart.u64(200..1_500), 100);
    }
    let mut cluster = Cluster::new(setup);
    let start = cluster.now;
    let time = |after: Micros| start + after + if after < ACTIVE_US * 3 / 8 { 0 } else { pause };
    for number in 0..TRANSACTIONS.0 + rng.usize(0..=TRANSACTIONS.1) {
        let at = time(rng.u64(0..ACTIVE_US * 3 / 4));
        let mut caller = caller(&mut rng, &cluster, number, at);
        if let Some(after) = &mut caller.aborts_after {
            // Some abort calls arrive after the outcome may have expired.
            *after += apart.u64(0..=pause);
        }
        if is_mixed(seed) && apart.bool() {
            caller.transaction.presumption = Presumption::Commit;
        }
        cluster.add_caller(caller, at);
    }
    let rare = rng.u8(..);
    for _ in 0..FAULTS.0 + rng.usize(0..=FAULTS.1) {
        let at = time(rng.u64(0..ACTIVE_US));
        let fault = fault(&mut rng, participants);
        cluster.at(at, Happening::Fault(fault));
    }
    if seed >= TAKE_OVER_SEEDS {
        for fault in [Fault::TakeOver, Fault::TakeOverAtWrite, Fault::TakeOverAtWrite] {
            cluster.at(time(rng.u64(0..ACTIVE_US * 3 / 4)), Happening::Fault(fault));
        }
    } else if let Some(fault) = rare_fault(rare, &mut rng, participants) {
        let at = time(rng.u64(ACTIVE_US / 4..ACTIVE_US));
        if matches!(fault, Fault::Damage { .. } | Fault::LoseTail { .. }) && rng.bool() {
            let later = rng.u64(ACTIVE_US / 8..ACTIVE_US / 2);
            cluster.at(at + later, Happening::Fault(Fault::Resolve));
            for who in 0..participants {
                // Every participant inquires, whether or not it was involved.
                let asks = Fault::Asks(who, rng.usize(..));
                let soon = later + rng.u64(ACTIVE_US / 8..ACTIVE_US / 4);
                cluster.at(at + soon, Happening::Fault(asks));
            }
        }
        cluster.at(at, Happening::Fault(fault));
    }
    (cluster, ACTIVE_US + pause)
}

/// Whether both presumptions are mixed in this seed.
pub(crate) fn is_mixed(seed: u64) -> bool {
    seed % TAKE_OVER_SEEDS >= MIXED_SEEDS
}

/// Limits under which about half of the callers are enough to reach `max_retained_outcomes`.
fn forgetful(rng: &mut fastrand::Rng, limits: Limits) -> Limits {
    Limits {
        max_deadline_ms: FORGETFUL_DEADLINE_MS,
        max_retained_outcomes: rng.u64(5..=12),
        retention_ms: Limits::DEFAULT.retention_ms,
        ..limits
    }
}

fn limits(rng: &mut fastrand::Rng) -> Limits {
    let mut limits = Limits {
        retry_cap_ms: 2_000,
        in_doubt_alarm_ms: 1_000,
        ..Limits::DEFAULT
    };
    if rng.u8(..) < 32 {
        limits.retention_ms = rng.u64(1_000..6_000);
        limits.retention_check_ms = 500;
    }
    if rng.u8(..) < 16 {
        limits.max_waiting_prepares = 1;
        limits.max_attached_callers = 2;
    }
    limits
}

fn timing(rng: &mut fastrand::Rng) -> Timing {
    let slowest = *rng.choice([2_000, 20_000, 200_000].iter()).unwrap_or(&2_000);
    let force = *rng.choice([1_000, 10_000, 100_000].iter()).unwrap_or(&1_000);
    Timing {
        network_us: (100, slowest),
        force_us: (200, force),
        lazy_us: 5_000,
        keep_alive_us: 1_500_000,
        dial_us: (1_000, 100_000),
    }
}

fn clock(rng: &mut fastrand::Rng) -> Clock {
    Clock {
        drift_ppm: rng.i64(-30_000..=30_000),
        wall_error_ms: rng.i64(-3_000..=3_000),
    }
}

fn caller(rng: &mut fastrand::Rng, cluster: &Cluster, number: usize, at: Micros) -> Caller {
    let id = format!("T{number}");
    let mut transaction = Transaction {
        transaction_id: TransactionId::new(&id).expect("a valid id"),
        created: Clock::EXACT.wall_ms(at),
        branches: branches(rng, cluster),
        timeout_ms: *rng.choice([300, 1_000, 5_000].iter()).unwrap_or(&1_000),
        wait: if rng.u8(..) < 64 {
            Wait::Completed
        } else {
            Wait::Decided
        },
        presumption: Presumption::Abort,
    };
    if rng.u8(..) < 16 {
        transaction.created = transaction.created.saturating_sub(rng.u64(0..4_000));
    }
    let mut caller = Caller::new(transaction);
    match rng.u8(..) {
        0..24 => caller.aborts_after = Some(rng.u64(0..1_000_000)),
        24..48 => {
            let other = Transaction {
                branches: branches(rng, cluster),
                ..caller.transaction.clone()
            };
            caller.other = Some(other.execute());
        }
        48..96 => caller.short_timeout_us = Some(rng.u64(1_000..600_000)),
        _ => {}
    }
    caller
}

/// Draws a transfer among two or more participants. Some branches only check a balance.
fn branches(rng: &mut fastrand::Rng, cluster: &Cluster) -> Vec<(usize, Does)> {
    let accounts = cluster.setup.accounts.len();
    let mut order: Vec<usize> = (0..cluster.participants()).collect();
    rng.shuffle(&mut order);
    order.truncate(rng.usize(2..=order.len().min(4)));
    let amount = rng.i64(1..=60);
    let looks = rng.u8(..) < 64 && order.len() > 2;
    let all_look = rng.u8(..) < 12;
    let movers = if looks { order.len() - 1 } else { order.len() };
    let mut branches: Vec<(usize, Does)> = Vec::new();
    for (at, who) in order.iter().enumerate() {
        let account = rng.usize(0..accounts);
        let does = if all_look || at >= movers {
            Does::Looks(account, rng.i64(0..=80))
        } else if at == 0 {
            Does::Moves(account, -amount * (movers as i64 - 1))
        } else {
            Does::Moves(account, amount)
        };
        branches.push((*who, does));
    }
    branches.sort_by_key(|(who, _)| *who);
    branches
}

fn node(rng: &mut fastrand::Rng, participants: usize) -> Node {
    match rng.usize(0..=participants + 1) {
        0 | 1 => Node::Coordinator,
        who => Node::Participant(who - 2),
    }
}

fn death(rng: &mut fastrand::Rng) -> Death {
    match rng.u8(0..4) {
        0 => Death::Process,
        1 => Death::ProcessTorn(rng.usize(0..3)),
        2 => Death::Power,
        _ => Death::PowerTorn(rng.usize(0..3)),
    }
}

fn down(rng: &mut fastrand::Rng) -> Micros {
    if rng.bool() {
        rng.u64(100..50_000)
    } else {
        rng.u64(50_000..4_000_000)
    }
}

fn fault(rng: &mut fastrand::Rng, participants: usize) -> Fault {
    let (node, who) = (node(rng, participants), rng.usize(0..participants));
    match rng.u8(0..32) {
        0..6 => Fault::Crash(node, death(rng), down(rng)),
        6..14 => {
            let of_node = |point: &&CrashPoint| point.name().starts_with('c') == (node == Node::Coordinator);
            let points: Vec<CrashPoint> = CrashPoint::ALL.iter().filter(of_node).copied().collect();
            Fault::CrashAt(points[rng.usize(0..points.len())], node, death(rng), down(rng))
        }
        14..16 => Fault::PowerLoss(node, rng.usize(0..3), down(rng)),
        16..19 => Fault::Cut {
            who,
            loses: (rng.bool(), rng.bool()),
            half_open: rng.bool(),
        },
        19..22 => Fault::Partition {
            who,
            towards_coordinator: rng.bool(),
            for_us: rng.u64(10_000..4_000_000),
        },
        22..24 => Fault::FailForce(node),
        24 => Fault::SlowForce(node, rng.u64(10_000..2_000_000)),
        25 => Fault::ClockJump(node, rng.i64(-20_000..20_000)),
        26..28 => Fault::Again(who, rng.usize(..)),
        28 => Fault::ByHand(
            who,
            rng.usize(..),
            if rng.bool() {
                Decision::Commit
            } else {
                Decision::Abort
            },
        ),
        29 => Fault::Checkpoint(node),
        30 => Fault::Asks(who, rng.usize(..)),
        _ => Fault::DamageBranch(who, rng.usize(..)),
    }
}

/// Draws a fault that exempts so much from the invariants that most seeds must not have one.
fn rare_fault(rare: u8, rng: &mut fastrand::Rng, participants: usize) -> Option<Fault> {
    match rare {
        0..8 => Some(Fault::NewDisk(rng.usize(0..participants))),
        8..12 => Some(Fault::WipeCoordinator),
        12..28 => Some(Fault::Damage {
            which: rng.usize(..),
            hidden: rng.bool(),
        }),
        28..44 => Some(Fault::LoseTail {
            records: rng.u64(1..24),
            noted: rng.u8(..) < 160,
        }),
        _ => None,
    }
}
