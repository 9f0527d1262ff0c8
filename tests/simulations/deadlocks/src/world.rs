//! Moves applications, reporters and the coordinator through simulated time, and checks each step.

use std::collections::{BTreeSet, VecDeque};

use covenant_proto::v1::{
    CancelWait, Deadlock, LockOwner, LockWait, ReportWaitsRequest, ReportWaitsResponse,
};
use covenant_waits::{Graph, Standing};
use fastrand::Rng;

use crate::locks::{Locks, Request, Row, Run, Wait, is_on_cycle};
use crate::{Counts, Plant};

/// All times are in milliseconds.
const TICK: u64 = 10;
const DURATION: u64 = 10_000;

/// A cycle must be broken within this time, counted from the last broken stream.
const LIMIT: u64 = 1_000;

/// The longest pause between two looks, which is a slot of MySQL, and the longest delay of a frame.
const MAX_PAUSE: u64 = 150;
const MAX_DELAY: u64 = 100;

/// On average, an application is killed once in this time, and a stream breaks once in that.
const KILL_EVERY: u64 = 1_000_000;
const BREAK_EVERY: u64 = 20_000;

/// A statement: the row, whether its lock is shared, and whether it is in a child that aborts.
type Step = (Row, bool, bool);

/// An application that runs one transaction after another.
struct Client {
    is_foreign: bool,
    /// The statements of each service that works for the transaction, all in parallel.
    script: Vec<Vec<Step>>,
    run: Run,
    /// For each service: the next statement, when it is due, and the statement before it.
    strands: Vec<(usize, u64, Option<u64>)>,
}

/// One database's reporter, with the frames on their way and the times of their arrival.
#[derive(Default)]
struct Reporter {
    round: u64,
    due: u64,
    last: Vec<LockWait>,
    up: VecDeque<(u64, ReportWaitsRequest)>,
    down: VecDeque<(u64, ReportWaitsResponse)>,
}

struct World<'a> {
    random: Rng,
    plant: Option<Plant>,
    counts: &'a mut Counts,
    now: u64,
    rows: usize,
    locks: Locks,
    clients: Vec<Client>,
    /// For each run: whether it is another program's, when its first run began, and when it began itself.
    runs: Vec<(bool, u64, u64)>,
    statements: u64,
    reporters: Vec<Reporter>,
    graph: Graph,
    last_break: u64,
    victims: BTreeSet<Run>,
    /// The victims that waited for themselves, and so are not repeated.
    hopeless: BTreeSet<Run>,
}

pub(crate) fn simulate(seed: u64, plant: Option<Plant>, counts: &mut Counts) -> Result<(), String> {
    let mut random = Rng::with_seed(seed);
    let mut world = World {
        plant,
        counts,
        now: 0,
        rows: random.usize(2..=6),
        locks: Locks::default(),
        clients: Vec::new(),
        runs: Vec::new(),
        statements: 0,
        reporters: (0..random.usize(2..=4)).map(|_| Reporter::default()).collect(),
        graph: Graph::default(),
        last_break: 0,
        victims: BTreeSet::new(),
        hopeless: BTreeSet::new(),
        random,
    };
    for at in 0..world.random.usize(3..=12) {
        let client = world.client(at % 4 == 3);
        world.clients.push(client);
    }
    while world.now < DURATION {
        world.now += TICK;
        (0..world.clients.len()).for_each(|at| world.work(at));
        world.faults();
        for database in 0..world.reporters.len() {
            world.report(database)?;
            world.coordinate(database)?;
        }
        let mut old = world.locks.waits();
        old.retain(|wait| wait.request.since.max(world.last_break) + LIMIT < world.now);
        if let Some(wait) = old.iter().find(|wait| is_on_cycle(&old, wait.request.run)) {
            return Err(format!(
                "a cycle through run {} has lasted more than {LIMIT} ms",
                wait.request.run
            ));
        }
    }
    Ok(())
}

