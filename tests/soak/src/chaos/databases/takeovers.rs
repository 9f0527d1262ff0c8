//! Takes the owner or an agent away, one event at a time, and measures how long the application stalls: `--takeovers`.
//!
//! One client sends transfers over all databases, one after the other. An event's *stall* is the longest time between two of
//! its commits. A fault lasts until that client commits again, so healing never helps the takeover.

use std::cell::Cell;

use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::bank::{Answer, Sent, Shape, Transfer};
use super::checker::claim;
use super::clients;
use super::system::{Node, Role, System};
use super::traps::{Caught, Side, Step};
use crate::chaos::checker::Check;
use crate::chaos::options::Options;
use crate::chaos::plan::Cut;
use crate::chaos::summary::key;
use crate::report::progress;
use covenant_tests::etcd;
use covenant_tests::faults::dice::Dice;
use covenant_tests::prelude::*;
use covenant_tests::server::READY_TIMEOUT;

/// The client's pause between two transfers.
const PAUSE: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
enum Event {
    KillOwner,
    HandOver,
    FreezeOwner,
    CutOffOwner,
    KillAgent,
    FreezeAgent,
    CutOffAgent,
}

use Event::{CutOffAgent, CutOffOwner, FreezeAgent, FreezeOwner, HandOver, KillAgent, KillOwner};

const EVENTS: [Event; 7] = [
    KillOwner,
    HandOver,
    FreezeOwner,
    CutOffOwner,
    KillAgent,
    FreezeAgent,
    CutOffAgent,
];

struct Run<'a> {
    system: &'a System,
    /// When the client's last committed transfer began.
    committed: Cell<Instant>,
    longest_stall: Cell<Duration>,
    is_over: Cell<bool>,
}

/// Causes each event `times` times. Returns the stalls, whether `status` was green after each, and the client's transfers.
pub(super) async fn inject(
    system: &System,
    options: &Options,
    times: usize,
) -> Result<(Value, Check, Vec<Sent>)> {
    let run = Run {
        system,
        committed: Instant::now().into(),
        longest_stall: Cell::default(),
        is_over: false.into(),
    };
    let events = async {
        let found = run.events(times, Dice::new(options.seed, 1)).await;
        run.is_over.set(true);
        found
    };
    let (found, history) = tokio::join!(events, run.client(Dice::new(options.seed, 2)));
    let (stalls, green) = found?;
    Ok((
        json!({"lease_ms": options.lease_ms, "stalls": stalls}),
        green,
        history,
    ))
}

/// No database goes back in such a run, so every code of a loss is a false alarm.
pub(super) fn no_losses(history: &[Sent]) -> Check {
    let mut check = claim("losses");
    for sent in history {
        check.look(!format!("{:?}", sent.answers).contains("_LOST"), || {
            format!("{sent:?}")
        });
    }
    check
}

