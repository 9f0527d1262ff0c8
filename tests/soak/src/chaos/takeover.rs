//! Injects the faults of `chaos --etcd` one at a time, and measures how long the ledgers hold money.
//!
//! A fault lasts until a new transfer has committed, so healing it never helps the takeover. The next begins when every
//! standby has caught up and the ledgers have released what they held.

use std::cell::Cell;
use std::sync::atomic::Ordering;

use covenant_client::unix_now;
use covenant_proto::v1::transaction_service_client::TransactionServiceClient;
use covenant_proto::v1::{AbortTransactionRequest, GetTransactionRequest, Outcome};
use futures_util::future::try_join_all;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

use super::callers::Counts;
use super::checker::Check;
use super::history::{ACCOUNTS, Asked, Manner, Move, Said, When};
use super::nodes::{ASK_TIMEOUT, Node, Nodes};
use super::options::Options;
use super::plan::Cut;
use super::replicas::{MEMBERS, Replicas};
use crate::report::progress;
use covenant_tests::etcd;
use covenant_tests::faults::dice::Dice;
use covenant_tests::prelude::*;
use covenant_tests::server::READY_TIMEOUT;
use covenant_tests::snapshot::LedgerReader;
use covenant_tests::wait::wait_closely;

/// How often the ledgers are asked what they hold. A measured time is too long by about this much, and never too short.
const LOOK_PERIOD: Duration = Duration::from_millis(100);

/// How long calls queue at a deposed owner before it wakes up.
const QUEUE_TIME: Duration = Duration::from_millis(50);

/// After `--duration`, kinds of faults that have hit nothing are tried up to this often.
const MAX_TRIES: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    KillOwner,
    PauseOwner,
    CutFromEtcd,
    CutFromAll,
    KillEtcdLeader,
    WipeStandby,
}

const KINDS: [(Kind, &str); 6] = [
    (Kind::KillOwner, "kill_owner"),
    (Kind::PauseOwner, "pause_owner"),
    (Kind::CutFromEtcd, "cut_from_etcd"),
    (Kind::CutFromAll, "cut_from_all"),
    (Kind::KillEtcdLeader, "kill_etcd_leader"),
    (Kind::WipeStandby, "wipe_standby"),
];

#[derive(Default, serde::Serialize)]
struct Tally {
    injected: usize,
    /// Faults that left money held when the owner was lost, made a standby copy a replica, or killed etcd's leader.
    met: usize,
    longest_held_ms: u64,
    /// From the fault until a new transfer had committed.
    longest_outage_ms: u64,
}

/// What the faults of a run showed.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) checks: Vec<Check>,
    pub(super) figures: Value,
    /// The probe transfers sent in addition to the callers'.
    pub(super) history: Vec<Asked>,
}

/// Measures each hold from the ledger's own prepare time until a poll no longer finds it. Aborted holds count too.
struct Holds {
    ledgers: Vec<LedgerReader>,
    /// Everything that was held before this Unix time is released and measured.
    released_before: Cell<u64>,
    longest_ms: Cell<u64>,
}

impl Holds {
    async fn oldest(&self) -> Result<Option<u64>> {
        let holds = try_join_all(self.ledgers.iter().map(LedgerReader::holds)).await?;
        let times = holds.iter().flatten().filter_map(|hold| hold.since);
        Ok(times
            .map(|at| at.seconds as u64 * 1_000 + at.nanos as u64 / 1_000_000)
            .min())
    }

    async fn measure(&self) -> ! {
        loop {
            let asked = unix_now();
            // A failed poll counts as time in which money was held.
            if let Ok(oldest) = self.oldest().await {
                let since = self.released_before.replace(oldest.unwrap_or(asked).min(asked));
                let held = unix_now().saturating_sub(since);
                self.longest_ms.set(self.longest_ms.get().max(held));
            }
            sleep(LOOK_PERIOD).await;
        }
    }

    /// Waits until all that is held now is released. Returns the longest hold since the last call.
    async fn take_longest(&self) -> Result<u64> {
        let now = unix_now();
        wait_until("the ledgers to release money", READY_TIMEOUT, async || {
            ensure!(self.released_before.get() >= now);
            Ok(self.longest_ms.take())
        })
        .await
    }
}

