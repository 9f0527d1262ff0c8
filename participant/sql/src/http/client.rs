//! Makes the requests of an HTTP or gRPC client part of a transaction.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use http::header::HOST;
use http::uri::Authority;
use http::{HeaderValue, Request, Response};
use http_body::{Body, Frame, SizeHint};
use tower::{BoxError, Layer, Service};

use crate::protocol::headers::{begins_well, is_grpc, is_grpc_ok, single};
use crate::reach::refuse_inside;
use crate::{CONTEXT_HEADER, Call, Error, RECEIPT_HEADER, Transaction};

impl Transaction {
    /// Wraps an HTTP client or a tonic channel, so that each of its requests is a call in this transaction.
    ///
    /// The called service's work counts once a successful response has been **read to its end**. After any other response, or
    /// none, that work is left out, and the transaction may go on and repeat the call. The client must not follow redirects.
    ///
    /// A request with a [`Transaction`] in its extensions, such as the clone of a child, is a call in that one instead. A request
    /// that this service received has one there, so replace it before you pass the request on in a child.
    pub fn caller<S>(&self, client: S) -> Caller<S> {
        Caller {
            transaction: Some(self.clone()),
            inner: client,
        }
    }
}

/// The middleware for a client that many transactions share. A request with a [`Transaction`] in its extensions is a call in
/// that transaction, as with [`Transaction::caller`]. Any other request passes untouched, but inside a block only with
/// [`outside`](crate::outside).
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientLayer;

impl<S> Layer<S> for ClientLayer {
    type Service = Caller<S>;

    fn layer(&self, inner: S) -> Caller<S> {
        Caller {
            transaction: None,
            inner,
        }
    }
}

/// A client from [`Transaction::caller`] or [`ClientLayer`]. Its errors are the inner client's, or an [`Error`].
#[derive(Clone, Debug)]
pub struct Caller<S> {
    transaction: Option<Transaction>,
    inner: S,
}

impl<S, In, Out> Service<Request<In>> for Caller<S>
where
    S: Service<Request<In>, Response = Response<Out>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Into<BoxError>,
    In: Send + 'static,
    Out: Body + Send + 'static,
{
    type Response = Response<CallBody<Out>>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.inner.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, mut request: Request<In>) -> Self::Future {
        let transaction = request.extensions_mut().remove().or(self.transaction.clone());
        // The client that was polled is the one that is ready.
        let fresh = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, fresh);
        Box::pin(async move {
            let (mut call, is_grpc) = (None, is_grpc(request.headers()));
            if let Some(transaction) = transaction {
                let target = target(&request, is_grpc);
                let begun = transaction.call().await?.named(&target);
                let context = HeaderValue::try_from(call.insert(begun).context())?;
                request.headers_mut().insert(CONTEXT_HEADER, context);
            } else {
                refuse_inside("NO_TRANSACTION", "a call without a transaction in its extensions")?;
            }
            let mut response = inner.call(request).await.map_err(Into::into)?;
            if let Some(call) = &mut call {
                call.receive(single(response.headers(), RECEIPT_HEADER));
                // A handler that passes this response on must not pass the receipt on.
                response.headers_mut().remove(RECEIPT_HEADER);
            }
            let call = call.filter(|_| begins_well(&response));
            let needs_status = is_grpc && is_grpc_ok(response.headers()).is_none();
            let mut response = response.map(|body| CallBody {
                inner: Box::pin(body),
                call,
                needs_status,
            });
            // Nobody reads a body that is known to be empty.
            if !needs_status && (is_grpc || response.body().inner.is_end_stream()) {
                response.body_mut().end()?;
            }
            Ok(response)
        })
    }
}

/// The name of a call in the tree. It has no query and no user, which may hold secrets.
fn target<B>(request: &Request<B>, is_grpc: bool) -> String {
    let uri = request.uri();
    if is_grpc {
        return uri.path().trim_start_matches('/').to_owned();
    }
    let header = single(request.headers(), HOST.as_str()).and_then(|text| text.parse::<Authority>().ok());
    let host = uri.host().or(header.as_ref().map(Authority::host));
    format!("{}{}", host.unwrap_or_default(), uri.path())
}

/// The body of a [`Caller`]'s response. Its successful end adds the called service's work to the transaction.
///
/// If the body of a successful response is dropped before its end, the transaction fails. The application has probably taken
/// the status or the first bytes for the result, and would commit without the service's work.
pub struct CallBody<B> {
    inner: Pin<Box<B>>,
    /// `None` once the call is accepted or dropped.
    call: Option<Call>,
    /// Whether the gRPC status is still to come.
    needs_status: bool,
}

impl<B> CallBody<B> {
    fn end(&mut self) -> Result<(), BoxError> {
        match self.call.take() {
            None => Ok(()),
            Some(_) if self.needs_status => Err(
                "the response ended without a gRPC status, so its work is left out of the transaction".into(),
            ),
            Some(call) => Ok(call.complete()?),
        }
    }
}

impl<B: Body<Error: Into<BoxError>>> Body for CallBody<B> {
    type Data = B::Data;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, BoxError>>> {
        let frame = match ready!(self.inner.as_mut().poll_frame(context)) {
            Some(Ok(frame)) => frame,
            Some(Err(error)) => {
                self.call = None;
                return Poll::Ready(Some(Err(error.into())));
            }
            None => return Poll::Ready(self.end().err().map(Err)),
        };
        match frame.trailers_ref().and_then(is_grpc_ok) {
            Some(true) => self.needs_status = false,
            Some(false) => self.call = None,
            None => {}
        }
        // A reader may stop after the last frame, without asking for another.
        if frame.is_trailers() || self.inner.is_end_stream() {
            return Poll::Ready(Some(self.end().map(|()| frame)));
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.call.is_none() && self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

impl<B> Drop for CallBody<B> {
    fn drop(&mut self) {
        if let Some(call) = self.call.take() {
            let message = "the body of a called service's successful response was not read to its end, so its work does not count; read the whole body";
            call.fail(Error::misuse("RESPONSE_UNREAD", message));
        }
    }
}
