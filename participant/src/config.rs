//! A participant's configuration and its fixed limits.

use std::time::Duration;

use covenant_fault::CrashPlan;
use covenant_rules::{Limits, Name};
use covenant_trace::Spans;
use tonic::transport::{Endpoint, Uri};

use crate::Error;

/// The maximum number of inputs (frames, completions, commands) that the driver handles before it sends a frame.
pub const MAX_INPUTS_PER_FRAME: usize = 256;

/// The maximum number of unsent messages, plus one per kept branch, since each branch may send one on joining. Beyond
/// it the participant reconnects and sends again whatever is still due.
pub const MAX_OUTGOING_MESSAGES: usize = 65_536;

/// The capacity, in frames, of the queue between the driver and the socket.
pub const OUTGOING_FRAMES: usize = 4;

/// The capacity of the driver's request queue. When it is full, callers wait.
pub const MAX_WAITING_COMMANDS: usize = 64;

/// The maximum number of branches in doubt in one listing.
pub const MAX_LISTED_IN_DOUBT: usize = 1_000;

/// The maximum number of branches, tombstones included, that are scanned for one page.
pub const MAX_SCANNED_BRANCHES: usize = 10_000;

/// The timeout for connecting, including the TLS handshake.
pub const CONNECT_TIMEOUT_MS: u64 = 1_000;

/// The timeout for connecting and joining together, until Welcome arrives.
pub const DIAL_TIMEOUT_MS: u64 = 5_000;

/// The first pause between two attempts to connect.
pub const DIAL_BASE_MS: u64 = 50;

/// The longest pause between two attempts to connect.
pub const DIAL_CAP_MS: u64 = 1_000;

/// After a session that lasted this long, the pause between attempts to connect is reset to its first value.
pub const STABLE_SESSION_MS: u64 = 1_000;

/// The interval between keep-alive pings on a silent connection (section 8).
pub const KEEP_ALIVE_INTERVAL_MS: u64 = 2_000;

/// The interval after a server or proxy has complained of too many pings: gRPC's default permits one in five minutes.
pub const SLOW_KEEP_ALIVE_INTERVAL_MS: u64 = 330_000;

/// How long a ping may stay unanswered before the session counts as dead.
pub const KEEP_ALIVE_TIMEOUT_MS: u64 = 3_000;

/// How long a participant that shuts down waits for the coordinator to close its side of the session.
pub const LINGER_MS: u64 = 500;

/// The shutdown deadline when the last [`Handle`](crate::Handle) is simply dropped.
pub const DEFAULT_LEAVE_MS: u64 = 5_000;

/// The settings that a participant starts with.
#[derive(Clone, Debug)]
pub struct Config {
    /// The name under which it joins. It must not change while its data exists.
    pub name: Name,
    /// The coordinator, as `http://HOST:PORT` or `https://HOST:PORT`; for a cluster, several with commas between them.
    pub coordinator: String,
    /// The limits of its state machine.
    pub limits: Limits,
    /// Crash points for tests; none by default.
    pub crash: CrashPlan,
    /// Receives the spans of branches whose callers record a trace. `None` turns tracing off.
    pub spans: Option<Spans>,
}

impl Config {
    /// The defaults for a name and a coordinator.
    #[must_use]
    pub fn new(name: Name, coordinator: &str) -> Self {
        let coordinator = coordinator.to_owned();
        Self {
            name,
            coordinator,
            limits: Limits::DEFAULT,
            crash: CrashPlan::default(),
            spans: None,
        }
    }

    /// Returns an endpoint with the session's timeouts, and the coordinator's addresses.
    pub(crate) fn endpoint(&self) -> Result<(Endpoint, Vec<Uri>), Error> {
        let addresses = covenant_net::addresses(&self.coordinator).map_err(|_| Error::Address {
            value: self.coordinator.clone(),
            source: Endpoint::from_shared(self.coordinator.clone()).err(),
        })?;
        let endpoint = Endpoint::from(addresses[0].clone())
            .connect_timeout(Duration::from_millis(CONNECT_TIMEOUT_MS))
            .http2_keep_alive_interval(Duration::from_millis(KEEP_ALIVE_INTERVAL_MS))
            .keep_alive_timeout(Duration::from_millis(KEEP_ALIVE_TIMEOUT_MS))
            .keep_alive_while_idle(true);
        Ok((endpoint, addresses))
    }
}