struct Injector<'a> {
    nodes: &'a Nodes,
    replicas: &'a Replicas,
    holds: &'a Holds,
    options: &'a Options,
    dice: Dice,
    history: Vec<Asked>,
    deposed: Check,
}

/// Injects faults until `until`, and then until every kind has hit something. The callers continue meanwhile.
pub(super) async fn inject(
    options: &Options,
    nodes: &Nodes,
    counts: &Counts,
    until: Instant,
) -> Result<Findings> {
    let ledgers = (nodes.participants.iter()).map(|node| LedgerReader::of(&node.name, &node.launch));
    let holds = Holds {
        ledgers: ledgers.collect::<Result<_>>()?,
        released_before: unix_now().into(),
        longest_ms: 0.into(),
    };
    let injector = Injector {
        nodes,
        replicas: nodes.lines.replicas.as_ref().context("no etcd")?,
        holds: &holds,
        options,
        dice: Dice::new(options.seed, 0),
        history: Vec::new(),
        deposed: Check::new("deposed"),
    };
    counts.is_extended.store(true, Ordering::Relaxed);
    let findings = tokio::select! {
        findings = injector.run(until) => findings,
        never = holds.measure() => never,
    };
    counts.is_extended.store(false, Ordering::Relaxed);
    findings
}