impl World<'_> {
    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn once_in(&mut self, time: u64) -> bool {
        self.random.u64(..time / TICK) == 0
    }

    fn client(&mut self, is_foreign: bool) -> Client {
        let all =
            (0..self.reporters.len()).flat_map(|database| (0..self.rows).map(move |row| (database, row)));
        let mut rows = Vec::from_iter(all);
        self.random.shuffle(&mut rows);
        if is_foreign {
            // Other programs keep to one database and to one order, because nobody would end their own deadlocks.
            let database = rows[0].0;
            rows.retain(|row| row.0 == database);
            rows.truncate(2);
            rows.sort_unstable();
        }
        rows.truncate(self.random.usize(2..=4));
        let step = |row| (row, self.random.u8(..4) == 0, self.random.u8(..4) == 0);
        let mut script = vec![Vec::from_iter(rows.into_iter().map(step))];
        if !is_foreign && self.random.u8(..3) == 0 {
            let from = self.random.usize(..script[0].len());
            let mut call = script[0].split_off(from);
            call.extend(script[0].first().filter(|_| self.random.u8(..8) == 0));
            script.push(call);
        }
        let mut client = Client {
            is_foreign,
            script,
            run: 0,
            strands: Vec::new(),
        };
        (client.run, client.strands) = self.begin(&client.script, (is_foreign, self.now));
        client
    }

    fn begin(
        &mut self,
        script: &[Vec<Step>],
        (is_foreign, first): (bool, u64),
    ) -> (Run, Vec<(usize, u64, Option<u64>)>) {
        self.runs.push((is_foreign, first, self.now));
        let strand = |_| (0, self.now + self.random.u64(..100), None);
        (self.runs.len() - 1, script.iter().map(strand).collect())
    }

    /// Ends a client's run, and begins the same transaction again or another one.
    fn end(&mut self, at: usize, repeats: bool) {
        let (run, script) = (self.clients[at].run, self.clients[at].script.clone());
        self.locks.release(|one| one.run == run);
        if repeats {
            (self.clients[at].run, self.clients[at].strands) = self.begin(&script, (false, self.runs[run].1));
        } else {
            self.clients[at] = self.client(self.clients[at].is_foreign);
        }
    }

    fn work(&mut self, at: usize) {
        if self.once_in(KILL_EVERY) {
            return self.end(at, false);
        }
        let (run, mut is_done) = (self.clients[at].run, true);
        for strand in 0..self.clients[at].strands.len() {
            let (next, due, before) = self.clients[at].strands[strand];
            let is_waiting = |wait: &Wait| Some(wait.request.statement) == before;
            if self.now < due || self.locks.waits().iter().any(is_waiting) {
                is_done = false;
                continue;
            }
            let script = &self.clients[at].script[strand];
            if before.is_some() && script[next - 1].2 {
                self.locks.release(|one| Some(one.statement) == before);
            }
            let Some(&(row, is_shared, _)) = script.get(next) else {
                continue;
            };
            self.statements += 1;
            let (statement, session, since) = (self.statements, self.locks.free_session(row.0), self.now);
            self.locks.request(
                row,
                Request {
                    run,
                    is_shared,
                    statement,
                    session,
                    since,
                },
            );
            self.clients[at].strands[strand] = (next + 1, since + self.random.u64(..60), Some(statement));
            is_done = false;
        }
        if is_done {
            self.count("commits");
            self.end(at, false);
        }
    }

    fn faults(&mut self) {
        if !self.once_in(BREAK_EVERY) {
            return;
        }
        self.last_break = self.now;
        if self.random.bool() {
            let database = self.random.usize(..self.reporters.len());
            self.graph.withdraw(&database.to_string());
            self.reporters[database] = Reporter::default();
        } else {
            self.graph = Graph::default();
            self.reporters.fill_with(Reporter::default);
        }
    }

    fn owner(&self, run: Run) -> LockOwner {
        let foreign = self.runs[run].0;
        LockOwner {
            transaction_id: if foreign { String::new() } else { run.to_string() },
            session: run.to_string(),
            foreign,
            ..LockOwner::default()
        }
    }

    /// Lets a reporter take its frames, and look if that is due.
    fn report(&mut self, database: usize) -> Result<(), String> {
        let now = self.now;
        while let Some((_, frame)) = self.reporters[database].down.pop_front_if(|(at, _)| *at <= now) {
            self.reporters[database].round = frame.round.max(self.reporters[database].round);
            frame
                .cancel
                .iter()
                .try_for_each(|cancel| self.cancel(database, cancel))?;
        }
        if now < self.reporters[database].due {
            return Ok(());
        }
        let shown = |wait: &Wait| LockWait {
            id: format!("{} {}", wait.request.session, wait.request.statement),
            waiter: Some(self.owner(wait.request.run)),
            blockers: wait.blockers.iter().map(|run| self.owner(*run)).collect(),
            cancellable: true,
            ..LockWait::default()
        };
        let all = self.locks.waits();
        let mut waits = Vec::from_iter(all.iter().filter(|wait| wait.row.0 == database).map(shown));
        let reporter = &mut self.reporters[database];
        if self.plant == Some(Plant::StaleEdge) {
            let has_ended =
                |old: &LockWait| now % LIMIT >= MAX_PAUSE && waits.iter().all(|one| one.id != old.id);
            reporter.last.retain(has_ended);
            waits.append(&mut reporter.last);
            reporter.last.clone_from(&waits);
        }
        let (participant, round, problem) = (database.to_string(), reporter.round, String::new());
        let report = ReportWaitsRequest {
            participant,
            round,
            waits,
            problem,
        };
        reporter
            .up
            .push_back((now + self.random.u64(..=MAX_DELAY), report));
        reporter.due = now + self.random.u64(TICK..=MAX_PAUSE);
        Ok(())
    }

    fn cancel(&mut self, database: usize, cancel: &CancelWait) -> Result<(), String> {
        let is_named = |wait: &&Wait| {
            let (session, statement) = (
                format!("{} ", wait.request.session),
                wait.request.statement.to_string(),
            );
            let rest = cancel
                .id
                .strip_prefix(&session)
                .filter(|_| wait.row.0 == database);
            rest.is_some_and(|rest| rest == statement || self.plant == Some(Plant::CancelNext))
        };
        let Some(run) = self
            .locks
            .waits()
            .iter()
            .find(is_named)
            .map(|wait| wait.request.run)
        else {
            self.count("cancel that came too late");
            return Ok(());
        };
        if !self.victims.contains(&run) {
            return Err(format!(
                "a statement of run {run} was cancelled, although that run was never chosen"
            ));
        }
        if let Some(at) = self.clients.iter().position(|client| client.run == run) {
            self.end(at, !self.hopeless.contains(&run));
        }
        Ok(())
    }

    /// Gives the coordinator the reports of one database that have arrived.
    fn coordinate(&mut self, database: usize) -> Result<(), String> {
        let now = self.now;
        while let Some((_, report)) = self.reporters[database].up.pop_front_if(|(at, _)| *at <= now) {
            for other in (0..self.reporters.len()).filter(|other| *other != database) {
                if self.plant == Some(Plant::ReplaceOthers) {
                    self.graph.withdraw(&other.to_string());
                }
            }
            let step = self.graph.report(now, report, |id| {
                let (_, first, own) = self.runs[run_of(id)];
                Standing {
                    is_decided: false,
                    began: if self.plant == Some(Plant::ForgetAge) {
                        own
                    } else {
                        first
                    },
                    code: "DEADLOCK",
                }
            });
            step.deadlocks
                .iter()
                .try_for_each(|deadlock| self.check(deadlock))?;
            for (name, frame) in step.frames {
                let arrival = now + self.random.u64(..=MAX_DELAY);
                self.reporters[run_of(&name)].down.push_back((arrival, frame));
            }
        }
        Ok(())
    }

    fn check(&mut self, deadlock: &Deadlock) -> Result<(), String> {
        let victim = run_of(&deadlock.victim);
        let members = Vec::from_iter(
            deadlock
                .cycle
                .iter()
                .map(|wait| run_of(&wait.blockers[0].session)),
        );
        let (is_foreign, first, _) = self.runs[victim];
        if is_foreign
            || members
                .iter()
                .any(|run| !self.runs[*run].0 && self.runs[*run].1 > first)
        {
            return Err(format!(
                "the victim {victim} is another program's, or is older than one of {members:?}"
            ));
        }
        self.hopeless.extend((deadlock.length == 1).then_some(victim));
        // A run that has already ended loses nothing, and a cancel that a broken stream lost is repeated.
        if !self.victims.insert(victim) || self.clients.iter().all(|client| client.run != victim) {
            return Ok(());
        }
        self.count("victims");
        let sizes = [
            "cycle of 1",
            "cycle of 2",
            "cycle of 3",
            "cycle of 4",
            "cycle of 5 or more",
        ];
        self.count(sizes[members.len().min(sizes.len()) - 1]);
        if members.iter().any(|run| self.runs[*run].0) {
            self.count("cycle through another program");
        }
        if !is_on_cycle(&self.locks.waits(), victim) {
            self.count("victims without a cycle");
        }
        Ok(())
    }
}

fn run_of(number: &str) -> usize {
    number
        .parse()
        .expect("the simulation names everything by a number")
}
