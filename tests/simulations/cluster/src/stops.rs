//! Lets a script hold back, release or repeat a single message.
//!
//! Random scenarios delay and cut whole sessions (`network`, `faults`); here a script names the message.

use covenant_rules::coordinator::SessionId;
use covenant_rules::{Hello, Lineage, ToCoordinator};

use crate::cluster::{Cluster, Happening};
use crate::matrix::Message;
use crate::network::{Down, Link, Up};
use crate::node::Node;
use crate::seen::Seen;

/// A message that a script waits for.
#[derive(Clone, Debug)]
pub(crate) struct Stop {
    who: usize,
    message: Message,
}

impl Cluster {
    /// The next such message, to or from a participant, is held back with all that follows it in its session, until
    /// [`Cluster::let_go`].
    pub(crate) fn stop_at(&mut self, who: usize, message: Message) {
        self.stops.push(Stop { who, message });
    }

    /// Whether every message that a script asked to hold back has been caught.
    pub fn is_stopped(&self) -> bool {
        self.stops.is_empty()
    }

    pub(crate) fn stop(&mut self, session: SessionId, message: Message) {
        let Some(link) = self.links.get_mut(&session) else {
            return;
        };
        let hit = |stop: &Stop| stop.who == link.who && stop.message == message;
        let Some(at) = self.stops.iter().position(hit) else {
            return;
        };
        self.stops.remove(at);
        if message.is_up() {
            link.up_stopped = true;
        } else {
            link.down_stopped = true;
        }
        self.see(&Seen::Fault);
    }

    /// Delivers all held-back messages in order, each in its own session, if the receiver still has it.
    pub fn let_go(&mut self) {
        self.stops.clear();
        let sessions = self.sessions(|link| link.up_stopped || link.down_stopped);
        let at = self.now + self.setup.timing.network_us.0;
        for session in sessions {
            let Some(link) = self.links.get_mut(&session) else {
                continue;
            };
            (link.up_stopped, link.down_stopped) = (false, false);
            let (ups, downs) = (
                std::mem::take(&mut link.held_up),
                std::mem::take(&mut link.held_down),
            );
            for up in ups {
                self.at(at, Happening::Up(session, up));
            }
            for down in downs {
                self.at(at, Happening::Down(session, down));
            }
        }
    }

    /// Delivers a message to the coordinator as if the participant had just sent it in its current session.
    pub fn say(&mut self, who: usize, message: ToCoordinator) {
        let Some(session) = self.session_of(who) else {
            return;
        };
        self.see(&Seen::Fault);
        self.trace.line(Node::Coordinator, &|| {
            let from = Node::Participant(who);
            let what = self.history.up(&message);
            format!("gets besides, as from {from}: {what}")
        });
        self.up_arrives(session, Up::Frame(vec![message]));
    }

    /// Delivers a participant's last HELLO again on a new stream. `lineage`, if given, replaces the lineage in it.
    pub fn hello_again(&mut self, who: usize, lineage: Option<Lineage>) {
        let Some(hello) = self.participants[who].hello.clone() else {
            return;
        };
        self.see(&Seen::Fault);
        self.trace.line(Node::Coordinator, &|| {
            let of = if lineage.is_some() {
                ", of another lineage"
            } else {
                ""
            };
            format!("gets besides, as from {}: HELLO{of}", Node::Participant(who))
        });
        let hello = Hello {
            lineage: lineage.unwrap_or(hello.lineage),
            ..hello
        };
        // No process is at the other end.
        let session = self.open_link(Link::new(who, 0, hello.lineage));
        self.up_arrives(session, Up::Hello(hello));
    }

    /// Traces a frame that reaches a coordinator process without that session.
    pub(crate) fn nobody_hears(&mut self, session: SessionId, up: &Up) {
        let Some(who) = self.links.get(&session).map(|link| link.who) else {
            return;
        };
        if let (Up::Frame(messages), Some(_)) = (up, self.running(Node::Coordinator)) {
            for message in messages {
                self.trace.line(Node::Coordinator, &|| {
                    let what = self.history.up(message);
                    format!("never gets {what}: its session with p{} is over", who + 1)
                });
            }
        }
    }

    /// Traces a frame that reaches a participant process without that session.
    pub(crate) fn nobody_gets(&mut self, session: SessionId, down: &Down) {
        let Some(who) = self.links.get(&session).map(|link| link.who) else {
            return;
        };
        let node = Node::Participant(who);
        if self.running(node).is_none() {
            return;
        }
        let messages: Vec<String> = match down {
            Down::Welcome(..) => vec!["WELCOME".to_owned()],
            Down::Frame(messages, ..) => messages
                .iter()
                .map(|message| self.history.down(message))
                .collect(),
            Down::End => Vec::new(),
        };
        for what in messages {
            trace!(self, node, "never gets {what}: that session is over");
        }
    }
}
