//! Lists the messages of a session, and plays the steps that make each one be sent.

use anyhow::Result;
use covenant_fault::CrashPoint;
use covenant_rules::{Decision, Heuristic, NoReason, ToCoordinator, ToParticipant, Vote, Xid};

use super::Mix;
use super::script::Script;
use crate::faults::Fault;
use crate::node::Node;
use crate::requests::Transaction;
use crate::setup::Death;

macro_rules! messages {
    ($($(#[$doc:meta])* $message:ident = $begins:literal,)*) => {
        /// A message of a session.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub(crate) enum Message {
            $($(#[$doc])* $message,)*
        }

        impl Message {
            /// All messages, in protocol order.
            pub(crate) const ALL: &'static [Self] = &[$(Self::$message,)*];

            /// The fixed start of the message's text in the trace.
            pub(crate) fn begins(self) -> &'static str {
                match self {
                    $(Self::$message => $begins,)*
                }
            }
        }
    };
}

messages! {
    /// PREPARE to p2.
    Prepare = "PREPARE ",
    /// YES of p2.
    Yes = "YES ",
    /// NO of p1.
    No = "NO(",
    /// READ_ONLY of p1.
    ReadOnly = "READ_ONLY ",
    /// COMMIT to p2.
    Commit = "COMMIT ",
    /// ACK of p2.
    Ack = "ACK ",
    /// ABORT to p2.
    Abort = "ABORT ",
    /// LOST_STATE of p2, whose disk lost PREPARED after its YES.
    LostState = "LOST_STATE ",
    /// An inquiry of p1, which has restarted while p2 is slow to vote.
    Inquire = "INQUIRE ",
    /// PENDING to p1, in answer to that inquiry.
    Pending = "PENDING ",
    /// UNKNOWN to p2: the COMMIT record does not decode.
    Unknown = "UNKNOWN ",
    /// The report of p2, where an operator has committed by hand.
    Report = "REPORT ",
    /// The acknowledgement of p2's report.
    ReportRecorded = "REPORT RECORDED ",
    /// FORGET to p2.
    Forget = "FORGET ",
    /// p2's acknowledgement of FORGET.
    ForgetAck = "FORGET ACK ",
    /// HELLO of p2, whose connection broke after its YES.
    Hello = "HELLO",
    /// WELCOME to p2, in answer to that HELLO.
    Welcome = "WELCOME",
}

/// A concrete message that a script can inject.
pub(crate) enum Value {
    Up(ToCoordinator),
    Down(ToParticipant),
    /// The last HELLO of the participant.
    Hello,
    /// Cannot be injected: it is read only from the first frame of a stream.
    Welcome,
}

/// How long p2's force takes while p1 restarts.
const SLOW_FORCE_US: u64 = 2_000_000;

impl Message {
    /// The kind of a message to the coordinator.
    pub(crate) fn to_coordinator(message: &ToCoordinator) -> Self {
        match message {
            ToCoordinator::Vote(_, Vote::Yes) => Self::Yes,
            ToCoordinator::Vote(_, Vote::No(_)) => Self::No,
            ToCoordinator::Vote(_, Vote::ReadOnly) => Self::ReadOnly,
            ToCoordinator::Ack(_) => Self::Ack,
            ToCoordinator::LostState(_) => Self::LostState,
            ToCoordinator::Inquire(_) => Self::Inquire,
            ToCoordinator::Report(..) => Self::Report,
            ToCoordinator::ForgetAck(_) => Self::ForgetAck,
        }
    }

    /// The kind of a message to a participant.
    pub(crate) fn to_participant(message: &ToParticipant) -> Self {
        match message {
            ToParticipant::Prepare { .. } => Self::Prepare,
            ToParticipant::Commit(_) => Self::Commit,
            ToParticipant::Abort(_) => Self::Abort,
            ToParticipant::Pending(_) => Self::Pending,
            ToParticipant::Unknown(_) => Self::Unknown,
            ToParticipant::ReportRecorded(_) => Self::ReportRecorded,
            ToParticipant::Forget(_) => Self::Forget,
        }
    }

    /// The message's name in headings.
    pub(crate) fn word(self) -> &'static str {
        self.begins().trim_end_matches([' ', '('])
    }

    /// Whether it goes to the coordinator.
    pub(crate) fn is_up(self) -> bool {
        use Message::*;
        let is_vote = matches!(self, Yes | No | ReadOnly);
        is_vote || matches!(self, Ack | LostState | Inquire | Report | ForgetAck | Hello)
    }

    /// Whether it opens a session, and is about no attempt.
    pub(crate) fn is_of_joining(self) -> bool {
        matches!(self, Self::Hello | Self::Welcome)
    }

    /// The participant that sends or gets it.
    pub(crate) fn who(self) -> usize {
        match self {
            Self::No | Self::ReadOnly | Self::Inquire | Self::Pending => 0,
            _ => 1,
        }
    }

    pub(crate) fn sender(self) -> Node {
        if self.is_up() {
            Node::Participant(self.who())
        } else {
            Node::Coordinator
        }
    }

    pub(crate) fn receiver(self) -> Node {
        if self.is_up() {
            Node::Coordinator
        } else {
            Node::Participant(self.who())
        }
    }

    /// Builds this message for the attempt `xid` of the transaction `of`.
    pub(crate) fn value(self, xid: Xid, of: &Transaction) -> Value {
        use Value::{Down, Up};
        match self {
            Self::Prepare => {
                let execute = of.execute();
                let (_, operation) = &execute.branches[self.who()];
                Down(ToParticipant::Prepare {
                    xid,
                    transaction_id: of.transaction_id.clone(),
                    operation: operation.clone(),
                    trace: covenant_rules::Trace::default(),
                })
            }
            Self::Yes => Up(ToCoordinator::Vote(xid, Vote::Yes)),
            Self::No => Up(ToCoordinator::Vote(
                xid,
                Vote::No(NoReason::new("INSUFFICIENT_FUNDS", "")),
            )),
            Self::ReadOnly => Up(ToCoordinator::Vote(xid, Vote::ReadOnly)),
            Self::Commit => Down(ToParticipant::Commit(xid)),
            Self::Ack => Up(ToCoordinator::Ack(xid)),
            Self::Abort => Down(ToParticipant::Abort(xid)),
            Self::LostState => Up(ToCoordinator::LostState(xid)),
            Self::Inquire => Up(ToCoordinator::Inquire(xid)),
            Self::Pending => Down(ToParticipant::Pending(xid)),
            Self::Unknown => Down(ToParticipant::Unknown(xid)),
            Self::Report => Up(ToCoordinator::Report(xid, Heuristic::Commit)),
            Self::ReportRecorded => Down(ToParticipant::ReportRecorded(xid)),
            Self::Forget => Down(ToParticipant::Forget(xid)),
            Self::ForgetAck => Up(ToCoordinator::ForgetAck(xid)),
            Self::Hello => Value::Hello,
            Self::Welcome => Value::Welcome,
        }
    }

    /// The votes that the transaction needs for this message to be sent.
    pub(crate) fn mix(self) -> Mix {
        match self {
            Self::No | Self::Abort => Mix::Abort,
            Self::ReadOnly => Mix::ReadOnly,
            _ => Mix::Commit,
        }
    }

    /// Plays the steps that will cause this message to be sent.
    pub(crate) fn begin(self, script: &mut Script) -> Result<()> {
        match self {
            Self::Inquire | Self::Pending => {
                let (p1, p2) = (Node::Participant(0), Node::Participant(1));
                script.cluster.fault(Fault::SlowForce(p2, SLOW_FORCE_US));
                script.execute_until_yes("p1")?;
                script.kill_and_restart(p1);
            }
            Self::Unknown => {
                let point = CrashPoint::CCommitForced;
                script.cluster.crash_at(Node::Coordinator, point, Death::Process);
                script.execute();
                script.until_crashed(Node::Coordinator, point)?;
                script.cluster.fault(Fault::Damage {
                    which: 0,
                    hidden: false,
                });
            }
            Self::LostState => {
                script.execute_until_yes("p2")?;
                script.cluster.lose_tail(self.who(), 1);
                script.cluster.restart(Node::Participant(self.who()));
            }
            Self::Hello | Self::Welcome => {
                script.execute_until_yes("p2")?;
                script.cluster.cut(self.who(), false, true, false);
            }
            Self::Report | Self::ReportRecorded | Self::Forget | Self::ForgetAck => {
                script.execute();
                script.by_hand(Decision::Commit)?;
            }
            _ => script.execute(),
        }
        Ok(())
    }
}
