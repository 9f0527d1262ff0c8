//! Recognises the steps of a transaction in the bytes that pass a proxy, and holds those bytes while a fault strikes.

use std::sync::{Arc, Mutex, PoisonError};

use futures_util::future::BoxFuture;
use serde::Serialize;
use tokio::sync::oneshot;

use covenant_tests::faults::proxy::{Chunk, Tap};

/// The most requests whose responses a trap waits for.
const MAX_AWAITED: usize = 16;

/// How a list of branches begins.
const LIST: &str = "covenant-sql/1";

/// In PostgreSQL the read of proofs is a prepared statement, so only its parameters pass: their number, 3, and the length of
/// the first, the agent's tag.
const PROOF_PARAMETERS: &str = "\0\x03\0\0\0\x0c";

/// A message of a transaction, in their usual order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Step {
    /// The client's request to the front service.
    Request,
    /// The claim of the key.
    Claim,
    /// The application's own SQL.
    Work,
    /// The call to the back service. Its response has the receipt.
    Call,
    Prepare,
    /// The commit of a transaction with one branch.
    CommitAlone,
    Execute,
    /// The coordinator's PREPARE to an agent in another process. Its response is the vote.
    Vote,
    /// The COMMIT record on its way to the store.
    Decision,
    /// The agent's commit of a branch.
    Commit,
    /// The agent's read of the proof.
    Proof,
    /// The agent's rollback of a branch.
    Rollback,
    /// The agent's write of its mark, under a lock. It belongs to no transaction, so it is not in [`Step::ALL`].
    Marks,
}

impl Step {
    pub(super) const ALL: [Self; 12] = [
        Self::Request,
        Self::Claim,
        Self::Work,
        Self::Call,
        Self::Prepare,
        Self::CommitAlone,
        Self::Execute,
        Self::Vote,
        Self::Decision,
        Self::Commit,
        Self::Proof,
        Self::Rollback,
    ];

    /// The line that carries it, and texts of which it has one.
    fn signs(self) -> (Line, &'static [&'static str]) {
        match self {
            Self::Request => (Line::Front, &["POST /"]),
            Self::Claim => (Line::ServiceSql, &["covenant_agent.claim", "INTO covenant_key"]),
            Self::Work => (Line::ServiceSql, &["UPDATE account"]),
            Self::Call => (Line::Back, &["POST /"]),
            Self::Prepare => (Line::ServiceSql, &["PREPARE TRANSACTION", "XA PREPARE"]),
            Self::CommitAlone => (Line::ServiceSql, &["IS NOT TRUE; COMMIT", "ONE PHASE"]),
            Self::Execute | Self::Vote => (Line::Coordinator, &[LIST]),
            Self::Decision => (Line::Etcd, &[LIST]),
            Self::Commit => (Line::AgentSql, &["COMMIT PREPARED", "XA COMMIT"]),
            Self::Proof => (Line::AgentSql, &["proof WHERE deadline IN", PROOF_PARAMETERS]),
            Self::Rollback => (Line::AgentSql, &["ROLLBACK PREPARED", "XA ROLLBACK"]),
            Self::Marks => (Line::AgentSql, &["mark SET low_counter"]),
        }
    }
}

/// Which message of a step is held.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Side {
    /// The request, so the step has not been carried out.
    Before,
    /// The response, so the step has been carried out and its sender does not know.
    After,
}

/// What a proxy stands in front of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Line {
    Front,
    Back,
    /// A database, for a service.
    ServiceSql,
    /// A database, for an agent.
    AgentSql,
    Coordinator,
    Etcd,
    /// The log's PostgreSQL, which gets each batch in hex digits.
    LogSql,
}

/// Where a proxy is.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub(super) line: Line,
    /// The database behind it.
    pub(super) database: Option<usize>,
    /// The only process at one of its ends, as an index of the system's nodes.
    pub(super) node: Option<usize>,
}

/// A message that is held. Dropping this loses it, and resets its connection.
pub(super) struct Caught {
    pub(super) place: Place,
    pub(super) bytes: Vec<u8>,
    release: oneshot::Sender<Vec<u8>>,
}

impl Caught {
    /// Lets its bytes go on.
    pub(super) fn deliver(self) {
        // The connection may have ended meanwhile.
        let _ = self.release.send(self.bytes);
    }
}

struct Armed {
    step: Step,
    side: Side,
    /// On lines to databases, only this one counts.
    database: usize,
    /// The connections whose request has passed, each with a text that its response has.
    awaited: Vec<(u64, Vec<u8>)>,
    caught: oneshot::Sender<Caught>,
}

