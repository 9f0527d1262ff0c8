//! Asks the members of a cluster which of them owns the log. All are asked at once, because a frozen one still accepts TCP.

use std::collections::BTreeSet;
use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use http::Uri;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
use tonic_types::StatusExt;
use tower::{BoxError, ServiceExt};

use crate::Denied;
use crate::connector::{Connector, resolve};
use crate::roles::HINT_PATH;

/// The time between two questions to a member.
pub(crate) const POLL: Duration = Duration::from_millis(50);

/// The maximum number of hints that one search follows. A hint is the owner's address as a standby names it.
const MAX_HINTS: usize = 16;

/// How many further connections are tried if only one URL is given. A balancer may lead each to another member.
pub(crate) const FURTHER_TRIES: usize = 4;

/// One address of a URL, with a connection that is only used for questions.
#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) uri: Uri,
    pub(crate) address: SocketAddr,
    channel: Channel,
}

pub(crate) enum Answer {
    Owner,
    /// The member is a standby, and may name the owner.
    Standby(Option<Uri>),
}

impl Member {
    pub(crate) fn new(connector: &Connector, uri: &Uri, address: SocketAddr) -> Self {
        let connector = connector.clone();
        let service = tower::service_fn(move |uri| {
            let connector = connector.clone();
            async move { connector.open(&uri, &[address]).await.map(|opened| opened.io) }
        });
        Self {
            uri: uri.clone(),
            address,
            channel: Endpoint::from(uri.clone()).connect_with_connector_lazy(service),
        }
    }

    pub(crate) async fn ask(&self, connector: &Connector) -> Result<Answer, Status> {
        let service = "owner".to_owned();
        let mut health = HealthClient::new(self.channel.clone());
        let checked = health
            .check(connector.request(HealthCheckRequest { service }))
            .await?;
        if checked.get_ref().status() == ServingStatus::Serving {
            return Ok(Answer::Owner);
        }
        Ok(Answer::Standby(self.ask_for_hint(connector).await))
    }

    async fn ask_for_hint(&self, connector: &Connector) -> Option<Uri> {
        let mut request = http::Request::post(HINT_PATH).header("content-type", "application/grpc");
        let token = connector.request(()).into_parts().0.into_headers();
        request.headers_mut()?.extend(token);
        let response = self.channel.clone().oneshot(request.body(Body::empty()).ok()?);
        let status = Status::from_header_map(response.await.ok()?.headers())?;
        let info = status.get_details_error_info()?;
        let owner: Uri = info.metadata.get("owner")?.parse().ok()?;
        // The scheme stays ours, so no hint leads from TLS to clear text.
        format!("{}://{}", self.uri.scheme()?, owner.authority()?)
            .parse()
            .ok()
    }
}

pub(crate) enum Found {
    Owner(Member),
    /// A standby, or else a server that knows nothing of clusters.
    Other(Member),
    Nobody(BoxError),
}

enum Step {
    Resolved(Uri, std::io::Result<Vec<SocketAddr>>),
    Answered(Member, Result<Answer, Status>),
}

/// Asks the members until one is the owner, `limit` has passed, or all have answered and none is a standby.
pub(crate) async fn search(
    connector: &Connector,
    given: &[Uri],
    last_owner: Option<Uri>,
    limit: Duration,
) -> Found {
    let look_up = |uri: Uri| async move { Step::Resolved(uri.clone(), resolve(&uri).await) }.boxed();
    let ask = |one: Member| async move { Step::Answered(one.clone(), one.ask(connector).await) }.boxed();
    let mut known = given.to_vec();
    known.extend(last_owner.filter(|uri| !given.contains(uri)));
    let mut steps: FuturesUnordered<_> = known.iter().cloned().map(look_up).collect();
    let (mut standby, mut plain, mut answered) = (None, None, Vec::new());
    let mut further = Vec::new();
    let mut failures = Failures::default();
    let start = tokio::time::Instant::now();
    let mut rounds = tokio::time::interval_at(start + POLL, POLL);
    while standby.is_some() || !steps.is_empty() {
        let step = tokio::select! {
            Some(step) = steps.next() => step,
            _ = rounds.tick() => {
                steps.extend(answered.drain(..).chain(further.pop()).map(ask));
                continue;
            }
            () = tokio::time::sleep_until(start + limit) => break,
        };
        match step {
            Step::Resolved(uri, Ok(all)) => {
                let members = all.iter().map(|at| Member::new(connector, &uri, *at));
                if given == [uri.clone()] {
                    further.extend(members.clone().cycle().take(FURTHER_TRIES));
                }
                steps.extend(members.map(ask));
            }
            Step::Resolved(uri, Err(error)) => failures.add(&uri, &error),
            Step::Answered(member, Ok(Answer::Owner)) => return Found::Owner(member),
            Step::Answered(member, Ok(Answer::Standby(hint))) => {
                // A hint is only one more candidate, so a stale one does no harm.
                if let Some(hint) =
                    hint.filter(|uri| !known.contains(uri) && known.len() < given.len() + MAX_HINTS)
                {
                    known.push(hint.clone());
                    steps.push(look_up(hint));
                }
                standby = Some(member.clone());
                answered.push(member);
            }
            Step::Answered(member, Err(status)) => match status.code() {
                Code::NotFound if given.contains(&member.uri) => plain = plain.or(Some(member)),
                // A server without this health service, such as a ledger, is accepted only if it is the sole URL given.
                Code::Unimplemented if given == [member.uri.clone()] => plain = plain.or(Some(member)),
                _ => {
                    failures.add(&member.uri, &status);
                    answered.push(member);
                }
            },
        }
    }
    standby
        .or(plain)
        .map_or(Found::Nobody(failures.into_error()), Found::Other)
}

/// Why each URL failed. Sorted, so that the same outage has the same text and is logged once.
#[derive(Default)]
struct Failures {
    causes: BTreeSet<String>,
    denied: Option<Denied>,
}

impl Failures {
    fn add(&mut self, uri: &Uri, error: &(dyn Error + 'static)) {
        let root = std::iter::successors(Some(error), |&cause| cause.source()).last();
        self.causes.insert(format!("; {uri}: {}", root.unwrap_or(error)));
        self.denied = Denied::among(error).cloned().or(self.denied.take());
    }

    fn into_error(self) -> BoxError {
        let text = format!("no coordinator answers{}", String::from_iter(self.causes));
        self.denied.map_or(text.into(), Into::into)
    }
}
