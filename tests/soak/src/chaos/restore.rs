//! Injects the fault of `chaos --restore`: a server is backed up under load, lost later, and restored from that backup.
//!
//! The repair follows the runbook, with the shipped commands only. It knows no more than an operator can: what the
//! callers were told, and the definitions of their sagas.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use covenant_proto::v1::{SagaProblem, SagaState, StepKind, StepWork};
use serde::Serialize;
use serde_json::json;
use tokio::time::Instant;

use super::bookings;
use super::callers::Counts;
use super::history::History;
use super::nodes::{Kept, Node, Nodes};
use super::options::{Options, Restored};
use super::orders::{Order, Stage, run_of};
use super::plan::Who;
use crate::report::progress;
use covenant_tests::faults::dice::Dice;
use covenant_tests::prelude::*;
use covenant_tests::snapshot::{LedgerReader, sagas, wait_for_sagas};

/// The load goes on until so many ids have paid since the backup, so that the copy surely lacks something.
const LOST_AT_LEAST: u64 = 50;

/// How long the backup, the load after it, and `covenant status` may each take to get there.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// The pause between two runs of `covenant status` during a long wait.
const STATUS_PAUSE: Duration = Duration::from_secs(1);

/// How long one command may take. Some wait for a minute after SUSPECT is cleared, and some work through every saga.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(1_800);

/// How often corrections are applied. Sagas that go on after one round can need another.
const MAX_ROUNDS: usize = 3;

const CONFIRMED: &str = "--reason 'restored from a backup' --yes";

/// What a loss and its repair were like.
#[derive(Clone, Default, Debug, Serialize)]
pub struct Loss {
    /// Whether the coordinator was lost, and not a ledger.
    pub of_coordinator: bool,
    /// The transactions that the repair aborted. The runbook has the operator tell their callers.
    pub aborted_by_hand: BTreeSet<String>,
    /// The sagas that had an effect at a participant before the repair.
    pub touched: BTreeSet<String>,
    /// The sagas that the coordinator knew after the restore.
    pub known: BTreeSet<String>,
    /// The sagas that `covenant saga list --lost` listed.
    pub listed: BTreeSet<String>,
    /// The number of corrections that `covenant reconcile` booked.
    pub corrections: usize,
    /// The first words of each command of the repair.
    pub commands: Vec<String>,
}

impl Loss {
    /// The counts for the report.
    pub(super) fn figures(&self) -> Value {
        json!({
            "aborted_by_hand": self.aborted_by_hand.len(),
            "lost_sagas": self.listed.len(),
            "corrections": self.corrections,
            "commands": self.commands,
        })
    }
}

/// The server that is lost, and the operator who repairs that.
pub(super) struct Restore<'a> {
    nodes: &'a Nodes,
    victim: &'a Node,
    directory: &'a Path,
    /// How long after the start of the load the backup is taken.
    backup_after: Duration,
    since: jiff::Timestamp,
    loss: Loss,
}

impl<'a> Restore<'a> {
    /// Plans the fault, if the options ask for it.
    pub(super) fn plan(options: &Options, nodes: &'a Nodes, directory: &'a Path) -> Option<Self> {
        let mut dice = Dice::new(options.seed, u64::MAX);
        let on_sled = Vec::from_iter(nodes.participants.iter().filter(|node| node.kept == Kept::Sled));
        let of_coordinator = options.restore? == Restored::Coordinator;
        Some(Self {
            nodes,
            victim: if of_coordinator {
                nodes.node(Who::Coordinator)
            } else {
                on_sled[dice.below(on_sled.len())]
            },
            directory,
            backup_after: options.duration * dice.within(20, 80) as u32 / 100,
            // The runbook asks for a day before the backup.
            since: jiff::Timestamp::now() - Duration::from_secs(24 * 3_600),
            loss: Loss {
                of_coordinator,
                ..Loss::default()
            },
        })
    }

    fn backup(&self) -> PathBuf {
        self.directory.join(format!("{}.backup", self.victim.name))
    }

    /// Takes the backup during the load, and returns when it is time for the loss.
    pub(super) async fn back_up(&self, counts: &Counts, began: Instant, until: Instant) -> Result<()> {
        tokio::time::sleep_until(began + self.backup_after).await;
        let flag = if self.loss.of_coordinator {
            "--endpoint"
        } else {
            "--ledger"
        };
        // Another fault may have the server down.
        wait_until("a backup", WAIT_TIMEOUT, async || {
            let backup = covenant("backup --to").arg(self.backup());
            backup.args([flag, &self.victim.launch.url()]).exits(0).await
        })
        .await?;
        let due = counts.paid() + LOST_AT_LEAST;
        tokio::time::sleep_until(until).await;
        wait_until("payments after the backup", WAIT_TIMEOUT, async || {
            ensure!(counts.paid() >= due, "there are too few");
            Ok(())
        })
        .await
    }