impl Armed {
    fn springs(&mut self, place: Place, chunk: &Chunk) -> bool {
        let (line, texts) = self.step.signs();
        let in_hex = String::from_iter(LIST.bytes().map(|byte| format!("{byte:02x}")));
        let (line, texts) = match (line, place.line) {
            (Line::Etcd, Line::LogSql) => (Line::LogSql, &[&*in_hex][..]),
            _ => (line, texts),
        };
        if line != place.line || place.database.is_some_and(|it| it != self.database) {
            return false;
        }
        let is_request = chunk.is_up != (self.step == Step::Vote);
        if !is_request {
            let is_http2 = matches!(line, Line::Coordinator | Line::Etcd);
            let answers = |(on, text): &(u64, Vec<u8>)| *on == chunk.connection && has(&chunk.bytes, text);
            return self.awaited.iter().any(answers) && (!is_http2 || has_data_frame(&chunk.bytes));
        }
        if !texts.iter().any(|text| has(&chunk.bytes, text.as_bytes())) {
            return false;
        }
        if self.side == Side::After && self.awaited.len() < MAX_AWAITED {
            let text = match self.step {
                // The calls of a service share a stream, so the next response may be another's.
                Step::Execute => chunk
                    .bytes
                    .windows(32)
                    .find(|it| it.iter().all(u8::is_ascii_hexdigit)),
                Step::Call => Some(&b"covenant-receipt"[..]),
                _ => None,
            };
            self.awaited
                .push((chunk.connection, text.unwrap_or_default().to_vec()));
        }
        self.side == Side::Before
    }
}

/// The trap that all proxies share. It is set for one step at a time.
#[derive(Clone, Default)]
pub(super) struct Trap(Arc<Mutex<Option<Armed>>>);

impl Trap {
    /// Waits for the next message of this step. Dropping the future lets messages pass again.
    pub(super) async fn catch(&self, step: Step, side: Side, database: usize) -> Option<Caught> {
        let (caught, receiver) = oneshot::channel();
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Armed {
            step,
            side,
            database,
            awaited: Vec::new(),
            caught,
        });
        receiver.await.ok()
    }

    /// The tap for a proxy at this place.
    pub(super) fn at(&self, place: Place) -> Tap {
        let trap = self.clone();
        Box::new(move |chunk| trap.see(place, chunk))
    }

    fn see(&self, place: Place, chunk: Chunk) -> BoxFuture<'static, Option<Vec<u8>>> {
        let mut armed = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let sprung = armed.take_if(|armed| armed.springs(place, &chunk));
        Box::pin(async move {
            let bytes = chunk.bytes;
            let Some(armed) = sprung else { return Some(bytes) };
            let (release, released) = oneshot::channel();
            match armed.caught.send(Caught {
                place,
                bytes,
                release,
            }) {
                Ok(()) => released.await.ok(),
                Err(unwanted) => Some(unwanted.bytes),
            }
        })
    }
}

fn has(bytes: &[u8], text: &[u8]) -> bool {
    text.is_empty() || bytes.windows(text.len()).any(|window| window == text)
}

/// Whether these HTTP/2 frames carry a message, rather than only pings and window updates.
fn has_data_frame(mut bytes: &[u8]) -> bool {
    while let [high, middle, low, kind, ..] = *bytes {
        if kind == 0 {
            return true;
        }
        let length = 9 + u32::from_be_bytes([0, high, middle, low]) as usize;
        bytes = bytes.get(length..).unwrap_or_default();
    }
    false
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn only_the_response_to_the_step_is_held_until_it_is_delivered_or_lost() {
        let trap = Trap::default();
        let send = |database, connection, is_up, text: &str| {
            let (line, database, bytes) = (Line::AgentSql, Some(database), text.into());
            let place = Place {
                line,
                database,
                node: None,
            };
            trap.see(
                place,
                Chunk {
                    connection,
                    is_up,
                    bytes,
                },
            )
        };
        for is_delivered in [true, false] {
            let mut catching = Box::pin(trap.catch(Step::Commit, Side::After, 1));
            assert!((&mut catching).now_or_never().is_none());
            for (database, connection, is_up, text) in [
                (0, 1, true, "XA COMMIT 'a'"),
                (0, 1, false, "another database"),
                (1, 2, true, "XA ROLLBACK 'a'"),
                (1, 3, true, "XA COMMIT 'a'"),
                (1, 2, false, "another statement"),
            ] {
                let passed = send(database, connection, is_up, text).now_or_never();
                assert_eq!(passed, Some(Some(text.into())));
            }
            let mut held = send(1, 3, false, "OK");
            assert!((&mut held).now_or_never().is_none());
            let caught = catching.await.unwrap();
            if is_delivered {
                caught.deliver();
            } else {
                drop(caught);
            }
            assert_eq!(held.await, is_delivered.then(|| "OK".into()));
        }
    }
}
