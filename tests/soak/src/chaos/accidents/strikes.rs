//! Causes the accidents, and does the maintenance.

use tokio::time::sleep;

use super::Run;
use super::shop::Shop;
use covenant_tests::databases::{Dump, SchemaCopy, Snapshot};
use covenant_tests::prelude::*;

/// How far the coordinator's clock jumps, and for how long.
const JUMP_MS: i64 = 90_000;
const JUMP_TIME: Duration = Duration::from_millis(1_200);

/// How often a round tries to stop "stock" between a decision and its commit.
const MAX_TRIES: usize = 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Accident {
    SynchronousFailover,
    AsynchronousFailover,
    RestoredDump,
    /// A dump of "stock" is loaded directly after the last order.
    RestoredTables,
    RestoredSnapshot,
    LostCoordinator,
    /// The coordinator dies together with the primary of "orders", whose replica is behind.
    LostHost,
    /// The coordinator dies together with "stock", which comes back from a snapshot.
    LostHostWithSnapshot,
    ClockJump,
    /// Every server is stopped cleanly and started again.
    Restarts,
    /// Both databases are dumped and loaded while the shop is closed.
    Reload,
}

pub(super) const ACCIDENTS: [Accident; 11] = [
    Accident::SynchronousFailover,
    Accident::AsynchronousFailover,
    Accident::Restarts,
    Accident::RestoredDump,
    Accident::RestoredTables,
    Accident::RestoredSnapshot,
    Accident::Reload,
    Accident::LostCoordinator,
    Accident::LostHost,
    Accident::LostHostWithSnapshot,
    Accident::ClockJump,
];

impl Accident {
    pub(super) fn is_lossless(self) -> bool {
        matches!(
            self,
            Self::SynchronousFailover | Self::ClockJump | Self::Restarts | Self::Reload
        )
    }

    pub(super) fn is_double(self) -> bool {
        matches!(self, Self::LostHost | Self::LostHostWithSnapshot)
    }

    pub(super) fn loses_the_log(self) -> bool {
        self.is_double() || self == Self::LostCoordinator
    }
}

impl Run {
    /// Does what happens while the shop is selling.
    pub(super) async fn strike(&mut self, shop: &Shop, accident: Accident) -> Result<()> {
        let (orders, stock) = (&self.databases.orders, &self.databases.stock);
        let coordinator = &mut self.databases.coordinator;
        shop.sells().await?;
        match accident {
            Accident::SynchronousFailover | Accident::AsynchronousFailover | Accident::LostHost => {
                let is_synchronous = accident == Accident::SynchronousFailover;
                self.standby.follow(orders, is_synchronous).await?;
                if !is_synchronous {
                    self.standby.fall_behind(orders).await?;
                }
                shop.sells().await?;
                if accident.is_double() {
                    // Some of the lost orders then have no proof any more.
                    sleep(Duration::from_millis(self.dice.within(0, 1_500))).await;
                    coordinator.kill()?;
                }
                orders.kill().await?;
                if is_synchronous {
                    self.standby.0.kill().await?;
                }
                self.standby.take_over(orders).await?;
            }
            Accident::RestoredSnapshot | Accident::LostHostWithSnapshot => {
                let snapshot = Snapshot::of(stock).await?;
                shop.sells().await?;
                if accident.is_double() {
                    coordinator.kill()?;
                }
                snapshot.restore(stock).await?;
            }
            Accident::LostCoordinator => self.kill_during_a_commit().await?,
            Accident::ClockJump => {
                for offset_ms in [JUMP_MS, 0, -JUMP_MS, 0] {
                    self.clock.step(offset_ms)?;
                    sleep(JUMP_TIME / if offset_ms == 0 { 4 } else { 1 }).await;
                }
                ensure!(self.clock.told()? > 0, "the coordinator did not read its clock");
            }
            Accident::Restarts => {
                for database in [orders, stock] {
                    database.stop().await?;
                    database.start().await?;
                    shop.sells().await?;
                }
                coordinator.stop().await?;
                coordinator.restart().await?;
            }
            Accident::RestoredDump | Accident::RestoredTables | Accident::Reload => {}
        }
        if accident.loses_the_log() {
            self.databases.coordinator.restart_with_new_log().await?;
        }
        Ok(())
    }

    /// Loads the dumps, with the shop closed as the runbook asks. The agents keep running.
    pub(super) async fn strike_at_rest(&self, shop: &Shop, accident: Accident) -> Result<()> {
        let (databases, [orders, stock]) = (&self.databases, self.databases.both());
        match accident {
            Accident::RestoredDump => {
                let dump_and_sell = async {
                    let dump = Dump::of(orders).await?;
                    shop.sells().await.map(|()| dump)
                };
                let dump = shop.under_load(dump_and_sell).await?;
                // A database with prepared transactions cannot be dropped.
                databases.nothing_prepared().await?;
                dump.restore(orders).await
            }
            Accident::RestoredTables | Accident::Reload => {
                databases.nothing_prepared().await?;
                let copy = SchemaCopy::of(stock, "copy").await?;
                match accident {
                    Accident::Reload => Dump::of(orders).await?.load(orders).await?,
                    _ => shop.under_load(shop.sells()).await?,
                }
                copy.load(stock, &copy.tables).await
            }
            _ => Ok(()),
        }
    }

    /// Kills the coordinator, if possible while a commit is on its way to "stock".
    async fn kill_during_a_commit(&mut self) -> Result<()> {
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
        databases.stock.start().await
    }
}
