//! Opens gRPC channels to the members of etcd and to other coordinators.

use std::time::Duration;

use covenant_net::Dialer;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// etcd closes a connection that pings more often than every five seconds.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

pub(crate) fn channel(uri: http::Uri, dialer: Dialer) -> Channel {
    let endpoint = Endpoint::from(uri).connect_timeout(CONNECT_TIMEOUT);
    endpoint
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(CALL_TIMEOUT)
        .connect_with_connector_lazy(dialer)
}

/// The deepest cause, which is what people can act on.
pub(crate) fn describe(status: &Status) -> String {
    let causes = std::iter::successors(std::error::Error::source(status), |cause| cause.source());
    causes.last().map_or_else(
        || format!("{:?}: {}", status.code(), status.message()),
        ToString::to_string,
    )
}
