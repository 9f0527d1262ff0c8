//! Reads `status` and `reconcile` as an operator would, and follows the runbook.

use std::collections::{BTreeMap, BTreeSet};

use covenant_kit::parse::time_text;

use super::Run;
use super::shop::{Half, Shop};
use super::strikes::Accident;
use covenant_tests::databases::{ORDERS, RESTORE, UNDECIDED};
use covenant_tests::prelude::*;

/// Whether an UNKNOWN row names this order, or the time in which it was placed.
fn covers(row: &Value, id: &str, half: &Half) -> bool {
    // Times in this form sort as texts.
    let [began, ended] = half.placed.map(time_text);
    let is_within = row["time"].as_str() <= Some(&ended) && Some(&*began) <= row["until"].as_str();
    row["lacks"][0] == half.lacking && (row["transaction_id"] == id || is_span(row) && is_within)
}

fn is_span(row: &Value) -> bool {
    row["transaction_id"]
        .as_str()
        .is_some_and(|id| id.starts_with("older-"))
}

impl Run {
    /// Fails unless the commands say what the books show. Returns the orders that are half done.
    pub(super) async fn explains(&self, shop: &Shop, accident: Accident) -> Result<BTreeMap<String, Half>> {
        let halves = shop.halves().await?;
        let report = self.databases.covenant("reconcile -o json").await?.json()?;
        let (doubts, certain): (Vec<_>, Vec<_>) =
            (report.list("affected")?.iter()).partition(|row| row["state"] == "UNKNOWN");
        let mut unlisted = BTreeSet::from_iter(halves.keys());
        for row in certain.iter().filter(|row| row.at("has.0").is_ok()) {
            let id = row.text("transaction_id")?.to_owned();
            // The key of a transaction whose decision is lost is known only if its branch has committed.
            let is_right = |half: &Half| {
                row["lacks"][0] == half.lacking
                    && (row["key"] == half.key || row["state"] == "HALF_DONE" && row["key"].is_null())
            };
            ensure!(
                halves.get(&id).is_some_and(is_right),
                "half done are {halves:?}, but reconcile lists {row}"
            );
            unlisted.remove(&id);
        }
        if accident.is_double() {
            unlisted.retain(|id| !doubts.iter().any(|row| covers(row, id, &halves[*id])));
        }
        ensure!(
            unlisted.is_empty(),
            "half done are {halves:?}, but {unlisted:?} are not in {report}"
        );
        if accident.loses_the_log() {
            let status = self.databases.json(1, "status").await?;
            status.has("joined=2")?;
            status.row("needs", "code=LOG_REPLACED")?;
        } else if !halves.is_empty() {
            self.databases.exits(1, "status").await?;
        }
        Ok(halves)
    }

    /// Accepts a log that has gone back, if `status` asks for that, and waits until the databases are compared.
    pub(super) async fn reach_suspect(&self) -> Result<()> {
        let coordinator = &self.databases.coordinator;
        wait_until("SUSPECT", 3 * WAIT_LIMIT, async || {
            let hints = coordinator.hints().await?.unwrap_or_default();
            if let Some(hint) = hints.iter().find(|one| one.starts_with("log accept")) {
                coordinator.run_hint(hint).await?;
            }
            self.databases
                .json(1, "status")
                .await?
                .has("state=SUSPECT joined=2")
        })
        .await
    }

    /// Does what `status` says, and completes the orders that are half done then. Their callers repeat them first.
    pub(super) async fn follow_status(&self, shop: &Shop) -> Result<()> {
        shop.has_doubt.set(true);
        shop.begin_corrections();
        let correct = async |_: &str| {
            shop.repeat_again(true);
            shop.has_repeated().await?;
            for (id, half) in shop
                .halves()
                .await?
                .iter()
                .filter(|(_, half)| shop.has_lost(&half.key))
            {
                shop.correct_with_key(id, half, true).await?;
            }
            Ok(())
        };
        self.databases.coordinator.follow_hints(correct).await?;
        shop.repeat_again(true);
        shop.sells().await
    }

    /// Decides the branches. What is half done after that is found in the shop's own tables.
    pub(super) async fn recover_from_lost_log(
        &self,
        shop: &Shop,
        halves: &BTreeMap<String, Half>,
        completes: bool,
    ) -> Result<()> {
        let databases = &self.databases;
        shop.begin_corrections();
        eventually(async || {
            databases.follow(UNDECIDED, "--abort")?.await?;
            databases.follow(UNDECIDED, "--commit")?.await?;
            let branches = databases.json(0, "branch list").await?;
            let states = BTreeSet::from_iter(branches.column("branches", "state")?);
            ensure!(states.iter().all(|state| *state == "PREPARED"), "{branches}");
            Ok(())
        })
        .await?;
        let report = databases.json(1, "reconcile").await?;
        let lacks_keys = |row: &Value| {
            is_span(row)
                && row["lacks"]
                    .as_array()
                    .is_some_and(|all| all.contains(&ORDERS.into()))
        };
        shop.has_doubt
            .set(report.list("affected")?.iter().any(lacks_keys));
        for (id, half) in shop
            .halves()
            .await?
            .iter()
            .filter(|(id, _)| halves.contains_key(*id))
        {
            shop.correct_with_key(id, half, completes).await?;
        }
        databases.follow(RESTORE, "settle")?.exits(0).await?;
        shop.repeat_again(completes);
        shop.sells().await
    }

    /// Makes the corrections from the list alone.
    pub(super) async fn restore_database(&self, shop: &Shop, completes: bool) -> Result<()> {
        let databases = &self.databases;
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
