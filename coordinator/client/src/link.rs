//! Connects to one server, or to the owner of a cluster, and retries calls.
//!
//! The retry loop tells three kinds of failure apart: the request was never sent (no connection); the server refused it
//! with Covenant's ErrorInfo and ran nothing; or anything else, after which the request may have run. After the third
//! kind, only an answer is definite.

use std::sync::Arc;
use std::time::Duration;

use covenant_net::{Credentials, Dialer, Role};
use covenant_rules::Backoff;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Request, Status};

use crate::error::{describe, is_wrong_server, never_left, was_closed};
use crate::{
    CONNECT_TIMEOUT_MS, Error, KEEP_ALIVE_INTERVAL_MS, KEEP_ALIVE_TIMEOUT_MS, MAX_PATIENCE_MS, RETRY_BASE_MS,
    RETRY_CAP_MS, Refusal, RefusalKind, Why,
};

/// How long a call that a standby refused waits for the owner to be found, before it is sent again anyway.
const OWNER_WAIT: Duration = Duration::from_millis(300);

/// How many connections in a row a server must close before the client's credentials are suspected. A crash closes one.
const CLOSED_BY_REFUSAL: u32 = 3;

/// A failed try, as reported to the `on_retry` callback.
#[derive(Clone, Debug)]
pub struct Retry {
    /// The number of the try, from 1.
    pub attempt: u32,
    /// Its error, in a few words.
    pub why: String,
    /// The pause before the next try.
    pub pause: Duration,
}

tokio::task_local! {
    /// The dialer of the link whose call is being made. A `Channel` cannot add a header, so [`bounded`] takes the token from here.
    static CALLING: Dialer;
}

type OnRetry = Arc<dyn Fn(&Retry) + Send + Sync>;

/// An address with a connection that is made when it is first needed, and made again when it breaks. Cheap to clone.
#[derive(Clone)]
pub struct Link {
    endpoint: Arc<str>,
    addresses: Arc<[Uri]>,
    channel: Channel,
    dialer: Dialer,
    on_retry: Option<OnRetry>,
}

/// How a series of tries ended.
pub(crate) enum Ended<T> {
    Answer(T),
    /// A try may have run, and no definite answer came.
    Open(Why),
}

impl Link {
    /// A link to `http://HOST:PORT`, or to `https://HOST:PORT` with [`Credentials::of_process`]; nothing is sent.
    /// For a cluster, give its addresses with commas between them, a name that has them all, or a load balancer's address.
    ///
    /// # Errors
    /// [`Error::Endpoint`] if the address is no such URL; [`Error::Refused`] if the credentials cannot be used.
    pub fn new(endpoint: &str) -> Result<Self, Error> {
        Self::open(endpoint, None)
    }

    /// Like `new`, with these credentials instead of those of the process.
    ///
    /// # Errors
    /// As [`Link::new`].
    pub fn with_credentials(endpoint: &str, credentials: &Credentials) -> Result<Self, Error> {
        Self::open(endpoint, Some(credentials))
    }

    fn open(endpoint: &str, credentials: Option<&Credentials>) -> Result<Self, Error> {
        let bad = |why: &str| Error::Endpoint {
            endpoint: endpoint.to_owned(),
            why: why.to_owned(),
        };
        let addresses = covenant_net::addresses(endpoint).map_err(|why| bad(&why))?;
        if addresses.iter().any(|uri| uri.port().is_none()) {
            return Err(bad("it names no port from 1 to 65535"));
        }
        let dialer = Dialer::new(&addresses[0], credentials).map_err(|why| Refusal {
            kind: RefusalKind::InvalidArgument,
            reason: "TLS_FILES".to_owned(),
            message: why.to_string(),
            metadata: Default::default(),
        })?;
        let dialer = dialer.following(addresses.clone());
        Ok(Self {
            endpoint: Arc::from(endpoint),
            channel: lazy_channel(&addresses[0], &dialer),
            addresses: addresses.into(),
            dialer,
            on_retry: None,
        })
    }

    /// Refuses a server whose certificate has roles, but not this one. With TLS, the link stops sharing the connection
    /// of earlier clones.
    #[must_use]
    pub fn expecting(mut self, role: Role) -> Self {
        if self.addresses[0].scheme_str() == Some("https") {
            self.dialer = self.dialer.expecting(role).following(self.addresses.to_vec());
            self.channel = lazy_channel(&self.addresses[0], &self.dialer);
        }
        self
    }

    /// The address as given.
    #[must_use]
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// The connection, for a caller that retries by itself. After NOT_OWNER it moves to the owner. Behind a load balancer,
    /// it does so only if [`Link::pause_after`] gets the failures.
    #[must_use]
    pub fn channel(&self) -> Channel {
        self.dialer.expect_raw_calls();
        self.channel.clone()
    }

