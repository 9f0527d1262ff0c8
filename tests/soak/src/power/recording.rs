//! Records the file operations of three real servers under load, while they are killed, stopped and restarted. It also
//! records each caller's answers, the events that a reader got and the service's actions, all with their times.
//!
//! A cut while one node is down stands for that node losing power alone.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use covenant_client::{Client, Presumption, Wait};
use futures_util::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};

use super::events::Event;
use super::proof::Options;
use super::shim::Shim;
use super::tear;
use crate::chaos::bookings::{self, Booking};
use crate::chaos::feed::{Published, Reader};
use crate::chaos::orders::Order;
use covenant_tests::checks::{Caller, Told};
use covenant_tests::faults::clock::now_ns;
use covenant_tests::faults::dice::Dice;
use covenant_tests::snapshot::wait_for_sagas;
use covenant_tests::{Cluster, Transfer, Who, program};

/// The names of the nodes' directories.
pub const NODES: [&str; 3] = [
    "c1",
    covenant_tests::cluster::LEDGER_A,
    covenant_tests::cluster::LEDGER_B,
];

/// The maximum amount of a transfer that is meant to commit.
const AMOUNT_MAX: usize = 50;

/// A saga is started for every so many transfers.
const TRANSFERS_PER_SAGA: usize = 4;

/// How long a caller waits for one answer, and how long votes may take.
const WAIT_LIMIT: Duration = Duration::from_secs(30);
const DEADLINE: Duration = Duration::from_secs(10);

/// The time allowed for all transfers to finish before the recording stops. It is generous, because listing thousands
/// of transfers takes seconds on a busy machine. Recovery time is checked on the images instead.
const END_TIMEOUT: Duration = Duration::from_secs(60);

/// A recorded load: its file events and its callers' answers.
#[derive(Serialize, Deserialize)]
pub struct Recording {
    root: PathBuf,
    /// Every change and sync, in order. The shim's own files keep them.
    #[serde(skip)]
    pub events: Vec<Event>,
    /// What callers were told, in order.
    pub callers: Vec<Caller>,
    /// When each was told, on the clock of the events.
    pub told_ns: Vec<u64>,
    /// The sagas, with what their callers were told.
    pub orders: Vec<Order>,
    /// What was read from the feed.
    reader: Reader,
    /// The service's database as the load left it.
    pub database: PathBuf,
    #[serde(skip)]
    bookings: Vec<Booking>,
}

/// What had left the servers before a power cut, and must therefore survive it.
#[derive(Default)]
pub struct Known<'a> {
    /// The answers to transfers.
    pub callers: &'a [Caller],
    /// All sagas of the load, each with its answers until the cut.
    pub orders: Vec<Order>,
    /// The events that a reader got.
    pub read: &'a [Published],
    /// The actions that the service carried out.
    pub bookings: &'a [Booking],
}

impl Recording {
    /// Runs a load and records it in the directory of the shim.
    pub async fn of(load: &Options, shim: &Shim) -> Result<Self> {
        let (plan, root) = shim.cluster(load.fdatasync)?;
        let mut cluster = plan.start().await?;
        let (client, database) = (
            cluster.client().clone(),
            shim.directory().join(bookings::DATABASE),
        );
        let (service, mut reader) = (
            bookings::serve(cluster.coordinator.url(), database.clone()),
            Reader::default(),
        );
        let (answers, orders) = tokio::select! {
            driven = drive(&mut cluster, shim, load) => driven?,
            failed = service => bail!("the service ended: {failed:?}"),
            never = reader.follow(&client) => never,
        };
        cluster.stop().await?;
        let (told_ns, callers) = answers.into_iter().unzip();
        let recording = Self {
            events: shim.events(&root)?,
            root,
            callers,
            told_ns,
            orders,
            reader,
            bookings: bookings::read(&database)?,
            database,
        };
        nothing_escaped(&recording.events, &recording.root)?;
        let answers = serde_json::to_vec(&recording)?;
        std::fs::write(shim.directory().join("answers.json"), answers)?;
        Ok(recording)
    }

    /// Loads a recording that was kept.
    pub fn load(directory: &Path) -> Result<Self> {
        let answers = std::fs::read(directory.join("answers.json"))
            .with_context(|| format!("{} is no recording", directory.display()))?;
        let mut recording: Self = serde_json::from_slice(&answers)?;
        recording.events = super::events::read(&directory.join("traces"), &recording.root)?;
        recording.database = directory.join(bookings::DATABASE);
        recording.bookings = bookings::read(&recording.database)?;
        Ok(recording)
    }

    /// What may have left the servers before a cut after this event.
    pub fn known_by(&self, event: usize) -> Known<'_> {
        // Until the next event the disk is the same.
        let until = self.events.get(event + 1).map_or(u64::MAX, |next| next.time_ns);
        let count = |times_ns: &[u64]| times_ns.partition_point(|time| *time < until);
        let mut orders = self.orders.clone();
        for order in &mut orders {
            order.answers.retain(|seen| seen.time_ns < until);
        }
        Known {
            callers: &self.callers[..count(&self.told_ns)],
            orders,
            read: &self.reader.events[..count(&self.reader.times_ns)],
            bookings: &self.bookings[..self.bookings.partition_point(|one| one.time_ns < until)],
        }
    }
}

