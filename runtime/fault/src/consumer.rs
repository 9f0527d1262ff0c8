//! Crash points of the processes that consume events: relays and the notification service.

use crate::crash_point::abort_at;

/// A place where a consumer of events can be made to crash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConsumerPoint {
    /// The event was read from its source, and not sent yet.
    EventRead,
    /// The sink has confirmed the event, and the source does not know yet.
    EventPublished,
    /// The source has stored the acknowledgement.
    EventAcknowledged,
    /// The event is stored as a dead letter, and the source does not know yet.
    LetterStored,
    /// The event is in the inbox, and no message was sent yet.
    InboxWritten,
    /// The SMTP server accepted the mail, and that is not recorded yet.
    MailAccepted,
    /// The push service accepted the message, and that is not recorded yet.
    PushAccepted,
    /// A message is recorded as sent.
    MessageNoted,
}

impl ConsumerPoint {
    /// The points that the notification service reaches.
    pub const ALL: &[Self] = &[
        Self::EventRead,
        Self::EventPublished,
        Self::EventAcknowledged,
        Self::LetterStored,
        Self::InboxWritten,
        Self::MailAccepted,
        Self::PushAccepted,
        Self::MessageNoted,
    ];
    /// The points that a relay reaches.
    pub const RELAY: &[Self] = Self::ALL.split_at(4).0;

    /// Its name for `--crash-at`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::EventRead => "e.event.read",
            Self::EventPublished => "e.event.published",
            Self::EventAcknowledged => "e.event.acknowledged",
            Self::LetterStored => "e.letter.stored",
            Self::InboxWritten => "e.inbox.written",
            Self::MailAccepted => "e.mail.accepted",
            Self::PushAccepted => "e.push.accepted",
            Self::MessageNoted => "e.message.noted",
        }
    }
}

/// The armed crash points of a consumer; none by default.
#[derive(Clone, Default, Debug)]
pub struct ConsumerPlan {
    armed: Vec<(ConsumerPoint, Option<String>)>,
}

impl ConsumerPlan {
    /// Reads texts of the form `NAME[:EVENT_ID]`. An id may contain colons.
    ///
    /// # Errors
    /// A sentence that lists the `reachable` points, if a text names another one or has an empty id.
    pub fn parse(texts: &[String], reachable: &[ConsumerPoint]) -> Result<Self, String> {
        let mut armed = Vec::new();
        for text in texts {
            let (name, id) = text.split_once(':').unzip();
            let point = reachable
                .iter()
                .find(|point| point.name() == name.unwrap_or(text));
            let Some(point) = point.filter(|_| id != Some("")) else {
                let names: Vec<_> = reachable.iter().map(|point| point.name()).collect();
                return Err(format!(
                    "{text:?} is not NAME or NAME:EVENT_ID; the names are: {}",
                    names.join(", ")
                ));
            };
            armed.push((*point, id.map(str::to_owned)));
        }
        Ok(Self { armed })
    }

    /// Ends the process as [`crash`](crate::crash) does, if the point is armed for this event or for all.
    pub fn reach(&self, point: ConsumerPoint, event_id: &str) {
        for (armed, only) in &self.armed {
            if *armed == point && only.as_ref().is_none_or(|only| only == event_id) {
                abort_at(point.name());
            }
        }
    }
}
