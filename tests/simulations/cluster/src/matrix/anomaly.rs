//! Plays the scripts in which a message is repeated, lost, late or from the wrong sender.

use anyhow::{Result, bail, ensure};
use covenant_rules::Lineage;

use super::Message;
use super::message::Value;
use super::script::{JOINED_MS, OVER_MS, Script, TIMEOUT_MS};
use crate::cluster::Cluster;
use crate::node::Node;

/// The lineage of a log that does not exist.
const FOREIGN: Lineage = Lineage(0xF0);

/// What goes wrong with a message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Anomaly {
    /// It arrives twice in a row, and once more after the transaction has ended.
    Duplicate,
    /// It is lost with its session.
    Lost,
    /// It arrives after its receiver has restarted.
    LateAtReceiver,
    /// It arrives after its sender has restarted, but before the new session is joined.
    LateFromSender,
    /// It arrives after its session was replaced.
    Replaced,
    /// It arrives after a later start of its sender has joined.
    OlderIncarnation,
    /// It is about an attempt of another coordinator log.
    ForeignLineage,
    /// It comes from a participant with the same name and another lineage.
    OtherParticipant,
}

/// Each anomaly with the name of its page.
pub(super) const ALL: [(&str, Anomaly); 8] = [
    ("m.duplicate", Anomaly::Duplicate),
    ("m.lost", Anomaly::Lost),
    ("m.late.receiver", Anomaly::LateAtReceiver),
    ("m.late.sender", Anomaly::LateFromSender),
    ("m.replaced", Anomaly::Replaced),
    ("m.older", Anomaly::OlderIncarnation),
    ("m.foreign", Anomaly::ForeignLineage),
    ("m.lineage", Anomaly::OtherParticipant),
];

impl Anomaly {
    /// Why this anomaly cannot happen to `message`, or `None` if it can.
    pub(crate) fn cannot(self, message: Message) -> Option<&'static str> {
        match self {
            Self::Duplicate if message == Message::Welcome => {
                Some("only the first frame of a stream is read as WELCOME")
            }
            Self::OtherParticipant if !message.is_up() => {
                Some("a message only reaches the lineage of its session")
            }
            _ => None,
        }
    }
}

/// Plays one anomaly of one message and returns the transcript.
pub(crate) fn play(anomaly: Anomaly, message: Message) -> Result<String> {
    let mut script = Script::new(message.mix(), false);
    match anomaly {
        Anomaly::ForeignLineage if message.is_of_joining() => {
            // HELLO and WELCOME name no attempt, so the coordinator itself restarts with another log.
            script.execute_until_yes("p2")?;
            script.replace_coordinator();
            script.cluster.run_for(JOINED_MS);
        }
        Anomaly::Duplicate | Anomaly::ForeignLineage | Anomaly::OtherParticipant => {
            repeated(&mut script, anomaly, message)?
        }
        _ => held_back(&mut script, anomaly, message)?,
    }
    script.finish(anomaly != Anomaly::OtherParticipant)
}

fn repeated(script: &mut Script, anomaly: Anomaly, message: Message) -> Result<()> {
    message.begin(script)?;
    let from = format!("<- {:<3} {}", message.sender(), message.begins());
    script.until(0, message.receiver(), &from)?;
    if message == Message::Hello {
        script.until(0, message.sender(), "<- c   WELCOME")?;
    }
    if anomaly == Anomaly::OtherParticipant {
        if message == Message::Hello {
            // First while the original participant is still joined.
            script.cluster.hello_again(message.who(), Some(FOREIGN));
        }
        let from = script.mark();
        script.cluster.new_disk(message.who());
        let welcome = format!("-> p{}  WELCOME", message.who() + 1);
        script.until(from, Node::Coordinator, &welcome)?;
    }
    if anomaly != Anomaly::OtherParticipant || message != Message::Hello {
        again(script, anomaly, message)?;
    }
    if anomaly == Anomaly::Duplicate {
        script.cluster.run_for(OVER_MS);
        again(script, anomaly, message)?;
    }
    // Let the repetition take effect before `finish` ends the run.
    script.cluster.run_for(OVER_MS);
    Ok(())
}

fn again(script: &mut Script, anomaly: Anomaly, message: Message) -> Result<()> {
    let mut xid = script.attempt()?;
    if anomaly == Anomaly::ForeignLineage {
        xid.lineage = FOREIGN;
    }
    match message.value(xid, &script.transaction) {
        Value::Up(value) => script.cluster.say(message.who(), value),
        Value::Down(value) => script.cluster.repeat(message.who(), value),
        Value::Hello => script.cluster.hello_again(message.who(), None),
        Value::Welcome => bail!("WELCOME cannot be repeated"),
    }
    Ok(())
}

fn held_back(script: &mut Script, anomaly: Anomaly, message: Message) -> Result<()> {
    let (who, up) = (message.who(), message.is_up());
    script.cluster.stop_at(who, message);
    message.begin(script)?;
    let sent = script.cluster.run_until(TIMEOUT_MS, Cluster::is_stopped);
    ensure!(sent, "{} is never sent", message.word());
    let from = script.mark();
    let welcome = format!("-> p{}  WELCOME", who + 1);
    match anomaly {
        Anomaly::Lost => script.cluster.cut(who, up, !up, false),
        Anomaly::LateAtReceiver => script.kill_and_restart(message.receiver()),
        Anomaly::LateFromSender => script.kill_and_restart(message.sender()),
        Anomaly::Replaced => {
            script.cluster.cut(who, false, false, true);
            if message != Message::Hello {
                script.until(from, Node::Coordinator, "is replaced")?;
            }
            script.until(from, Node::Coordinator, &welcome)?;
        }
        Anomaly::OlderIncarnation => {
            script.kill_and_restart(message.sender());
            if !up {
                // The end of the old session is held back too, so the participant must drop the session itself.
                script.cluster.cut(who, false, false, false);
            }
            script.until(from, Node::Coordinator, &welcome)?;
        }
        Anomaly::Duplicate | Anomaly::ForeignLineage | Anomaly::OtherParticipant => {}
    }
    if anomaly != Anomaly::Lost {
        script.cluster.let_go();
    }
    Ok(())
}