/// Checks that replaying the recording reproduces the real files byte for byte.
fn nothing_escaped(events: &[Event], root: &Path) -> Result<()> {
    let last = events.len().checked_sub(1).context("nothing was recorded")?;
    let place = covenant_tests::binary::scratch()?;
    let played = place.path().join("played");
    let disk = super::cut::disk_at(events, last)?;
    tear::write(&disk, &HashMap::new(), &mut Dice::seeded(0), &played)?;
    let compared = program("diff --recursive --brief").arg(played).arg(root);
    compared
        .output()
        .map(drop)
        .context("a change escaped the recording")
}

async fn drive(
    cluster: &mut Cluster,
    shim: &Shim,
    load: &Options,
) -> Result<(Vec<(u64, Caller)>, Vec<Order>)> {
    let (next, client) = (AtomicUsize::new(0), cluster.client().clone());
    let calls = try_join_all((0..load.callers).map(async |caller| {
        let (mut dice, mut answers) = (Dice::seeded(load.seed ^ (caller as u64) << 32), Vec::new());
        let client = client.presuming([Presumption::Abort, Presumption::Commit][caller % 2]);
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= load.transfers {
                return anyhow::Ok(answers);
            }
            let transfer = transfer(number, &mut dice);
            let events = [covenant_tests::relay::event("s", 20)];
            let outcome = client
                .execute_with_events(&transfer.transaction(), &events, WAIT_LIMIT)
                .await?;
            answers.push((now_ns(), transfer.caller(Told::from(&outcome))));
        }
    }));
    let orders = async { Ok(place_orders(&client, load, &next).await) };
    let (answers, orders, ()) = tokio::try_join!(calls, orders, outages(cluster, shim, load, &next))?;
    wait_for_sagas(&client).await?;
    cluster.quiet(END_TIMEOUT).await?;
    let mut answers = answers.concat();
    answers.sort_by_key(|(time_ns, _)| *time_ns);
    let committed = answers.iter().filter(|(_, one)| one.told == Told::Committed);
    ensure!(committed.count() * 2 > load.transfers);
    Ok((answers, orders))
}

/// Runs the sagas, spread evenly over the transfers. `sent` counts those.
async fn place_orders(client: &Client, load: &Options, sent: &AtomicUsize) -> Vec<Order> {
    let next = AtomicUsize::new(0);
    let orders = join_all((0..load.callers).map(async |_| {
        let mut orders = Vec::new();
        loop {
            let number = next.fetch_add(TRANSFERS_PER_SAGA, Ordering::Relaxed);
            if number >= load.transfers {
                return orders;
            }
            while sent.load(Ordering::Relaxed) < number {
                pause(5).await;
            }
            let (mut dice, id) = (Dice::new(load.seed, number as u64), format!("S{number}"));
            let Transfer { from, to, .. } = Transfer::new("", 0);
            let mut order = Order::draw(&mut dice, id, [from, to], AMOUNT_MAX as u64, true);
            order.place(client, &mut dice, WAIT_LIMIT).await;
            orders.push(order);
        }
    }));
    orders.await.concat()
}

fn transfer(number: usize, dice: &mut Dice) -> Transfer {
    let too_much = dice.chance(10);
    let amount = if too_much {
        100_000_000
    } else {
        dice.below(AMOUNT_MAX) as i64 + 1
    };
    let mut transfer = Transfer::new(format!("T{number}"), amount).within(DEADLINE);
    if dice.chance(20) {
        transfer.wait = Wait::Completed;
    }
    // Money goes back now and then, so that both ledgers debit.
    if !too_much && number > 50 && dice.chance(20) {
        std::mem::swap(&mut transfer.from, &mut transfer.to);
    }
    transfer
}

/// Kills or stops nodes and restarts them, at even intervals of the load.
async fn outages(cluster: &mut Cluster, shim: &Shim, load: &Options, next: &AtomicUsize) -> Result<()> {
    let mut dice = Dice::seeded(load.seed ^ 0x0007_A6E5);
    for number in 1..=load.outages {
        let due = load.transfers * number / (load.outages + 1);
        covenant_tests::wait::wait_closely("a share of the transfers", WAIT_LIMIT * 4, async || {
            ensure!(next.load(Ordering::Relaxed) >= due, "they are not there yet");
            Ok(())
        })
        .await?;
        let who = [Who::Coordinator, Who::LedgerA, Who::LedgerB][dice.below(3)];
        let server = cluster.server(who);
        if dice.chance(30) {
            server.stop_cleanly().await?;
        } else {
            shim.kill(server).await?;
        }
        pause(dice.below(150)).await;
        server.respawn()?;
        // Sometimes kill it once more during its start.
        if dice.chance(30) {
            pause(dice.below(40)).await;
            shim.kill(server).await?;
            server.respawn()?;
        }
        server.wait_ready().await?;
    }
    cluster.wait_joined().await
}

async fn pause(milliseconds: usize) {
    tokio::time::sleep(Duration::from_millis(milliseconds as u64)).await;
}
