//! Checks the caller's role before a gRPC call reaches its service.

use std::future::{Ready, ready};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::Either;
use tonic::Status;

use crate::{Gate, Visitor, roles};

impl<S> tower::Layer<S> for Gate {
    type Service = Guarded<S>;

    fn layer(&self, services: S) -> Guarded<S> {
        Guarded(services)
    }
}

/// gRPC services that see only the calls which [`roles`] allows. A refused call's messages are never decoded.
#[derive(Clone, Debug)]
pub struct Guarded<S>(S);

impl<S, Q, A> tower::Service<http::Request<Q>> for Guarded<S>
where
    S: tower::Service<http::Request<Q>, Response = http::Response<A>>,
    A: Default,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, mut request: http::Request<Q>) -> Self::Future {
        match admit(&mut request) {
            Ok(()) => Either::Left(self.0.call(request)),
            Err(status) => Either::Right(ready(Ok(status.into_http()))),
        }
    }
}

fn admit<Q>(request: &mut http::Request<Q>) -> Result<(), Status> {
    let visitor = request.extensions().get::<Arc<Visitor>>();
    let visitor = visitor
        .ok_or_else(|| Status::internal("the server must take its connections from Gate::incoming"))?;
    // HTTP/2 may have buffered many calls before the connection was cut. Refuse them.
    visitor.control.check()?;
    let (path, headers) = (request.uri().path(), request.headers());
    if path.starts_with(roles::HEALTH) {
        // A health check needs no identity, but still counts towards `MAX_STRANGER_CALLS`.
        drop(visitor.identify(headers));
        return Ok(());
    }
    let allowed = roles::allowed(path);
    let peer = visitor.authorize(headers, allowed.unwrap_or(crate::Role::ALL), path)?;
    allowed.ok_or_else(|| Status::unimplemented(""))?;
    request.extensions_mut().insert(peer);
    Ok(())
}
