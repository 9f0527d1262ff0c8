//! Connects to the coordinator, and again whenever the session is lost (protocol.md, section 8).
//!
//! The pauses between attempts grow with jitter up to [`DIAL_CAP_MS`] (100 ms in a cluster), and a stable session
//! resets them. A repeated failure reason is logged only once.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use covenant_net::{Denied, Dialer};
use covenant_proto::v1::JoinResponse;
use covenant_rules::participant::Identity;
use covenant_rules::{Backoff, Hello, Incarnation, Lineage, Name, Xid};
use futures_util::stream::Stream;
use tokio::time::Sleep;
use tonic::transport::Endpoint;

use crate::Error;
use crate::config::{DIAL_BASE_MS, DIAL_CAP_MS, SLOW_KEEP_ALIVE_INTERVAL_MS, STABLE_SESSION_MS};
use crate::session::{self, Session};

const RECONNECT_BACKOFF: Backoff = Backoff {
    base_ms: DIAL_BASE_MS,
    cap_ms: DIAL_CAP_MS,
};

pub(crate) enum LinkInput {
    /// The pause is over, so the driver may connect.
    Connect,
    /// A session is up.
    Joined {
        lineage: Lineage,
        incarnation: Incarnation,
    },
    /// A frame of the session that is up.
    Frame(JoinResponse),
    /// The attempt to connect failed or the session ended.
    Lost(Error),
}

type Connecting = Pin<Box<dyn Future<Output = Result<Session, Error>> + Send>>;

enum State {
    Pausing(Pin<Box<Sleep>>),
    Connecting(Connecting),
    Up(Box<Session>),
    /// Closed for good.
    Down,
}

pub(crate) struct Link {
    endpoint: Endpoint,
    dialer: Dialer,
    name: Name,
    identity: Identity,
    state: State,
    attempts: u64,
    /// Failures since the last stable session.
    failures: u32,
    /// The last reason logged; cleared on joining.
    told: Option<Arc<str>>,
}

impl Link {
    /// A link that connects at once.
    pub(crate) fn new(endpoint: Endpoint, dialer: Dialer, name: Name, identity: Identity) -> Self {
        let state = State::Pausing(Box::pin(tokio::time::sleep(Duration::ZERO)));
        Self {
            endpoint,
            dialer,
            name,
            identity,
            state,
            attempts: 0,
            failures: 0,
            told: None,
        }
    }

    /// Polls for the next input. Frames are read only while `reading` is true.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, reading: bool) -> Poll<LinkInput> {
        match &mut self.state {
            State::Pausing(pause) => {
                ready!(pause.as_mut().poll(cx));
                Poll::Ready(LinkInput::Connect)
            }
            State::Connecting(connecting) => match ready!(connecting.as_mut().poll(cx)) {
                Ok(session) => {
                    let (lineage, incarnation) = (session.welcome.lineage, session.welcome.incarnation);
                    self.told = None;
                    self.state = State::Up(Box::new(session));
                    Poll::Ready(LinkInput::Joined { lineage, incarnation })
                }
                Err(error) => Poll::Ready(LinkInput::Lost(error)),
            },
            State::Up(session) if reading => {
                if let Some(frame) = session.first.take() {
                    return Poll::Ready(LinkInput::Frame(frame));
                }
                Poll::Ready(match ready!(Pin::new(&mut session.inbound).poll_next(cx)) {
                    Some(Ok(frame)) => LinkInput::Frame(frame),
                    Some(Err(status)) => LinkInput::Lost(Error::Status(status)),
                    None => LinkInput::Lost(Error::Ended),
                })
            }
            State::Up(_) | State::Down => Poll::Pending,
        }
    }

    pub(crate) fn connect(&mut self, hello: Hello) {
        assert!(
            matches!(self.state, State::Pausing(_)),
            "a connection attempt follows a pause"
        );
        self.attempts += 1;
        let connect = session::connect(self.endpoint.clone(), self.dialer.clone(), hello);
        self.state = State::Connecting(Box::pin(connect));
    }

    pub(crate) fn session(&mut self) -> Option<&mut Session> {
        match &mut self.state {
            State::Up(session) => Some(session),
            State::Pausing(_) | State::Connecting(_) | State::Down => None,
        }
    }

    /// Drops the connection and schedules the next attempt. Returns the reason unless it repeats the last one.
    pub(crate) fn lost(&mut self, error: &Error) -> Option<Arc<str>> {
        let stable = Duration::from_millis(STABLE_SESSION_MS);
        if self
            .session()
            .is_some_and(|session| session.since.elapsed() >= stable)
        {
            self.failures = 0;
        }
        // The backoff derives its jitter from an xid, so make one from the attempt's number.
        let Identity { lineage, incarnation } = self.identity;
        let about = Xid {
            lineage,
            incarnation,
            seq: self.attempts,
        };
        let pause_ms = RECONNECT_BACKOFF.pause(about, self.name.as_str(), self.failures);
        self.failures = self.failures.saturating_add(1);
        let usual = Duration::from_millis(pause_ms);
        let pause = match error {
            Error::Status(status) => self.dialer.failed(status, usual),
            _ if Denied::among(error).is_some() => usual,
            _ => self
                .dialer
                .failed(&tonic::Status::unavailable("no session"), usual),
        };
        self.state = State::Pausing(Box::pin(tokio::time::sleep(pause)));
        let reason: Arc<str> = Arc::from(error.report());
        // gRPC servers report this in the GOAWAY frame or in the call's status.
        if reason.contains("too_many_pings") || reason.contains("Too many pings") {
            let slow = Duration::from_millis(SLOW_KEEP_ALIVE_INTERVAL_MS);
            self.endpoint = self.endpoint.clone().http2_keep_alive_interval(slow);
            tracing::warn!(
                "the server or a proxy refuses frequent pings; pinging every {slow:?} from now on, so a dead connection is found later"
            );
        }
        if self.told.as_ref() == Some(&reason) {
            return None;
        }
        self.told = Some(Arc::clone(&reason));
        Some(reason)
    }

    /// Drops the connection, and never reconnects.
    pub(crate) fn close(&mut self) {
        self.state = State::Down;
    }
}
