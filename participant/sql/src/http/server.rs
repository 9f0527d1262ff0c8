//! Lets an HTTP or gRPC service work in its callers' transactions.

use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{Either, Full};
use tonic::{Code, Status};
use tower::{Layer, Service};

use crate::protocol::headers::{begins_well, is_grpc, single};
use crate::reach::inside;
use crate::{CONTEXT_HEADER, Covenant, Error, RECEIPT_HEADER};

impl Covenant {
    /// The middleware for a service that works in its callers' transactions, on hyper, axum or tonic.
    ///
    /// If a request has a context, the handler finds a [`Transaction`](crate::Transaction) in the request's extensions. If
    /// the handler answers with 2xx and no gRPC error, its work is prepared before the response's first byte. Otherwise
    /// it is rolled back. A request without a context passes untouched.
    ///
    /// Whoever can reach the service can make it hold locks for a minute, so put this layer inside the authentication.
    #[must_use]
    pub fn server_layer(&self) -> ServerLayer {
        ServerLayer(self.clone())
    }
}

/// See [`Covenant::server_layer`].
#[derive(Clone, Debug)]
pub struct ServerLayer(Covenant);

impl<S> Layer<S> for ServerLayer {
    type Service = ServerService<S>;

    fn layer(&self, inner: S) -> ServerService<S> {
        let covenant = self.0.clone();
        ServerService { covenant, inner }
    }
}

/// A service inside a [`ServerLayer`].
#[derive(Clone, Debug)]
pub struct ServerService<S> {
    covenant: Covenant,
    inner: S,
}

/// The handler's body, or the text of an error.
type Answer<B> = Response<Either<B, Full<Bytes>>>;

impl<S, In, Out> Service<Request<In>> for ServerService<S>
where
    S: Service<Request<In>, Response = Response<Out>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Send,
    In: Send + 'static,
    Out: Send + 'static,
{
    type Response = Answer<Out>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Answer<Out>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<In>) -> Self::Future {
        let Some(context) = single(request.headers(), CONTEXT_HEADER).map(str::to_owned) else {
            let response = self.inner.call(request);
            return Box::pin(async move { Ok(response.await?.map(Either::Left)) });
        };
        // The service that was polled is the one that is ready.
        let (covenant, fresh) = (self.covenant.clone(), self.inner.clone());
        let mut inner = std::mem::replace(&mut self.inner, fresh);
        Box::pin(async move {
            let is_grpc = is_grpc(request.headers());
            let joined = match covenant.join(&context).await {
                Ok(joined) => joined,
                Err(error @ Error::Misuse(_)) => {
                    let codes = (StatusCode::BAD_REQUEST, Code::InvalidArgument);
                    return Ok(refusal(is_grpc, codes, &error));
                }
                Err(error) => return Ok(refusal(is_grpc, status(&error), &error)),
            };
            request.extensions_mut().insert(joined.transaction().clone());
            let mut response = match inside(joined.transaction(), inner.call(request)).await {
                // Replacing that receipt would drop its work without the caller knowing.
                Ok(response) if begins_well(&response) && response.headers().contains_key(RECEIPT_HEADER) => {
                    joined.fail().await;
                    let why =
                        "the response has a receipt already; apply the layer once, and forward no context";
                    let error = Error::Misuse(why.to_owned());
                    return Ok(refusal(is_grpc, status(&error), &error));
                }
                Ok(response) if begins_well(&response) => response,
                failed => {
                    joined.fail().await;
                    return Ok(failed?.map(Either::Left));
                }
            };
            Ok(match joined.finish().await {
                Ok(receipt) => {
                    let receipt = HeaderValue::try_from(receipt).expect("base64 is a valid header");
                    response.headers_mut().insert(RECEIPT_HEADER, receipt);
                    response.map(Either::Left)
                }
                Err(error) => refusal(is_grpc, status(&error), &error),
            })
        })
    }
}

impl<S: tonic::server::NamedService> tonic::server::NamedService for ServerService<S> {
    const NAME: &'static str = S::NAME;
}

fn status(error: &Error) -> (StatusCode, Code) {
    match error {
        Error::Aborted { code, .. } if code.ends_with("_UNREACHABLE") => {
            (StatusCode::SERVICE_UNAVAILABLE, Code::Unavailable)
        }
        Error::Aborted { .. } | Error::Conflict { .. } | Error::Deadlock { .. } => {
            (StatusCode::CONFLICT, Code::Aborted)
        }
        _ => (StatusCode::INTERNAL_SERVER_ERROR, Code::Internal),
    }
}

fn refusal<B>(is_grpc: bool, (status, code): (StatusCode, Code), error: &Error) -> Answer<B> {
    tracing::warn!(%error, "a call in a transaction failed");
    if is_grpc {
        return Status::new(code, error.to_string())
            .into_http::<Full<Bytes>>()
            .map(Either::Right);
    }
    let mut response = Response::new(Either::Right(Full::from(format!("{error}\n"))));
    *response.status_mut() = status;
    let plain = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, plain);
    response
}
