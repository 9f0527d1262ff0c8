//! Finds out which kind of server listens at a wrong address, to give a better error message.
//!
//! It makes one coordinator call and one ledger call, and ignores the content of the answers. A server that answers
//! neither may be another gRPC service, or another version of Covenant.

use covenant_proto::TOO_OLD;
use std::fmt;
use std::time::Duration;

use covenant_client::{Client, Error, Link};

use crate::exit::{Failure, WRONG_SERVER};
use crate::ledger_client;

/// The timeout of each probe.
const PROBE_TIMEOUT_MS: u64 = 500;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ServerKind {
    Coordinator,
    Ledger,
    Other,
}

impl fmt::Display for ServerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Coordinator => "a coordinator answers there",
            Self::Ledger => "a ledger answers there",
            Self::Other => "neither a coordinator nor a ledger of this version answers there",
        })
    }
}

/// Probes which kind of server listens at `endpoint`.
pub(crate) async fn at(endpoint: &str) -> ServerKind {
    let timeout = Duration::from_millis(PROBE_TIMEOUT_MS);
    let Ok(link) = Link::new(endpoint) else {
        return ServerKind::Other;
    };
    let client = Client::with_link(link.clone());
    if is_answer(&client.participants(1, "", timeout).await) {
        return ServerKind::Coordinator;
    }
    let page = ledger_client::entries_page(&link, "-", 1, String::new(), timeout).await;
    if is_answer(&page) {
        return ServerKind::Ledger;
    }
    ServerKind::Other
}

/// A refusal also shows that the server implements the call, except WRONG_ROLE, which either kind returns.
fn is_answer<T>(answer: &Result<T, Error>) -> bool {
    answer.is_ok() || matches!(answer, Err(Error::Refused(refusal)) if refusal.reason != "WRONG_ROLE")
}

/// Whether the command line has this option.
fn is_given(option: &str) -> bool {
    std::env::args().any(|argument| argument.starts_with(option))
}

/// Rewrites a WRONG_SERVER failure to say which kind of server answered and which option to correct.
pub(crate) async fn named(mut failure: Failure) -> Failure {
    let endpoint = failure.metadata.get("endpoint").cloned();
    let (WRONG_SERVER, Some(endpoint)) = (failure.code.as_str(), endpoint) else {
        return failure;
    };
    let kind = at(&endpoint).await;
    let way = match kind {
        ServerKind::Ledger => "give the coordinator's address with --endpoint http://HOST:PORT",
        ServerKind::Coordinator if is_given("--participant-endpoint") => {
            "give the participant's address with --participant-endpoint http://HOST:PORT"
        }
        ServerKind::Coordinator => "give the ledger's address with --ledger http://HOST:PORT",
        ServerKind::Other => "correct --endpoint (a coordinator's) or --ledger (a ledger's)",
    };
    failure.message = format!(
        "{endpoint} does not serve this command: {kind}; {way}. If the address is right, the server {TOO_OLD}"
    );
    failure
}
