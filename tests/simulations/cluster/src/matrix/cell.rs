//! Plays one cell of the crash matrix: a node reaches a crash point, dies in one of three ways, and restarts early or
//! late.

use anyhow::{Result, ensure};
use covenant_fault::CrashPoint;

use super::Mix;
use super::plan::{How, Plan};
use super::script::{DOWNTIME_MS, JOINED_MS, Script, TIMEOUT_MS};
use crate::{Cluster, Death, Node};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Dying {
    Process,
    Unsynced,
    Again,
}

pub(super) const DYING: [(Dying, &str); 3] = [
    (Dying::Process, "dies"),
    (Dying::Unsynced, "dies, unsynced data is lost"),
    (Dying::Again, "dies, restarts, acts, unsynced data is lost"),
];

/// The transcripts before and after the crash.
#[derive(Debug)]
pub(super) struct Scene {
    pub(super) before: String,
    pub(super) after: String,
}

pub(super) fn play(point: CrashPoint, mix: Mix, plan: Plan, dying: Dying, late: bool) -> Result<Scene> {
    let (node, how) = plan;
    let mut script = Script::new(mix, how == How::Expires);
    let death = match dying {
        Dying::Process | Dying::Again => Death::Process,
        Dying::Unsynced => Death::Power,
    };
    reach(&mut script, point, plan, death)?;
    let lines = script.cluster.trace.lines();
    let crash = lines.iter().rposition(|line| line.contains(" crash point "));
    let before = format!("```\n{}\n```", script.transcript(crash.map_or(0, |at| at + 1)));
    let (from, cluster) = (script.mark(), &mut script.cluster);
    if dying == Dying::Again {
        cluster.restart(node);
        let sent = |cluster: &Cluster, text: &str| {
            let mut lines = cluster.trace.lines()[from..].iter();
            lines.any(|line| line.contains(&format!(" {node:<3} -> ")) && line.contains(text))
        };
        cluster.run_until(JOINED_MS, |cluster| sent(cluster, " T#"));
        ensure!(sent(cluster, ""), "{node} restarts and says nothing");
        cluster.lose_power(node, 0);
    }
    if late {
        cluster.run_for(DOWNTIME_MS);
    }
    ensure!(cluster.running(node).is_none(), "{node} lives on");
    cluster.restart(node);
    let after = script.finish(!matches!(how, How::ByHand(_) | How::Expires))?;
    Ok(Scene { before, after })
}

fn reach(script: &mut Script, point: CrashPoint, (node, how): Plan, death: Death) -> Result<()> {
    script.execute();
    match how {
        How::Start(first) => {
            script.cluster.crash_at(node, first, Death::Process);
            script.until_crashed(node, first)?;
        }
        How::Checkpoint(when) => script.until(0, node, when)?,
        How::Expires => script.cluster.run_for(1_000),
        How::Runs | How::CallerAborts | How::ByHand(_) => {}
    }
    script.cluster.crash_at(node, point, death);
    match how {
        How::Start(_) => script.cluster.restart(node),
        How::Checkpoint(_) => script.cluster.checkpoint(node),
        How::CallerAborts => {
            script.until(0, Node::Participant(0), "-> c   READ_ONLY")?;
            script.cluster.ask(script.transaction.abort());
        }
        How::ByHand(what) => {
            script.by_hand(what)?;
            let stops = |cluster: &Cluster| {
                cluster.crashed_at.is_some() || !cluster.unforgotten_mismatches().is_empty()
            };
            script.cluster.run_until(TIMEOUT_MS, stops);
            if script.cluster.crashed_at.is_none() {
                script.cluster.operators_forget();
            }
        }
        How::Runs | How::Expires => {}
    }
    script.until_crashed(node, point)
}

/// Checks that the point cannot occur with this mix, by arming it at every node.
pub(super) fn never_reached(point: CrashPoint, mix: Mix) -> Result<()> {
    let mut script = Script::new(mix, false);
    for node in [Node::Coordinator, Node::Participant(0), Node::Participant(1)] {
        script.cluster.crash_at(node, point, Death::Process);
    }
    script.execute();
    ensure!(!script.cluster.run_until_crashed(30_000), "{point} is reached");
    script.finish(true).map(drop)
}

/// Checks the matrix's own guards: a wrong claim that a script reaches a crash point, or never does, must fail.
///
/// # Errors
/// If such a claim passes.
pub fn refuses_wrong_claims() -> Result<()> {
    let point = CrashPoint::CAbortForced;
    for how in [How::Runs, How::Start(point)] {
        let played = play(
            point,
            Mix::Commit,
            (Node::Coordinator, how),
            Dying::Process,
            false,
        );
        ensure!(played.is_err_and(|error| error.to_string() == "c never dies at c.abort.forced"));
    }
    ensure!(never_reached(point, Mix::Abort).is_err());
    Ok(())
}