impl Run<'_> {
    async fn client(&self, mut dice: Dice) -> Vec<Sent> {
        let (mut history, mut last) = (Vec::new(), Instant::now());
        while !self.is_over.get() {
            let mut transfer = Transfer::random(history.len(), self.system.databases.len(), &mut dice);
            // Only this shape has a leg in every database.
            if transfer.shape != Shape::TwoServices {
                continue;
            }
            transfer.front.append(&mut transfer.back);
            (transfer.key, transfer.shape) = (format!("timed-{}", transfer.key), Shape::OneService);
            let began = Instant::now();
            let answer = clients::ask(self.system, 0, 0, &transfer).await;
            if matches!(answer, Answer::Committed { is_visible: true, .. }) {
                let stall = std::mem::replace(&mut last, Instant::now()).elapsed();
                self.longest_stall.update(|longest| longest.max(stall));
                self.committed.set(began);
            }
            let (answers, seen) = (vec![answer], None);
            history.push(Sent {
                transfer,
                answers,
                seen,
            });
            sleep(PAUSE).await;
        }
        history
    }

    async fn events(&self, times: usize, mut dice: Dice) -> Result<(Value, Check)> {
        let (mut stalls, mut green) = (EVENTS.map(|_| Vec::new()), claim("green"));
        for round in 0..times {
            for (event, stalls) in EVENTS.into_iter().zip(&mut stalls) {
                // Every other round strikes while the agent has locked its marks.
                let delay = (round % 2 == 1).then(|| Duration::from_millis(dice.within(0, 1_000)));
                self.strike(event, delay).await.context(key(event))?;
                let status = eventually(async || self.system.covenant("status").exits(0).await).await;
                green.look(status.is_ok(), || format!("after {event:?}: {status:?}"));
                self.next_commit().await?;
                let stall_ms = u64::try_from(self.longest_stall.get().as_millis())?;
                let now = jiff::Timestamp::now();
                progress(&format!(
                    "{now:.3} round {}: {} stalled for {stall_ms} ms",
                    round + 1,
                    key(event)
                ));
                stalls.push(stall_ms);
            }
        }
        let figures = EVENTS.into_iter().zip(stalls).map(|(event, mut all)| {
            all.sort_unstable();
            (
                key(event),
                json!({"events": times, "median_ms": all[times / 2], "longest_ms": all.last()}),
            )
        });
        Ok((figures.collect(), green))
    }

    /// Waits until a transfer that begins after this call has committed.
    async fn next_commit(&self) -> Result<()> {
        let now = Instant::now();
        wait_until("a commit", READY_TIMEOUT, async || {
            ensure!(self.committed.get() > now);
            Ok(())
        })
        .await
    }

    async fn owner(&self) -> Result<usize> {
        etcd::complete(&Vec::from_iter(&self.system.coordinators)).await
    }

    /// Finds the owner or the working agent, and holds the statement with which it raises its mark.
    async fn victim(&self, event: Event) -> Result<(&Node, Caught)> {
        let system = self.system;
        let processes = if matches!(event, KillAgent | FreezeAgent | CutOffAgent) {
            2
        } else {
            0
        };
        let agents = |at| system.with_role(Role::Agent(at));
        let database = (0..system.databases.len()).find(|at| agents(*at).len() == processes);
        let database = database.context("no database has such agents")?;
        // During a takeover, a standby's hint may have led an agent around its own proxies.
        for at in agents(database).into_iter().filter(|_| event == CutOffAgent) {
            system.nodes[at].kill().await?;
            system.nodes[at].start().await?;
        }
        self.owner().await?;
        self.next_commit().await?;
        let caught = timeout(
            READY_TIMEOUT,
            system.trap.catch(Step::Marks, Side::Before, database),
        );
        let caught = caught.await.ok().flatten().context("no agent raises its mark")?;
        Ok((&system.nodes[caught.place.node.context("no node")?], caught))
    }

    /// Causes an event, waits for a commit, and brings the victim back.
    async fn strike(&self, event: Event, delay: Option<Duration>) -> Result<()> {
        let (node, caught) = self.victim(event).await?;
        let mut caught = Some(caught);
        if let Some(delay) = delay.or((event == HandOver).then_some(Duration::ZERO)) {
            caught.take().into_iter().for_each(Caught::deliver);
            sleep(delay).await;
        }
        let lines = self.system.lines_of(node);
        self.longest_stall.take();
        match event {
            KillOwner | KillAgent => node.kill().await?,
            FreezeOwner | FreezeAgent => node.set_paused(true).await?,
            CutOffOwner | CutOffAgent => lines.iter().for_each(|line| line.cut(Cut::HoldBoth)),
            HandOver => {
                let command = self.system.covenant("cluster hand-over --reason chaos --yes");
                command.exits(0).await?;
            }
        }
        caught.into_iter().for_each(Caught::deliver);
        self.next_commit().await?;
        match event {
            KillOwner | KillAgent => node.start().await?,
            FreezeOwner | FreezeAgent => node.set_paused(false).await?,
            CutOffOwner | CutOffAgent => lines.iter().for_each(|line| line.heal(Cut::HoldBoth)),
            HandOver => {}
        }
        self.owner().await.map(drop)
    }
}
