//! Runs a shop through an operator's accidents: `chaos --databases --accidents`.
//!
//! Each round has one accident under load. The load then pauses, and the books are compared with what `status` and
//! `reconcile` say. The load goes on and repeats every lost request, while the runbook's commands repair the loss.

mod reports;
mod shop;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::json;
use tokio::time::{Instant, sleep};

use super::checker::Check;
use super::clock::{self, Clock};
use super::dice::Dice;
use super::options::Options;
use super::summary::{Summary, count};
use crate::databases::{Databases, Dump, RESTORE, Setup, Snapshot, Standby, UNDECIDED};
use crate::prelude::*;
use crate::report::progress;
use shop::{Half, Shop};

const CLAIMS: &str = "
    explained: while the books are unbalanced, status is red, and reconcile lists exactly the half-done orders
    losses: some accidents left orders half done
    kept: a failover to a synchronous replica and a clock jump lose no order
    repaired: after the runbook's commands, the books are balanced and status is green
    once: no key has taken effect twice, although every lost request was repeated
    told: the effect that each caller was told agrees with what the databases hold";

/// How far the coordinator's clock jumps, and for how long.
const JUMP_MS: i64 = 90_000;
const JUMP_TIME: Duration = Duration::from_millis(1_200);

/// How often a round tries to stop "stock" between a decision and its commit.
const MAX_TRIES: usize = 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Accident {
    SynchronousFailover,
    AsynchronousFailover,
    RestoredDump,
    RestoredSnapshot,
    LostCoordinator,
    ClockJump,
}

const ACCIDENTS: [Accident; 6] = [
    Accident::SynchronousFailover,
    Accident::AsynchronousFailover,
    Accident::RestoredDump,
    Accident::RestoredSnapshot,
    Accident::LostCoordinator,
    Accident::ClockJump,
];

struct Run {
    databases: Databases,
    standby: Standby,
    clock: Clock,
    dice: Dice,
}

/// Carries out each accident once, and then random ones until the time is up.
pub(super) async fn carry_through(options: &Options, directory: &Path) -> Result<Summary> {
    let clock = Clock::new(&clock::build(directory)?, &directory.join("clock"))?;
    let governed = |launch| clock.governs(launch);
    let setup = Setup {
        coordinator: Some(&governed),
        ..Setup::default()
    };
    let (databases, standby) = tokio::try_join!(setup.start(), Standby::new())?;
    let shop = Shop::open(&databases, options.rate).await?;
    let mut run = Run {
        databases,
        standby,
        clock,
        dice: Dice::new(options.seed, 0),
    };
    let mut checks =
        ["explained", "losses", "kept", "repaired", "once", "told"].map(|name| Check::among(CLAIMS, name));
    let (began, mut injected) = (Instant::now(), json!({}));
    for round in 0.. {
        let accident = match ACCIDENTS.get(round) {
            _ if checks.iter().any(|check| check.violated > 0) => break,
            Some(accident) => *accident,
            None if began.elapsed() < options.duration => ACCIDENTS[run.dice.below(ACCIDENTS.len())],
            None => break,
        };
        let played = run.round(&shop, accident, &mut checks).await;
        let halves = played
            .with_context(|| format!("{accident:?}: {}", run.databases.coordinator.process().tail()))?;
        progress(&format!(
            "{} s: {accident:?} left {halves} orders half done",
            began.elapsed().as_secs()
        ));
        count(&mut injected[format!("{accident:?}")], true);
    }
    let figures = json!({
        "seed": options.seed,
        "command": Options::command(),
        "injected": injected,
        "load": shop.figures(),
        "kept": checks.iter().any(|check| check.violated > 0).then_some(directory),
    });
    Ok(Summary {
        checks: checks.into(),
        kinds: Vec::new(),
        faults: Vec::new(),
        figures,
    })
}

fn note<T>(check: &mut Check, accident: Accident, result: Result<T>) -> Option<T> {
    let why = result.as_ref().err();
    check.look(why.is_none(), || format!("{accident:?}: {why:?}"));
    result.ok()
}

impl Run {
    /// Returns how many orders the accident left half done.
    async fn round(&mut self, shop: &Shop, accident: Accident, checks: &mut [Check; 6]) -> Result<usize> {
        let [explained, losses, kept, repaired, once, told] = checks;
        if let Some(dump) = shop.under_load(self.strike(shop, accident)).await? {
            self.databases.nothing_prepared().await?;
            dump.restore(&self.databases.orders).await?;
        }
        let listed = eventually(async || self.explains(shop).await).await;
        let Some(halves) = note(explained, accident, listed) else {
            return Ok(0);
        };
        losses.looked_at += halves.len();
        if matches!(accident, Accident::SynchronousFailover | Accident::ClockJump) {
            note(kept, accident, shop.has_all_that_it_confirmed().await);
        }
        shop.repeat(&halves);
        // After a lost coordinator, branches stay prepared until the operator decides them.
        if accident != Accident::LostCoordinator {
            self.databases.nothing_prepared().await?;
            shop.compare_reports(told).await?;
        }
        let completes = self.dice.chance(50);
        let followed = shop.under_load(self.repair(shop, accident, completes)).await;
        let is_whole = async || {
            let halves = shop.halves().await?;
            ensure!(halves.is_empty(), "still half done: {halves:?}");
            self.databases.exits(0, "status").await?;
            self.databases.exits(0, "reconcile").await.map(drop)
        };
        if note(repaired, accident, followed).is_some() {
            note(repaired, accident, eventually(is_whole).await);
        }
        note(once, accident, shop.has_no_key_twice().await);
        self.databases.nothing_prepared().await?;
        shop.compare_reports(told).await?;
        Ok(halves.len())
    }

