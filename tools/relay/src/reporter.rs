//! Tells the coordinator whether this process can deliver, so that its status, page and alerts show the cause.
//!
//! Reports are only information. If they fail, for example because the coordinator is older, delivery goes on.

use std::convert::Infallible;
use std::time::Duration;

use covenant_client::Error::Refused;
use covenant_client::Feed;
use covenant_proto::v1::ReportDeliveryRequest;
use tokio::time::{sleep, timeout};

use crate::Error;

/// How often a report is sent, and how long the coordinator has to answer it.
const PERIOD: Duration = Duration::from_secs(2);
/// The pause after a coordinator has refused a report. It may be upgraded, so the reports never end.
const REFUSED_PAUSE: Duration = Duration::from_secs(30);
/// How long the last report may delay the end of the process.
const LAST_REPORT_TIMEOUT: Duration = Duration::from_millis(500);

/// Sends the reports of one process.
pub struct Reporter {
    feed: Feed,
    consumer: String,
    process: u64,
}

impl Reporter {
    /// Makes the reporter without connecting.
    #[must_use]
    pub fn new(feed: Feed, consumer: &str) -> Self {
        Self {
            feed,
            consumer: consumer.to_owned(),
            process: fastrand::u64(..),
        }
    }

    /// Reports what `problem` returns, again and again. An empty text means that the process works.
    pub async fn repeat(&self, problem: impl Fn() -> String) -> Infallible {
        let mut has_warned = false;
        loop {
            let sent = self.send(problem(), false, PERIOD).await;
            let refusal = sent.err().filter(|error| match error {
                Refused(refusal) => !refusal.is_transient() && !refusal.is_unauthenticated(),
                _ => false,
            });
            if let Some(why) = &refusal
                && !std::mem::replace(&mut has_warned, true)
            {
                tracing::warn!(%why, "the coordinator does not accept delivery reports, so `covenant status` cannot show why delivery fails");
            }
            sleep(refusal.map_or(PERIOD, |_| REFUSED_PAUSE)).await;
        }
    }

    /// Reports why the process ends. `mask` removes secrets from the text.
    pub async fn ended(&self, result: &Result<(), Error>, mask: impl Fn(&str) -> String) {
        // After these refusals the consumer is gone, belongs to another process, or has a need of its own.
        let is_known =
            |reason| ["CONSUMER_TAKEN_OVER", "CONSUMER_DELETED", "EVENTS_EXPIRED"].contains(&reason);
        let problem = match result {
            Ok(()) => String::new(),
            Err(Error::Coordinator(Refused(refusal))) if is_known(refusal.reason.as_str()) => String::new(),
            Err(Error::Fatal { code, message }) => mask(&format!("{code}: {message}")),
            Err(error) => mask(&error.to_string()),
        };
        // Without this report the coordinator notices the silence instead.
        let _ = timeout(LAST_REPORT_TIMEOUT, self.send(problem, true, LAST_REPORT_TIMEOUT)).await;
    }

    async fn send(
        &self,
        problem: String,
        ended: bool,
        call_timeout: Duration,
    ) -> Result<(), covenant_client::Error> {
        let request = ReportDeliveryRequest {
            consumer: self.consumer.clone(),
            process: self.process,
            problem,
            ended,
        };
        self.feed.report_delivery(&request, call_timeout).await
    }
}