impl Injector<'_> {
    async fn run(mut self, until: Instant) -> Result<Findings> {
        let bound = self.options.lease_ms + self.options.margin_ms;
        let (mut tallies, mut held) = (KINDS.map(|_| Tally::default()), Check::new("held"));
        loop {
            let is_due = |it: &Tally| Instant::now() < until || (it.met == 0 && it.injected < MAX_TRIES);
            // Each kind comes once, in a shuffled order, before any comes again.
            let due = tallies.iter_mut().zip(KINDS).filter(|(it, _)| is_due(it));
            let next = due.min_by_key(|(it, _)| (it.injected, self.dice.next_u64()));
            let Some((tally, (kind, name))) = next else { break };
            let (met, outage_ms) = self.fault(kind).await.context(name)?;
            self.owner().await.context(name)?;
            let held_ms = self.holds.take_longest().await.context(name)?;
            tally.injected += 1;
            tally.met += usize::from(met);
            tally.longest_held_ms = tally.longest_held_ms.max(held_ms);
            tally.longest_outage_ms = tally.longest_outage_ms.max(outage_ms);
            let now = jiff::Timestamp::now();
            let line =
                format!("{now:.0} {name}: money held for {held_ms} ms, next commit after {outage_ms} ms");
            progress(&line);
            held.look(held_ms < bound, || line);
        }
        let longest = tallies.iter().map(|it| it.longest_held_ms).max();
        let mut figures =
            json!({"lease_ms": self.options.lease_ms, "bound_ms": bound, "longest_held_ms": longest});
        for (tally, (_, name)) in tallies.iter().zip(KINDS) {
            figures["kinds"][name] = json!(tally);
        }
        let mut faults = Check::new("faults");
        faults.looked_at = tallies.iter().map(|it| it.met).min().unwrap_or(0);
        Ok(Findings {
            checks: vec![faults, held, self.deposed],
            figures,
            history: self.history,
        })
    }

    /// The owner, once all coordinators run and have caught up.
    async fn owner(&self) -> Result<usize> {
        for node in self.nodes.all() {
            node.revive(&mut *node.state.lock().await).await?;
        }
        etcd::complete(&Vec::from_iter(
            self.nodes.coordinators.iter().map(|node| &node.launch),
        ))
        .await
    }

    /// Injects one fault and heals it. Returns whether it hit something, and the milliseconds until the next commit.
    async fn fault(&mut self, kind: Kind) -> Result<(bool, u64)> {
        sleep(Duration::from_millis(
            self.dice.within(0, self.options.lease_ms / 2),
        ))
        .await;
        let (nodes, replicas, owner) = (self.nodes, self.replicas, self.owner().await?);
        let standby = (owner + 1 + self.dice.below(MEMBERS - 1)) % MEMBERS;
        let node = &nodes.coordinators[if kind == Kind::WipeStandby { standby } else { owner }];
        // The bytes that a cut holds back either arrive late or are lost.
        let cut = [Cut::HoldBoth, Cut::Lose][self.dice.below(2)];
        let proxies = &replicas.proxies[owner][usize::from(kind == Kind::CutFromEtcd)..];
        let (mut etcd, mut state) = (replicas.etcd.lock().await, node.state.lock().await);
        let (leader, channel) = (etcd.leader().await?, node.launch.channel().await?);
        eventually(async || self.holds.oldest().await?.context("no money is held")).await?;
        let began = unix_now();
        match kind {
            Kind::KillOwner | Kind::WipeStandby => state.server.kill()?,
            Kind::PauseOwner => state.server.process().pause()?,
            Kind::CutFromEtcd | Kind::CutFromAll => proxies.iter().for_each(|proxy| proxy.cut(cut)),
            Kind::KillEtcdLeader => etcd.kill(leader),
        }
        let id = wait_closely("a commit", READY_TIMEOUT, async || self.commit().await).await?;
        let outage_ms = unix_now().saturating_sub(began);
        let was_held = self.holds.longest_ms.get() > outage_ms.min(self.options.lease_ms) / 2;
        let heal = async {
            sleep(QUEUE_TIME).await;
            match kind {
                Kind::KillOwner | Kind::WipeStandby => {
                    node.record_end(&mut state, true)?;
                    if kind == Kind::WipeStandby {
                        std::fs::remove_dir_all(node.launch.data_dir())?;
                    }
                    node.begin(&mut state).await?;
                }
                Kind::PauseOwner => state.server.process().go_on()?,
                Kind::CutFromEtcd | Kind::CutFromAll => proxies.iter().for_each(|proxy| proxy.heal(cut)),
                Kind::KillEtcdLeader => etcd.restart().await?,
            }
            anyhow::Ok(())
        };
        let (answers, healed) = tokio::join!(ask(channel, &id), heal);
        healed?;
        drop(state);
        if matches!(kind, Kind::PauseOwner | Kind::CutFromEtcd | Kind::CutFromAll) {
            let is_true = answers
                .iter()
                .all(|said| matches!(said, Outcome::Committed | Outcome::Unknown));
            self.deposed
                .look(is_true, || format!("{} said {answers:?} of {id}", node.name));
        }
        let met = match kind {
            Kind::WipeStandby => self.has_copied(node).await?,
            _ => was_held || kind == Kind::KillEtcdLeader,
        };
        Ok((met, outage_ms))
    }

    async fn has_copied(&self, node: &Node) -> Result<bool> {
        self.owner().await?;
        let said = node.state.lock().await.server.process().stderr();
        Ok(said.iter().any(|line| line.contains("copying a replica")))
    }

    /// Sends a new transfer, and returns its id if it commits.
    async fn commit(&mut self) -> Result<String> {
        let (id, account) = (
            format!("probe-{}", self.history.len()),
            self.history.len() % ACCOUNTS,
        );
        let moves = [(0, -1), (1, 1)].map(|(ledger, amount)| Move {
            ledger,
            account,
            amount,
        });
        let mut asked = Asked::new(id.clone(), Manner::Plain, moves.into(), None);
        let said = asked.send(&self.nodes.client, WAIT_LIMIT).await;
        asked.answered(When::Load, said.clone());
        self.history.push(asked);
        ensure!(matches!(said, Said::Committed(_)), "{id} is {said:?}");
        Ok(id)
    }
}

/// Sends GetTransaction and AbortTransaction for an id to one coordinator. Returns the outcomes, without refused calls.
async fn ask(channel: Channel, id: &str) -> Vec<Outcome> {
    let [mut one, mut other] = [channel.clone(), channel].map(TransactionServiceClient::new);
    let created = Some(std::time::SystemTime::now().into());
    let get = one.get_transaction(GetTransactionRequest {
        transaction_id: id.to_owned(),
        created,
    });
    let abort = other.abort_transaction(AbortTransactionRequest {
        transaction_id: id.to_owned(),
        created,
    });
    let views = tokio::join!(
        async {
            timeout(ASK_TIMEOUT, get)
                .await
                .ok()?
                .ok()?
                .into_inner()
                .transaction
        },
        async {
            timeout(ASK_TIMEOUT, abort)
                .await
                .ok()?
                .ok()?
                .into_inner()
                .transaction
        },
    );
    views
        .0
        .iter()
        .chain(&views.1)
        .map(|view| view.outcome())
        .collect()
}