    /// Kills the server and takes its directory away.
    pub(super) async fn lose(&self) -> Result<()> {
        let mut state = self.victim.state.lock().await;
        state.server.kill()?;
        self.victim.record_end(&mut state, true)?;
        let data = self.victim.launch.data_dir();
        Ok(std::fs::rename(data, data.with_extension("lost"))?)
    }

    /// Follows the runbook, once the callers have stopped.
    pub(super) async fn repair(mut self, history: &History) -> Result<Loss> {
        let restore = covenant("restore --reason 'the disk failed' --from").arg(self.backup());
        let restore = restore.arg("--data-dir").arg(self.victim.launch.data_dir());
        self.run("restore", restore).await?.exits(0)?;
        if !self.loss.of_coordinator {
            self.order("participant retire", [&self.victim.name]).await?;
        }
        self.victim.begin(&mut *self.victim.state.lock().await).await?;
        self.nodes.revive_all().await?;
        if self.loss.of_coordinator {
            self.order("coordinator clear-suspect", [""; 0]).await?;
            self.end_branches().await?;
        }
        self.note_sagas(history).await?;
        if self.loss.of_coordinator {
            self.resume_sagas(&history.orders).await?;
        }
        self.correct_books().await?;
        if self.loss.of_coordinator {
            self.order("heuristic forget --unjudged", [""; 0]).await?;
        }
        let status = async || self.at_coordinator("status").exits(0).await;
        wait_until("a clean status", WAIT_TIMEOUT, status).await?;
        Ok(self.loss)
    }

    fn at_coordinator(&self, line: &str) -> Cmd {
        covenant(line).args(["--endpoint", &self.nodes.node(Who::Coordinator).launch.url()])
    }

    /// Runs a command of the repair, and keeps its output in the run's directory.
    async fn run(&mut self, name: &str, command: Cmd) -> Result<Ran> {
        progress(&format!("covenant {name}"));
        let command = command.words("-o json").dir(self.directory);
        let ran = command.timeout(COMMAND_TIMEOUT).await?;
        self.loss.commands.push(name.to_owned());
        let file = format!("repair-{}.log", self.loss.commands.len());
        std::fs::write(self.directory.join(file), ran.to_string())?;
        Ok(ran)
    }