    /// The pause after `status` for a caller that retries by itself: `usual`, or less during a takeover.
    #[must_use]
    pub fn pause_after(&self, status: &Status, usual: Duration) -> Duration {
        self.dialer.failed(status, usual)
    }

    /// A request without a deadline, with this link's token if it has one.
    pub fn request<T>(&self, message: T) -> Request<T> {
        self.dialer.request(message)
    }

    /// Calls `watch` for every failed try that is followed by another.
    #[must_use]
    pub fn on_retry(mut self, watch: impl Fn(&Retry) + Send + Sync + 'static) -> Self {
        self.on_retry = Some(Arc::new(watch));
        self
    }

    pub(crate) fn wrong_server(&self) -> Error {
        Error::WrongServer {
            endpoint: self.endpoint.to_string(),
        }
    }

    pub(crate) fn stream_failed(&self, status: Status) -> Error {
        match Refusal::from_status(&status) {
            Some(refusal) => Error::Refused(refusal),
            None => Error::Unanswered {
                endpoint: self.endpoint.to_string(),
                source: Box::new(status),
            },
        }
    }

    /// Makes a read-only call, and retries until there is an answer or `timeout` ends. It returns at most
    /// [`CONNECT_TIMEOUT_MS`] after that.
    ///
    /// # Errors
    /// [`Error::NeverSent`], [`Error::Refused`], [`Error::WrongServer`] or [`Error::Unanswered`].
    pub async fn ask<T, F: Future<Output = Result<T, Status>>>(
        &self,
        timeout: Duration,
        call: impl Fn(Channel, Instant) -> F,
    ) -> Result<T, Error> {
        match self.persist(timeout, call).await? {
            // The call changes nothing, so the earlier try without an answer does not matter.
            Ended::Open(Why::RefusedLater(refusal)) => Err(Error::Refused(refusal)),
            ended => self.answer(ended),
        }
    }

    /// Makes a call that changes state and is safe to repeat. Retries until an answer, a refusal or `timeout` ends.
    ///
    /// # Errors
    /// As [`Link::ask`], but once a send may have been carried out, every failure is [`Error::Unanswered`]: check the
    /// state before you call again.
    pub async fn order<T, F: Future<Output = Result<T, Status>>>(
        &self,
        timeout: Duration,
        call: impl Fn(Channel, Instant) -> F,
    ) -> Result<T, Error> {
        match self.persist(timeout, call).await? {
            // Even if the last send met another kind of server, an earlier one may have met the right one.
            Ended::Open(Why::Unanswered { sends: 2.., last }) => Err(Error::Unanswered {
                endpoint: self.endpoint.to_string(),
                source: last,
            }),
            ended => self.answer(ended),
        }
    }

    fn answer<T>(&self, ended: Ended<T>) -> Result<T, Error> {
        let source = match ended {
            Ended::Answer(answer) => return Ok(answer),
            Ended::Open(Why::Unanswered { last, .. }) if is_wrong_server(&last) => {
                return Err(self.wrong_server());
            }
            Ended::Open(Why::Unanswered { last, .. }) => last,
            Ended::Open(Why::RefusedLater(refusal)) => Box::new(Status::unknown(format!(
                "an earlier try may have taken effect; the last one was refused: {refusal}"
            ))),
            Ended::Open(why @ (Why::Said | Why::NotUnderstood)) => {
                unreachable!("no answer was read, and yet it is {why:?}")
            }
        };
        Err(Error::Unanswered {
            endpoint: self.endpoint.to_string(),
            source,
        })
    }

    /// Adds the likely cause if the server closed every connection. The last try may have run out of time instead.
    fn explained(&self, last: Status, tries: u32, closed: u32) -> Status {
        let is_refusing = closed >= CLOSED_BY_REFUSAL.max(tries - 1) && !is_wrong_server(&last);
        match is_refusing.then(|| self.dialer.flaw()).flatten() {
            Some(flaw) => Status::new(
                last.code(),
                format!("it closes every connection without a message, probably for {flaw}"),
            ),
            None => last,
        }
    }

