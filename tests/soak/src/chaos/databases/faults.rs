//! Chooses and injects the faults: one series at the steps of transactions, and one at random times.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;

use futures_util::future::try_join_all;
use serde::Serialize;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::checker::claim;
use super::system::{Node, Role, System};
use super::traps::{Caught, Place, Side, Step};
use crate::chaos::checker::Check;
use crate::chaos::plan::{Cut, MAX_PAUSE_MS};
use crate::chaos::summary::key;
use covenant_tests::faults::dice::Dice;
use covenant_tests::prelude::*;

/// How long a trap waits for its step. Another fault may have stopped the transactions that reach it.
const CATCH_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest time that a killed node stays down, and the longest short pause or delay.
const MAX_DOWN_MS: u64 = 800;

/// The bounds of the time between two faults at random times.
const RANDOM_GAP_MS: (u64, u64) = (1_000, 8_000);

/// From these lengths on, a run must strike at both sides of every step, and there with every action.
const EVERY_STEP_FROM: Duration = Duration::from_mins(5);
const EVERY_ACTION_FROM: Duration = Duration::from_mins(25);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    KillFront,
    KillBack,
    KillAgent,
    KillCoordinator,
    KillDatabase,
    /// SIGSTOP for one of those five, often beyond the transaction's deadline.
    Pause,
    /// The message is lost, and its connection is reset.
    Lose,
    /// The message comes late, often after the transaction's deadline.
    Delay,
    /// A call reaches the back service three times, or gets the response to an earlier call.
    Repeat,
    /// The owner loses its connections to etcd for longer than its lease.
    CutFromEtcd,
}

const KILLS: [Action; 5] = [
    Action::KillFront,
    Action::KillBack,
    Action::KillAgent,
    Action::KillCoordinator,
    Action::KillDatabase,
];

/// An action, and the moment at which it strikes: at a step, or at a random time.
type Fault = (Option<(Step, Side)>, Action);

#[derive(Clone, Copy, Default)]
struct Tally {
    hits: usize,
    misses: usize,
}

/// A series of faults, one after the other.
pub(super) struct Series<'a> {
    system: &'a System,
    lease_ms: u64,
    dice: Dice,
    tallies: BTreeMap<Fault, Tally>,
    /// How often each node was killed or paused.
    struck: BTreeMap<&'a str, usize>,
    log: &'a File,
}

impl<'a> Series<'a> {
    /// The series at steps, and the one at random times.
    pub(super) fn both(system: &'a System, seed: u64, lease_ms: u64, log: &'a File) -> [Self; 2] {
        let has_etcd = system.replicas.is_some();
        let mut at_steps = Vec::new();
        for step in Step::ALL
            .into_iter()
            .filter(|step| has_etcd || *step != Step::Decision)
        {
            // Only calls are repeated. A repeated Execute is not allowed, and clients repeat their own requests.
            let repeat = (step == Step::Call).then_some(Action::Repeat);
            for action in KILLS
                .into_iter()
                .chain([Action::Pause, Action::Lose, Action::Delay])
                .chain(repeat)
            {
                at_steps.extend([Side::Before, Side::After].map(|side| (Some((step, side)), action)));
            }
        }
        let at_random = KILLS.into_iter().chain([Action::Pause]);
        let at_random = at_random.chain(has_etcd.then_some(Action::CutFromEtcd));
        let at_random = at_random.map(|action| (None, action)).collect();
        [(1, at_steps), (2, at_random)].map(|(stream, faults): (u64, Vec<Fault>)| Self {
            system,
            lease_ms,
            dice: Dice::new(seed, stream),
            tallies: faults.into_iter().map(|it| (it, Tally::default())).collect(),
            struck: BTreeMap::new(),
            log,
        })
    }

