//! Plays the scripts in which a call or its answer is repeated, lost or late.

use anyhow::{Result, ensure};
use covenant_fault::CrashPoint;
use covenant_rules::Decision;

use super::Mix;
use super::script::{OVER_MS, Script};
use crate::cluster::Response;
use crate::faults::Fault;
use crate::node::{Node, name_of};
use crate::requests::{Ask, Fate, Transaction};
use crate::setup::Death;

/// The delay of a late call or answer: long enough for a restarted coordinator to serve.
const LATE_MS: u64 = 100;
/// The delay of p2's force in scripts that need a transaction in progress.
const SLOW_FORCE_US: u64 = 1_000_000;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Call {
    Execute,
    Get,
    Abort,
    Forget,
}

/// Each call with its heading.
pub(super) const CALLS: [(&str, Call); 4] = [
    ("Execute", Call::Execute),
    ("GetTransaction while p2 is slow to vote", Call::Get),
    ("AbortTransaction while p2 is slow to vote", Call::Abort),
    ("An operator's FORGET of damage at p2", Call::Forget),
];

/// What goes wrong with a call.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum CallAnomaly {
    /// It arrives twice in a row, and once more after the transaction has ended.
    Duplicate,
    /// It is lost, and made again.
    Lost,
    /// It arrives after the coordinator has restarted.
    Late,
    /// The answer is lost, and the call made again.
    AnswerLost,
    /// The answer arrives after the coordinator has restarted and answered the same call again.
    AnswerLate,
    /// The same id comes with other content.
    OtherContent,
    /// It arrives after the coordinator's log was replaced by a new one.
    OtherLog,
}

/// Each anomaly with the name of its page.
pub(super) const ANOMALIES: [(&str, CallAnomaly); 7] = [
    ("k.duplicate", CallAnomaly::Duplicate),
    ("k.lost", CallAnomaly::Lost),
    ("k.late", CallAnomaly::Late),
    ("k.answer.lost", CallAnomaly::AnswerLost),
    ("k.answer.late", CallAnomaly::AnswerLate),
    ("k.content", CallAnomaly::OtherContent),
    ("k.log", CallAnomaly::OtherLog),
];

impl CallAnomaly {
    /// Why this anomaly cannot happen to `call`, or `None` if it can.
    pub(crate) fn cannot(self, call: Call) -> Option<&'static str> {
        let cannot = self == Self::OtherContent && call != Call::Execute;
        cannot.then_some("the call has no content beside what names its transaction")
    }
}

impl Call {
    /// Plays the steps that lead up to this call.
    fn begin(self, script: &mut Script) -> Result<()> {
        match self {
            Self::Execute => Ok(()),
            Self::Get | Self::Abort => {
                let slow = Fault::SlowForce(Node::Participant(1), SLOW_FORCE_US);
                script.cluster.fault(slow);
                script.execute_until_yes("p1")
            }
            Self::Forget => {
                script.execute_until_yes("p1")?;
                // COMMIT is already being forced, so the report counts as damage and does not decide the transaction
                // (C7).
                let point = CrashPoint::CCommitForced;
                script.cluster.crash_at(Node::Coordinator, point, Death::Process);
                script.by_hand(Decision::Abort)?;
                script.until_crashed(Node::Coordinator, point)?;
                script.cluster.restart(Node::Coordinator);
                script.until(0, Node::Coordinator, "ALARM HEURISTIC_DAMAGE")
            }
        }
    }

    fn ask(self, script: &Script) -> Result<Ask> {
        Ok(match self {
            Self::Execute => Ask::Execute(script.transaction.execute()),
            Self::Get => script.transaction.get(),
            Self::Abort => script.transaction.abort(),
            Self::Forget => Ask::Forget(script.attempt()?, name_of(1)),
        })
    }
}

/// Plays one anomaly of one call and returns the transcript.
pub(crate) fn play(anomaly: CallAnomaly, call: Call) -> Result<String> {
    let mut script = Script::new(Mix::Commit, false);
    call.begin(&mut script)?;
    let ask = call.ask(&script)?;
    match anomaly {
        CallAnomaly::Duplicate => {
            script.cluster.call(ask.clone(), Fate::Arrives);
            script.cluster.call(ask.clone(), Fate::Arrives);
            script.cluster.run_for(OVER_MS);
            answered(&mut script, ask, Fate::Arrives)?;
        }
        CallAnomaly::Lost => {
            answered(&mut script, ask.clone(), Fate::Lost)?;
            answered(&mut script, ask, Fate::Arrives)?;
        }
        CallAnomaly::Late => {
            let made = script.cluster.call(ask, Fate::Late(LATE_MS));
            script.kill_and_restart(Node::Coordinator);
            script.until_answered(made)?;
        }
        CallAnomaly::AnswerLost => {
            answered(&mut script, ask.clone(), Fate::AnswerLost)?;
            answered(&mut script, ask, Fate::Arrives)?;
        }
        CallAnomaly::AnswerLate => {
            let from = script.mark();
            let first = script.cluster.call(ask.clone(), Fate::AnswerLate(LATE_MS));
            script.until(from, Node::Coordinator, "tells ")?;
            script.kill_and_restart(Node::Coordinator);
            answered(&mut script, ask, Fate::Arrives)?;
            script.until_answered(first)?;
        }
        CallAnomaly::OtherContent => other_content(&mut script, ask)?,
        CallAnomaly::OtherLog => {
            if call == Call::Execute {
                answered(&mut script, ask.clone(), Fate::Arrives)?;
                script.cluster.run_for(OVER_MS);
            }
            script.replace_coordinator();
            let from = script.mark();
            script.until(from, Node::Coordinator, "serves")?;
            answered(&mut script, ask, Fate::Arrives)?;
        }
    }
    script.cluster.run_for(OVER_MS);
    script.finish(anomaly != CallAnomaly::OtherLog)
}

/// Sends a different transfer under the same id, both while the first runs and after it has ended.
fn other_content(script: &mut Script, ask: Ask) -> Result<()> {
    let other = Transaction {
        branches: script.transaction.branches.iter().copied().take(1).collect(),
        ..script.transaction.clone()
    };
    let other = Ask::Execute(other.execute());
    let first = script.cluster.call(ask, Fate::Arrives);
    answered(script, other.clone(), Fate::Arrives)?;
    script.until_answered(first)?;
    script.cluster.run_for(OVER_MS);
    answered(script, other, Fate::Arrives)
}

fn answered(script: &mut Script, ask: Ask, fate: Fate) -> Result<()> {
    let made = script.cluster.call(ask, fate);
    let answer = script.until_answered(made)?;
    let lost = matches!(fate, Fate::Lost | Fate::AnswerLost);
    ensure!(lost == matches!(answer, Response::Broken), "{fate:?}: {answer:?}");
    Ok(())
}
