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
    /// The server of "orders" and of the log fails over to a replica that is behind. The coordinators lose their directories.
    LogLostWithHost,
    /// The same with a snapshot of that server, which keeps its timeline.
    LogFromSnapshot,
    /// The same failover, while the coordinators go on running.
    LogBehindReplicas,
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

/// For a log in the database "orders".
pub(super) const ACCIDENTS_OF_THE_LOG: [Accident; 6] = [
    Accident::SynchronousFailover,
    Accident::LogLostWithHost,
    Accident::RestoredTables,
    Accident::LogFromSnapshot,
    Accident::RestoredSnapshot,
    Accident::LogBehindReplicas,
];

impl Accident {
    pub(super) fn is_lossless(self) -> bool {
        matches!(
            self,
            Self::SynchronousFailover | Self::ClockJump | Self::Restarts | Self::Reload
        )
    }

    pub(super) fn is_double(self) -> bool {
        matches!(
            self,
            Self::LostHost | Self::LostHostWithSnapshot | Self::LogLostWithHost | Self::LogFromSnapshot
        )
    }

    pub(super) fn loses_the_log(self) -> bool {
        matches!(
            self,
            Self::LostHost | Self::LostHostWithSnapshot | Self::LostCoordinator
        )
    }

    pub(super) fn takes_the_log_back(self) -> bool {
        matches!(
            self,
            Self::LogLostWithHost | Self::LogFromSnapshot | Self::LogBehindReplicas
        )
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
            Accident::LogLostWithHost | Accident::LogFromSnapshot | Accident::LogBehindReplicas => {
                self.take_the_log_back(shop, accident).await?;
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

    async fn take_the_log_back(&mut self, shop: &Shop, accident: Accident) -> Result<()> {
        let (orders, mut snapshot) = (&self.databases.orders, None);
        if accident == Accident::LogFromSnapshot {
            snapshot = Some(Snapshot::of(orders).await?);
        } else {
            self.standby.follow(orders, false).await?;
            self.standby.fall_behind(orders).await?;
        }
        shop.sells().await?;
        // Some of the lost orders then have no proof any more.
        sleep(Duration::from_millis(self.dice.within(0, 3_000))).await;
        let members = self.second.iter_mut().chain([&mut self.databases.coordinator]);
        let mut lost = Vec::from_iter(members.filter(|_| accident.is_double()));
        for member in &mut lost {
            member.kill()?;
            std::fs::remove_dir_all(member.data_dir())?;
        }
        match snapshot {
            Some(snapshot) => snapshot.restore(orders).await?,
            None => {
                orders.kill().await?;
                self.standby.take_over(orders).await?;
            }
        }
        for member in lost {
            member.restart().await?;
        }
        Ok(())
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