    /// Begins faults until `until`, and returns when the last has healed.
    pub(super) async fn inject(&mut self, until: Instant) -> Result<()> {
        while Instant::now() < until {
            let (moment, action) = self.next().context("there is no fault to choose")?;
            let database = self.dice.below(self.system.databases.len());
            let caught = if let Some((step, side)) = moment {
                let caught = timeout(CATCH_TIMEOUT, self.system.trap.catch(step, side, database));
                caught.await.ok().flatten()
            } else {
                let gap = Duration::from_millis(self.dice.within(RANDOM_GAP_MS.0, RANDOM_GAP_MS.1));
                tokio::time::sleep_until(until.min(Instant::now() + gap)).await;
                None
            };
            let began = jiff::Timestamp::now();
            let mut hit = None;
            if caught.is_some() || (moment.is_none() && Instant::now() < until) {
                hit = self.strike((moment, action), database, caught).await?;
            }
            let tally = self.tallies.entry((moment, action)).or_default();
            if let Some(what) = hit {
                tally.hits += 1;
                let (now, name) = (jiff::Timestamp::now(), &self.system.databases[database].name);
                writeln!(
                    self.log,
                    "{began:.3} to {now:.3}: {action:?} at {moment:?} ({name}): {what}"
                )?;
            } else {
                tally.misses += 1;
            }
        }
        Ok(())
    }

    /// The fault that has struck least, preferring the moments and actions that have. Ten misses count as one hit, so that
    /// a step that never comes does not stop the series.
    fn next(&mut self) -> Option<Fault> {
        let (mut moments, mut actions) = (BTreeMap::new(), BTreeMap::new());
        let weight = |tally: &Tally| tally.hits + tally.misses / 10;
        for ((moment, action), tally) in &self.tallies {
            *moments.entry(moment).or_insert(0) += 3 * tally.hits + tally.misses;
            *actions.entry(action).or_insert(0) += tally.hits;
        }
        let least = self.tallies.iter().min_by_key(|((moment, action), tally)| {
            (
                weight(tally),
                moments[moment] / 3,
                actions[action],
                self.dice.next_u64(),
            )
        });
        least.map(|(fault, _)| *fault)
    }

    /// Injects a fault and heals it. Returns what it hit, or `None` if its victim has another fault.
    async fn strike(
        &mut self,
        fault: Fault,
        database: usize,
        caught: Option<Caught>,
    ) -> Result<Option<String>> {
        let (moment, action) = fault;
        let short = Duration::from_millis(self.dice.within(0, MAX_DOWN_MS));
        let long = Duration::from_millis(self.dice.within(MAX_DOWN_MS, MAX_PAUSE_MS));
        let lasts = if self.dice.chance(50) { short } else { long };
        match (action, caught) {
            (Action::Lose, _) => {}
            (Action::Delay, Some(caught)) => {
                sleep(lasts).await;
                caught.deliver();
            }
            (Action::Repeat, Some(caught)) if moment == Some((Step::Call, Side::Before)) => {
                self.repeat_call(caught, lasts).await?;
            }
            (Action::Repeat, Some(caught)) => return Ok(self.repeat_response(caught).await),
            (Action::CutFromEtcd, _) => self.cut_from_etcd(long).await?,
            (Action::Pause, caught) => {
                let victim = KILLS[self.dice.below(KILLS.len())];
                return self.stop(victim, database, caught, Some(lasts)).await;
            }
            (kill, caught) => return self.stop(kill, database, caught, None).await,
        }
        Ok(Some("done".to_owned()))
    }

    /// Kills the victims of this kill, or only pauses them.
    async fn stop(
        &mut self,
        kill: Action,
        database: usize,
        caught: Option<Caught>,
        pause: Option<Duration>,
    ) -> Result<Option<String>> {
        let nodes = self.victims(kill, database, caught.as_ref().map(|it| it.place));
        let Some(_turns) = nodes
            .iter()
            .map(|node| node.reserve())
            .collect::<Option<Vec<_>>>()
        else {
            caught.into_iter().for_each(Caught::deliver);
            return Ok(None);
        };
        for node in &nodes {
            *self.struck.entry(&node.name).or_default() += 1;
            match pause {
                Some(_) => node.set_paused(true).await?,
                None => node.kill().await?,
            }
        }
        // A message that has left may still arrive after the death of its sender.
        let is_delivered = pause.is_some() || self.dice.chance(70);
        caught
            .filter(|_| is_delivered)
            .into_iter()
            .for_each(Caught::deliver);
        sleep(pause.unwrap_or(Duration::from_millis(self.dice.within(0, MAX_DOWN_MS)))).await;
        try_join_all(nodes.iter().map(async |node| match pause {
            Some(_) => node.set_paused(false).await,
            None => node.start().await,
        }))
        .await?;
        let names = Vec::from_iter(nodes.iter().map(|node| &*node.name)).join(" ");
        Ok(Some(format!("{names}, delivered: {is_delivered}")))
    }