    /// A dump is returned, because a database with prepared transactions cannot be dropped.
    async fn strike(&mut self, shop: &Shop, accident: Accident) -> Result<Option<Dump>> {
        let (orders, stock) = (&self.databases.orders, &self.databases.stock);
        shop.sells().await?;
        match accident {
            Accident::SynchronousFailover | Accident::AsynchronousFailover => {
                let is_synchronous = accident == Accident::SynchronousFailover;
                self.standby.follow(orders, is_synchronous).await?;
                if !is_synchronous {
                    self.standby.fall_behind(orders).await?;
                }
                shop.sells().await?;
                orders.kill().await?;
                if is_synchronous {
                    self.standby.0.kill().await?;
                }
                self.standby.take_over(orders).await?;
            }
            Accident::RestoredDump => {
                let dump = Dump::of(orders).await?;
                return shop.sells().await.map(|()| Some(dump));
            }
            Accident::RestoredSnapshot => {
                let snapshot = Snapshot::of(stock).await?;
                shop.sells().await?;
                snapshot.restore(stock).await?;
            }
            Accident::LostCoordinator => self.lose_the_coordinator().await?,
            Accident::ClockJump => {
                for offset_ms in [JUMP_MS, 0, -JUMP_MS, 0] {
                    self.clock.step(offset_ms)?;
                    sleep(JUMP_TIME / if offset_ms == 0 { 4 } else { 1 }).await;
                }
                ensure!(self.clock.told()? > 0, "the coordinator did not read its clock");
            }
        }
        Ok(None)
    }

    /// It dies with its disk, if possible while a commit is on its way to "stock".
    async fn lose_the_coordinator(&mut self) -> Result<()> {
        let databases = &mut self.databases;
        for tried in 1..=MAX_TRIES {
            databases.stock.pause().await?;
            let committing = databases.json(0, "tx list --state committing").await?;
            if tried == MAX_TRIES || !committing.list("transactions")?.is_empty() {
                break;
            }
            databases.stock.go_on().await?;
            sleep(Duration::from_millis(self.dice.within(1, 100))).await;
        }
        databases.coordinator.kill()?;
        databases.stock.kill().await?;
        std::fs::remove_dir_all(databases.coordinator.data_dir())?;
        databases.stock.start().await?;
        databases.coordinator.restart().await
    }

    /// Fails unless the commands say what the books show. Returns the orders that are half done.
    async fn explains(&self, shop: &Shop) -> Result<BTreeMap<String, Half>> {
        let (halves, mut listed) = (shop.halves().await?, BTreeMap::new());
        let report = self.databases.covenant("reconcile -o json").await?.json()?;
        for row in report
            .list("affected")?
            .iter()
            .filter(|row| row.at("has.0").is_ok())
        {
            let half = Half {
                key: row.text("key")?.to_owned(),
                lacking: row.text("lacks.0")?.to_owned(),
            };
            listed.insert(row.text("transaction_id")?.to_owned(), half);
        }
        ensure!(
            listed == halves,
            "half done are {halves:?}, but reconcile says {report}"
        );
        if !halves.is_empty() {
            self.databases.exits(1, "status").await?;
        }
        Ok(halves)
    }

    /// Runs the runbook's commands, and makes the corrections from the list alone.
    async fn repair(&self, shop: &Shop, accident: Accident, completes: bool) -> Result<()> {
        let databases = &self.databases;
        if accident == Accident::LostCoordinator {
            shop.begin_corrections();
            return eventually(async || {
                databases.follow(UNDECIDED, "--abort")?.await?;
                databases.follow(UNDECIDED, "--commit")?.await?;
                let branches = databases.json(0, "branch list").await?;
                let states = BTreeSet::from_iter(branches.column("branches", "state")?);
                ensure!(states.iter().all(|state| *state == "PREPARED"), "{branches}");
                Ok(())
            })
            .await;
        }
        eventually(async || {
            let status = databases.covenant("status -o json").await?.json()?;
            if let Ok(need) = status.row("needs", "code=STATE_ROLLED_BACK") {
                let retire = format!(
                    "participant retire {} --reason newest --yes",
                    need.text("participant")?
                );
                databases.exits(0, &retire).await?;
            }
            status.has("joined=2")
        })
        .await?;
        shop.sells().await?;
        shop.begin_corrections();
        databases.follow(RESTORE, "--csv")?.await?;
        let list = std::fs::read_to_string(databases.directory().join("lost.csv"))?;
        for line in list.lines().skip(1) {
            let [id, "LOST", key, _, has, lacks, ..] = Vec::from_iter(line.split(','))[..] else {
                bail!("the list has the line {line}");
            };
            match completes {
                true => shop.insert(lacks, key, id).await?,
                false => shop.delete(has, id).await?,
            }
        }
        let settle = match completes {
            true => databases.follow(RESTORE, "settle")?,
            false => databases.covenant("reconcile settle --all --reversed --reason undone --yes"),
        };
        settle.exits(0).await?;
        shop.repeat_again(completes);
        shop.sells().await
    }
}