    /// Runs an admin command at the coordinator, which must succeed.
    async fn order(&mut self, line: &str, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> Result<()> {
        let command = self.at_coordinator(line).args(arguments).words(CONFIRMED);
        self.run(line, command).await?.exits(0).map(drop)
    }

    async fn end_branches(&mut self) -> Result<()> {
        let (line, ledgers) = (
            "branch resolve --all --as-peers --else-abort",
            &self.nodes.participants,
        );
        for ledger in ledgers {
            let mut command = covenant(line).args(["--participant-endpoint", &ledger.launch.url()]);
            for peer in ledgers.iter().filter(|peer| peer.name != ledger.name) {
                command = command.args(["--peer", &peer.launch.url()]);
            }
            let report = self.run(line, command.words(CONFIRMED)).await?.exits(0)?.json()?;
            for row in report
                .list("branches")?
                .iter()
                .filter(|row| row.has("decision=ABORT").is_ok())
            {
                self.loss
                    .aborted_by_hand
                    .insert(row.text("transaction_id")?.to_owned());
            }
        }
        Ok(())
    }

    /// Records which sagas the participants have effects of, and which the product knows or lists.
    async fn note_sagas(&mut self, history: &History) -> Result<()> {
        let bookings = bookings::read(&self.nodes.service.launch.data_dir().join(bookings::DATABASE))?;
        self.loss
            .touched
            .extend(bookings.into_iter().map(|booking| booking.saga));
        // A reservation leaves no entry, so what callers were told counts too.
        let told = history.orders.iter().filter_map(Order::last);
        let mut ids = Vec::from_iter(told.flat_map(|seen| seen.done.clone()));
        ids.retain(|id| !self.loss.aborted_by_hand.contains(id));
        for node in &self.nodes.participants {
            let entries = LedgerReader::of(&node.name, &node.launch)?.view().await?.entries;
            ids.extend(entries.into_iter().map(|entry| entry.transaction_id));
        }
        self.loss
            .touched
            .extend(ids.iter().filter_map(|id| Some(run_of(id)?.0.to_owned())));
        if self.loss.of_coordinator {
            let line = "saga list --lost";
            let lost = self
                .run(line, self.at_coordinator(line))
                .await?
                .exits(0)?
                .json()?;
            self.loss
                .listed
                .extend(lost.column("sagas", "saga_id")?.into_iter().map(str::to_owned));
        }
        let known = sagas(&self.nodes.client, &[]).await?;
        self.loss.known.extend(known.into_iter().map(|saga| saga.saga_id));
        Ok(())
    }

    async fn resume_sagas(&mut self, orders: &[Order]) -> Result<()> {
        std::fs::create_dir(self.directory.join("orders"))?;
        let mut files = Vec::new();
        for order in orders.iter().filter(|order| !self.loss.known.contains(&order.id)) {
            let file = format!("orders/{}.json", order.id);
            std::fs::write(self.directory.join(&file), definition_file(order).to_string())?;
            files.push(file);
        }
        if !files.is_empty() {
            self.order("saga recover", files).await?;
        }
        self.wait_for_the_minute().await?;
        // Participants cannot know that a saga has turned back until one of its undos has run.
        let has_run =
            |id: &String| run_of(id).is_some_and(|run| run.2) && !self.loss.aborted_by_hand.contains(id);
        let mut stuck = sagas(&self.nodes.client, &[SagaState::Stuck]).await?;
        stuck.retain(|saga| saga.turned_back.is_empty());
        let stuck = BTreeSet::from_iter(stuck.into_iter().map(|saga| saga.saga_id));
        let unseen = orders.iter().filter(|order| {
            [Stage::Compensating, Stage::Compensated].contains(&order.stage())
                && stuck.contains(&order.id)
                && !order.last().is_some_and(|seen| seen.done.iter().any(has_run))
        });
        let unseen = Vec::from_iter(unseen.map(|order| &order.id));
        if !unseen.is_empty() {
            self.order("saga resolve turn-back", unseen).await?;
        }
        self.order("saga resolve resume --all", [""; 0]).await?;
        wait_for_sagas(&self.nodes.client).await
    }

    /// Waits until the coordinator starts transactions again. A slow ledger may have prepared more branches meanwhile.
    async fn wait_for_the_minute(&mut self) -> Result<()> {
        wait_until("the minute after clear-suspect", WAIT_TIMEOUT, async || {
            tokio::time::sleep(STATUS_PAUSE).await;
            let status = self.at_coordinator("status -o json").await?.json()?;
            ensure!(!status.column("needs", "code")?.contains(&"SUSPECT_CLEARED"));
            Ok(())
        })
        .await?;
        for node in &self.nodes.participants {
            if !LedgerReader::of(&node.name, &node.launch)?
                .holds()
                .await?
                .is_empty()
            {
                return self.end_branches().await;
            }
        }
        Ok(())
    }

    async fn stuck(&self, problem: SagaProblem) -> Result<BTreeSet<String>> {
        let stuck = sagas(&self.nodes.client, &[SagaState::Stuck]).await?.into_iter();
        Ok(stuck
            .filter(|saga| saga.problem() == problem)
            .map(|saga| saga.saga_id)
            .collect())
    }

    async fn correct_books(&mut self) -> Result<()> {
        let flag = |node: &Node| format!("--ledger={}={}", node.name, node.launch.url());
        let ledgers = Vec::from_iter(self.nodes.participants.iter().map(flag));
        for round in 1.. {
            let line = "reconcile --apply";
            let command = self
                .at_coordinator(line)
                .arg(format!("--since={:.0}", self.since));
            let ran = self.run(line, command.args(&ledgers).words(CONFIRMED)).await?;
            let report = ran.json()?;
            self.loss.corrections += report.list("corrections").map_or(0, Vec::len);
            wait_for_sagas(&self.nodes.client).await?;
            let (unknown, refused) = (
                self.stuck(SagaProblem::OutcomeUnknown).await?,
                self.stuck(SagaProblem::Refused).await?,
            );
            if ran.code == Some(0) && unknown.is_empty() && refused.is_empty() {
                break;
            }
            ensure!(round < MAX_ROUNDS, "the books still differ: {ran}");
            if !unknown.is_empty() {
                self.order("saga resolve done --evidence 'booked by reconcile'", unknown)
                    .await?;
            }
            if !refused.is_empty() {
                self.order("saga resolve retry", refused).await?;
            }
        }
        Ok(())
    }
}

/// The saga's definition as the command reads it from a file.
fn definition_file(order: &Order) -> Value {
    let work = |work: StepWork| match work.action {
        Some(action) => json!({"action": action.service, "base64": BASE64_STANDARD.encode(action.operation)}),
        None => {
            let branches = (work.branches.iter())
                .map(|one| json!({"participant": one.participant, "base64": BASE64_STANDARD.encode(&one.operation)}));
            let events = (work.events.iter())
                .map(|one| json!({"type": one.r#type, "subject": one.subject, "base64": BASE64_STANDARD.encode(&one.data)}));
            json!({"branches": Value::from_iter(branches), "events": Value::from_iter(events)})
        }
    };
    let definition = order.definition();
    let steps = definition.steps.into_iter().map(|step| {
        let mut keys = json!({
            "name": step.name,
            "pivot": step.kind() == StepKind::Pivot,
            "attempts": step.attempts,
            "backoff": format!("{}ms", step.backoff_ms),
            "timeout": format!("{}ms", step.timeout_ms),
        });
        for (key, given) in [("do", step.forward), ("undo", step.undo)] {
            if let Some(given) = given {
                keys[key] = work(given);
            }
        }
        keys
    });
    json!({"name": definition.name, "steps": Value::from_iter(steps)})
}