    /// At a step this is the replica that takes part, or all replicas if the proxy cannot tell. Otherwise it is any one.
    fn victims(&mut self, kill: Action, database: usize, place: Option<Place>) -> Vec<&'a Node> {
        let system = self.system;
        let owner = Role::Coordinator(system.owner.get());
        let mut all = system.with_role(match kill {
            Action::KillFront => Role::Front,
            Action::KillBack => Role::Back,
            Action::KillAgent => Role::Agent(database),
            Action::KillDatabase => Role::Database(database),
            _ => owner,
        });
        if all.is_empty() {
            // This database's agent is inside the coordinator.
            all = system.with_role(owner);
        }
        let one = match place {
            Some(place) => place.node.filter(|node| all.contains(node)),
            None => Some(all[self.dice.below(all.len())]),
        };
        Vec::from_iter(
            one.map_or(all, |one| vec![one])
                .into_iter()
                .map(|at| &system.nodes[at]),
        )
    }

    /// Sends a copy of the call to one replica at once, and another copy to the other replica `later`.
    async fn repeat_call(&self, caught: Caught, later: Duration) -> Result<()> {
        let bytes = caught.bytes.clone();
        caught.deliver();
        for (at, wait) in (self.system.with_role(Role::Back).into_iter()).zip([Duration::ZERO, later]) {
            let (address, _) = self.system.nodes[at].listen.as_ref().context("no address")?;
            sleep(wait).await;
            let sent = timeout(CATCH_TIMEOUT, async {
                let mut stream = TcpStream::connect(address).await?;
                stream.write_all(&bytes).await?;
                stream.read_u8().await
            });
            // The replica may have another fault.
            let _ = sent.await;
        }
        Ok(())
    }

    /// Delivers a response, and gives it to the next call too.
    async fn repeat_response(&self, first: Caught) -> Option<String> {
        let bytes = first.bytes.clone();
        first.deliver();
        let next = timeout(CATCH_TIMEOUT, self.system.trap.catch(Step::Call, Side::After, 0));
        let mut next = next.await.ok()??;
        next.bytes = bytes;
        next.deliver();
        Some("done".to_owned())
    }

    async fn cut_from_etcd(&mut self, beyond_lease: Duration) -> Result<()> {
        let replicas = self.system.replicas.as_ref().context("no etcd")?;
        let proxies = &replicas.proxies[self.system.owner.get()][1..];
        let cut = [Cut::HoldBoth, Cut::Lose][self.dice.below(2)];
        proxies.iter().for_each(|proxy| proxy.cut(cut));
        sleep(Duration::from_millis(self.lease_ms) + beyond_lease / 2).await;
        proxies.iter().for_each(|proxy| proxy.heal(cut));
        Ok(())
    }
}

/// Counts the hits, and checks that a run of this length has missed none that it must have.
pub(super) fn summarise(both: &[Series; 2], duration: Duration) -> (Value, Check) {
    let (mut figures, mut missed, mut all) = (json!({}), Vec::new(), 0);
    let mut add = |group: &str, name: &str, hits: usize| {
        let counter = &mut figures[group][name];
        *counter = json!(counter.as_u64().unwrap_or_default() + hits as u64);
    };
    for series in both {
        for ((moment, action), tally) in &series.tallies {
            let at = moment.map_or("a random time".to_owned(), |(step, side)| {
                format!("{} {}", key(step), key(side))
            });
            add("moments", &at, tally.hits);
            add("actions", &key(action), tally.hits);
            all += tally.hits;
            let mut same_moment = series.tallies.iter().filter(|((other, _), _)| other == moment);
            if duration >= EVERY_STEP_FROM && same_moment.all(|(_, tally)| tally.hits == 0) {
                missed.push(at);
            } else if duration >= EVERY_ACTION_FROM && tally.hits == 0 {
                missed.push(format!("{} at {at}", key(action)));
            }
        }
        series
            .struck
            .iter()
            .for_each(|(name, hits)| add("victims", name, *hits));
    }
    missed.dedup();
    let mut check = claim("steps");
    check.looked_at = if missed.is_empty() { all } else { 0 };
    figures["missed"] = missed.into();
    (figures, check)
}
