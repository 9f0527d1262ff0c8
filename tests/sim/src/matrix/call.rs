//! Scripts in which a call or its answer is repeated, lost or late.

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

/// How long a call or an answer is late: a coordinator that restarts at once serves by then.
const LATE_MS: u64 = 100;
/// How long p2's force takes in stories that need a transaction under way.
const SLOW_FORCE_US: u64 = 1_000_000;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Call {
    Execute,
    Get,
    Abort,
    Forget,
}

/// Each with its heading.
pub(super) const CALLS: [(&str, Call); 4] = [
    ("Execute", Call::Execute),
    ("GetTransaction while p2 is slow to vote", Call::Get),
    ("AbortTransaction while p2 is slow to vote", Call::Abort),
    ("An operator's FORGET of damage at p2", Call::Forget),
];

/// What becomes of a call.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum CallAnomaly {
    /// It arrives twice in a row, and once more when all is over.
    Duplicate,
    /// It is lost, and made again.
    Lost,
    /// It arrives when the coordinator has restarted.
    Late,
    /// The answer is lost, and the call made again.
    AnswerLost,
    /// The answer arrives when the coordinator has restarted, and has answered the same call again.
    AnswerLate,
    /// The same id comes with other content.
    OtherContent,
    /// It arrives at a coordinator whose log was made since.
    OtherLog,
}

/// Each with the name of its page.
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
    /// Why it cannot become of this call, if it cannot.
    pub(crate) fn cannot(self, call: Call) -> Option<&'static str> {
        let cannot = self == Self::OtherContent && call != Call::Execute;
        cannot.then_some("the call has no content beside what names its transaction")
    }
}

impl Call {
    /// Plays its story until somebody makes it.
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
                // COMMIT is on its way to the disk, so that the report is damage and not the decision (C7).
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

/// Plays what becomes of a call and gives the transcript.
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

/// Another transfer under the id of the first, while that runs and when it is over.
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