    /// Repeats a call until there is an answer, a final refusal, or `timeout` ends.
    pub(crate) async fn persist<T, F: Future<Output = Result<T, Status>>>(
        &self,
        timeout: Duration,
        call: impl Fn(Channel, Instant) -> F,
    ) -> Result<Ended<T>, Error> {
        let until = Instant::now() + timeout.min(Duration::from_millis(MAX_PATIENCE_MS));
        // A try that is still connecting when `timeout` ends gets extra time, to learn whether anything was sent. A
        // try that was sent ends by its own deadline.
        let cut = until + Duration::from_millis(CONNECT_TIMEOUT_MS);
        let (mut may_have_run, mut closed) = (false, 0);
        for attempt in 1.. {
            let sent = CALLING.sync_scope(self.dialer.clone(), || call(self.channel.clone(), until));
            let status = match timeout_at(cut, CALLING.scope(self.dialer.clone(), sent)).await {
                Ok(Ok(answer)) => return Ok(Ended::Answer(answer)),
                Ok(Err(status)) => status,
                Err(_) => Status::deadline_exceeded("the caller's timeout expired"),
            };
            let refusal = Refusal::from_status(&status);
            may_have_run |= refusal.is_none() && !never_left(&status);
            closed += u32::from(was_closed(&status));
            let pause = self.pause_after(&status, pause(attempt));
            let retry = match &refusal {
                Some(refusal) if may_have_run => refusal.is_transient(),
                Some(refusal) => refusal.kind == RefusalKind::Unavailable,
                None => !is_wrong_server(&status),
            };
            let is_standby = refusal.as_ref().is_some_and(|why| why.reason == "NOT_OWNER");
            // A last try with no time for its answer would turn a clear refusal into UNKNOWN.
            let margin = OWNER_WAIT.min(timeout / 8) * u32::from(is_standby);
            if !retry || Instant::now() + pause + margin >= until {
                return match refusal {
                    Some(refusal) if may_have_run => Ok(Ended::Open(Why::RefusedLater(refusal))),
                    Some(refusal) => Err(Error::Refused(refusal)),
                    None if may_have_run => Ok(Ended::Open(Why::Unanswered {
                        sends: attempt,
                        last: Box::new(self.explained(status, attempt, closed)),
                    })),
                    None => Err(Error::NeverSent {
                        endpoint: self.endpoint.to_string(),
                        tries: attempt,
                        source: Box::new(status),
                    }),
                };
            }
            // A try that is in flight when the standby's connection is cut would have to count as "may have run".
            if is_standby
                && Instant::now() + OWNER_WAIT + pause + margin < until
                && tokio::time::timeout(OWNER_WAIT, self.dialer.owner_found())
                    .await
                    .is_ok()
            {
                sleep(pause).await;
                continue;
            }
            if let Some(on_retry) = &self.on_retry {
                let why = refusal.map_or_else(|| describe(&status), |refusal| refusal.to_string());
                on_retry(&Retry { attempt, why, pause });
            }
            sleep(pause).await;
        }
        unreachable!("attempts are not counted to their end");
    }
}

fn lazy_channel(uri: &Uri, dialer: &Dialer) -> Channel {
    Endpoint::from(uri.clone())
        .connect_timeout(Duration::from_millis(CONNECT_TIMEOUT_MS))
        .http2_keep_alive_interval(Duration::from_millis(KEEP_ALIVE_INTERVAL_MS))
        .keep_alive_timeout(Duration::from_millis(KEEP_ALIVE_TIMEOUT_MS))
        // A gRPC server with default settings closes a connection that pings between calls.
        .keep_alive_while_idle(false)
        .connect_with_connector_lazy(dialer.clone())
}

/// Builds a request with a gRPC deadline of `until`. Within a call of a [`Link`] it carries the link's token.
pub fn bounded<T>(message: T, until: Instant) -> Request<T> {
    let mut request = CALLING.try_get().unwrap_or_default().request(message);
    request.set_timeout(until.saturating_duration_since(Instant::now()));
    request
}

/// The pause after a failed attempt. Attempts count from 1.
fn pause(attempt: u32) -> Duration {
    let backoff = Backoff {
        base_ms: RETRY_BASE_MS,
        cap_ms: RETRY_CAP_MS,
    };
    // Without random numbers, callers still retry, but without jitter.
    backoff.random_pause(attempt - 1, getrandom::u64().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_the_cap_and_keep_at_least_half() {
        for (attempt, full) in [(1, RETRY_BASE_MS), (3, 4 * RETRY_BASE_MS), (59, RETRY_CAP_MS)] {
            assert!((full / 2..=full).contains(&(pause(attempt).as_millis() as u64)));
        }
    }

    #[tokio::test]
    async fn an_address_without_scheme_or_port_is_refused_with_the_way_out() {
        for endpoint in [
            "127.0.0.1:7400",
            "ftp://a:1",
            "http://a",
            "",
            "http://a b:1",
            "http://a:1,b",
            "https://a:1,http://b:1",
        ] {
            let error = Link::new(endpoint).err().expect(endpoint);
            assert!(error.to_string().contains("http://HOST:PORT"), "{error}");
        }
        assert!(Link::new("http://[::1]:7400").is_ok());
    }
}
