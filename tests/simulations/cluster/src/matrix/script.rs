//! Provides the steps from which scripts are built, on a cluster that runs a single transaction `T`.

use anyhow::{Context, Result, bail, ensure};
use covenant_fault::CrashPoint;
use covenant_rules::coordinator::{Reply, RequestId};
use covenant_rules::{Decision, Limits, OutcomeKind, Xid};

use super::Mix;
use super::render::Rendering;
use crate::{Ask, Cluster, Death, Does, Node, Response, Setup, Transaction};

/// The opening balance of every account.
const OPENING: i64 = 1_000;
/// The longest wait for the next step of a script.
pub(super) const TIMEOUT_MS: u64 = 10_000;
/// Long enough for a transaction without further faults to finish.
pub(super) const OVER_MS: u64 = 5_000;
/// Longer than the deadline (5 s), the keep-alive (3 s), the alarm (10 s) and the backdating of a new log (5 s).
pub(super) const DOWNTIME_MS: u64 = 12_000;
/// Long enough for everybody to join and inquire.
pub(super) const JOINED_MS: u64 = 500;

pub(crate) struct Script {
    pub(super) cluster: Cluster,
    pub(super) transaction: Transaction,
    rendering: Rendering,
    /// How many lines of the trace are rendered already.
    shown: usize,
}

impl Script {
    pub(crate) fn new(mix: Mix, expires: bool) -> Self {
        let mut limits = Limits::DEFAULT;
        if expires {
            (limits.retention_ms, limits.retention_check_ms) = (3_000, 10_000);
        }
        let mut cluster = Cluster::new(Setup {
            limits,
            accounts: vec![OPENING, OPENING],
            trace: true,
            ..Setup::default()
        });
        // Let the lazy records of the first joins be forced.
        cluster.run_for(100);
        cluster.trace.clear();
        let branches = match mix {
            Mix::Commit => [Does::Moves(0, -5), Does::Moves(0, 5)],
            Mix::Abort => [Does::Moves(0, -5 * OPENING), Does::Moves(0, 5 * OPENING)],
            Mix::ReadOnly => [Does::Looks(0, OPENING), Does::Shifts(0, 1, 5)],
        };
        let transaction = cluster.transaction("T", &[(0, branches[0]), (1, branches[1])]);
        Self {
            cluster,
            transaction,
            rendering: Rendering::default(),
            shown: 0,
        }
    }

    pub(crate) fn execute(&mut self) {
        self.cluster.ask(Ask::Execute(self.transaction.execute()));
    }

    /// The accounts whose balance has changed, with the change.
    fn moved(&self) -> Vec<String> {
        let mut moved = Vec::new();
        for who in 0..self.cluster.participants() {
            let Some(ledger) = self.cluster.ledger(who) else {
                continue;
            };
            for account in ["a0", "a1"] {
                let posted = ledger.books().get(account).map_or(0, |account| account.posted);
                if posted != OPENING {
                    moved.push(format!("p{} {account} {:+}", who + 1, posted - OPENING));
                }
            }
        }
        moved
    }

    /// The present length of the trace, for a later [`Self::until`].
    pub(super) fn mark(&self) -> usize {
        self.cluster.trace.lines().len()
    }

    /// Runs until the trace after `from` has a line of this node with this text.
    pub(super) fn until(&mut self, from: usize, node: Node, text: &str) -> Result<()> {
        let of_node = format!(" {node:<3} ");
        let fits = |line: &String| line.contains(&of_node) && line.contains(text);
        let said = |cluster: &Cluster| cluster.trace.lines()[from..].iter().any(fits);
        let done = self.cluster.run_until(TIMEOUT_MS, said);
        ensure!(done, "{node} never does {text:?}");
        Ok(())
    }

    /// Starts the transaction and runs until the coordinator has the YES of `voter`.
    pub(super) fn execute_until_yes(&mut self, voter: &str) -> Result<()> {
        self.execute();
        self.until(0, Node::Coordinator, &format!("<- {voter}  YES"))
    }

    /// Runs until the armed crash point has killed the node.
    pub(super) fn until_crashed(&mut self, node: Node, point: CrashPoint) -> Result<()> {
        let dead =
            |cluster: &Cluster| cluster.crashed_at == Some((point, node)) && cluster.running(node).is_none();
        let died = self.cluster.run_until(2 * TIMEOUT_MS, dead);
        ensure!(died, "{node} never dies at {point}");
        Ok(())
    }

    pub(super) fn until_answered(&mut self, call: RequestId) -> Result<Response> {
        let answered = |cluster: &Cluster| cluster.answer(call).is_some();
        self.cluster.run_until(TIMEOUT_MS, answered);
        self.cluster.answer(call).cloned().context("no answer")
    }

    pub(super) fn kill_and_restart(&mut self, node: Node) {
        self.cluster.kill(node, Death::Process);
        self.cluster.restart(node);
    }

    /// Keeps the coordinator down until the others time out, then gives it an empty disk.
    pub(super) fn replace_coordinator(&mut self) {
        self.cluster.kill(Node::Coordinator, Death::Process);
        self.cluster.run_for(DOWNTIME_MS);
        self.cluster.wipe_coordinator();
    }

    /// The latest attempt.
    pub(super) fn attempt(&self) -> Result<Xid> {
        let last = self.cluster.history.minted.keys().next_back();
        last.copied().context("there is no attempt")
    }

    /// An operator decides p2's branch as soon as it is prepared.
    pub(super) fn by_hand(&mut self, what: Decision) -> Result<()> {
        let in_doubt = |cluster: &Cluster| !cluster.in_doubt(1).is_empty();
        ensure!(self.cluster.run_until(TIMEOUT_MS, in_doubt), "p2 never prepares");
        self.cluster.resolve(1, self.attempt()?, what);
        Ok(())
    }

    /// Renders the trace from where the last call ended up to this line.
    pub(super) fn transcript(&mut self, until: usize) -> String {
        let from = std::mem::replace(&mut self.shown, until);
        let lines = self.rendering.take(&self.cluster.trace.lines()[from..until]);
        lines.join("\n")
    }

    /// Ends all faults, checks the invariants, and returns the rest of the transcript. With `agree`, money must have
    /// moved if and only if the caller is told COMMITTED.
    pub(super) fn finish(mut self, agree: bool) -> Result<String> {
        ensure!(self.cluster.settle(), "{:?}", self.cluster.violation());
        let lines = self.transcript(self.mark());
        let call = self.cluster.ask(self.transaction.get());
        let Response::Said(Reply::Transaction(view)) = self.until_answered(call)? else {
            bail!("nobody says what became of T");
        };
        let (told, mut moved) = (crate::show::view(&view), self.moved().join(", "));
        // An id whose record does not decode stays UNKNOWN.
        if agree && view.outcome != OutcomeKind::Unknown {
            let committed = view.outcome == OutcomeKind::Committed;
            ensure!(committed != moved.is_empty(), "told {told}, moved {moved:?}");
        }
        if moved.is_empty() {
            moved += "no money moved";
        }
        Ok(format!("```\n{lines}\n=   {told}; {moved}\n```"))
    }
}
