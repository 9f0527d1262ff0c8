//! Runs a shop through an operator's accidents: `chaos --databases --accidents`.
//!
//! Each round has one accident under load, or two at once, or maintenance that loses nothing. The load then pauses, and the books are compared with what `status` and
//! `reconcile` say. The load goes on and repeats every lost request, while the runbook's commands repair the loss.

mod operator;
mod reports;
mod shop;
mod strikes;

use std::path::Path;

use serde_json::json;
use tokio::time::Instant;

use super::checker::Check;
use super::options::Options;
use super::summary::{Summary, count};
use crate::report::progress;
use covenant_tests::databases::{Databases, Setup, Standby};
use covenant_tests::faults::clock::{self, Clock};
use covenant_tests::faults::dice::Dice;
use covenant_tests::prelude::*;
use shop::Shop;
use strikes::{ACCIDENTS, ACCIDENTS_OF_THE_LOG, Accident};

const CLAIMS: &str = "
    explained: while the books are unbalanced, status is red, and reconcile lists exactly the half-done orders, or after two accidents their time
    losses: some accidents left orders half done
    kept: maintenance, a failover to a synchronous replica and a clock jump lose no order, and end green with no command
    repaired: after the runbook's commands, the books are balanced and status is green
    once: no key has taken effect twice, although every lost request was repeated
    told: the effect that each caller was told agrees with what the databases hold";

struct Run {
    databases: Databases,
    /// The second coordinator, if the log is in "orders".
    second: Option<Server>,
    standby: Standby,
    clock: Clock,
    dice: Dice,
}

/// Carries out each accident once, and then random ones until the time is up.
pub(super) async fn carry_through(options: &Options, directory: &Path) -> Result<Summary> {
    let clock = Clock::new(&clock::build(directory)?, &directory.join("clock"))?;
    let alone = Setup::default();
    let ((orders, stock), standby) = tokio::try_join!(alone.servers(), Standby::new())?;
    let log = format!("--log={}", orders.url());
    let launch = |launch: Launch| match options.log_in_postgres {
        true => (launch.argument("--init").argument(&log))
            .variable("COVENANT_CLUSTER__ALLOW_ASYNC_STANDBYS", true),
        false => clock.governs(launch),
    };
    let setup = Setup {
        coordinator: Some(&launch),
        ..alone
    };
    let databases = setup.start_on(orders, stock).await?;
    let (second, accidents) = match options.log_in_postgres {
        true => {
            let second = databases.coordinator.launch().sibling("c2")?;
            (Some(second.start().await?), &ACCIDENTS_OF_THE_LOG[..])
        }
        false => (None, &ACCIDENTS[..]),
    };
    let shop = Shop::open(&databases, options.rate).await?;
    let mut run = Run {
        databases,
        second,
        standby,
        clock,
        dice: Dice::new(options.seed, 0),
    };
    let mut checks =
        ["explained", "losses", "kept", "repaired", "once", "told"].map(|name| Check::among(CLAIMS, name));
    let (began, mut injected) = (Instant::now(), json!({}));
    for round in 0.. {
        let accident = match accidents.get(round) {
            _ if checks.iter().any(|check| check.violated > 0) => break,
            Some(accident) => *accident,
            None if began.elapsed() < options.duration => accidents[run.dice.below(accidents.len())],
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
        shop.under_load(self.strike(shop, accident)).await?;
        self.strike_at_rest(shop, accident).await?;
        if accident.takes_the_log_back() {
            self.reach_suspect().await?;
        }
        let completes = self.dice.chance(50);
        let listed = eventually(async || self.explains(shop, accident).await).await;
        let Some(halves) = note(explained, accident, listed) else {
            return Ok(0);
        };
        losses.looked_at += halves.len();
        let is_whole = async || {
            let halves = shop.halves().await?;
            ensure!(halves.is_empty(), "still half done: {halves:?}");
            self.databases.exits(0, "status").await?;
            self.databases.exits(0, "reconcile").await.map(drop)
        };
        if accident.is_lossless() {
            // The agents must have met the databases as they are now.
            note(kept, accident, shop.under_load(shop.sells()).await);
            note(kept, accident, shop.has_all_that_it_confirmed().await);
            note(kept, accident, eventually(is_whole).await);
        }
        shop.repeat(&halves);
        // After a lost coordinator, branches stay prepared until the operator decides them.
        if !accident.loses_the_log() && !accident.takes_the_log_back() {
            self.databases.nothing_prepared().await?;
            shop.compare_reports(told).await?;
        }
        let repair = async {
            match accident.loses_the_log() {
                _ if accident.takes_the_log_back() => self.follow_status(shop).await,
                true => self.recover_from_lost_log(shop, &halves, completes).await,
                false => self.restore_database(shop, completes).await,
            }
        };
        let followed = shop.under_load(repair).await;
        if note(repaired, accident, followed).is_some() {
            note(repaired, accident, eventually(is_whole).await);
        }
        note(once, accident, shop.has_no_key_twice().await);
        self.databases.nothing_prepared().await?;
        shop.compare_reports(told).await?;
        shop.has_doubt.set(false);
        Ok(halves.len())
    }
}
