//! Limits the memory taken by pages that callers asked for and have not read, over all callers together.
//!
//! HTTP/2 buffers a response until the caller reads it, and one connection may ask for thousands. A page's bytes count
//! from when it is encoded until it is written to the socket. Beyond [`MAX_UNREAD_PAGE_BYTES`], a further page is
//! refused with RESOURCE_EXHAUSTED. Outcomes are never refused this way: they are small, and the caller needs them.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http_body::{Body as HttpBody, Frame};
use tonic::Status;
use tonic::body::Body;

use super::page::IsPage;
use crate::refusal;

/// The maximum size of all unread pages together.
pub(crate) const MAX_UNREAD_PAGE_BYTES: usize = 64 * 1024 * 1024;

/// The shared count and limit of unread pages.
#[derive(Clone)]
pub(crate) struct Unread {
    held: Arc<AtomicUsize>,
    max_bytes: usize,
}

impl Unread {
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self {
            held: Arc::default(),
            max_bytes,
        }
    }

    /// Wraps the response's body for counting if it is a page.
    pub(crate) fn bound(&self, response: http::Response<Body>) -> http::Response<Body> {
        if response.extensions().get::<IsPage>().is_none() {
            return response;
        }
        let unread = self.clone();
        response.map(|body| {
            Body::new(Counted {
                body,
                is_refused: false,
                unread,
            })
        })
    }

    /// Wraps bytes so that they count until their last reference is dropped.
    fn count(&self, bytes: Bytes) -> Result<Bytes, Status> {
        let length = bytes.len();
        let before = self.held.fetch_add(length, Ordering::AcqRel);
        let held = Held {
            bytes,
            unread: self.held.clone(),
        };
        if before + length > self.max_bytes {
            let why = "callers have not read the pages that they asked for";
            return Err(refusal::exhausted("MAX_UNREAD_PAGE_BYTES", self.max_bytes, why));
        }
        Ok(Bytes::from_owner(held))
    }
}

struct Held {
    bytes: Bytes,
    unread: Arc<AtomicUsize>,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.unread.fetch_sub(self.bytes.len(), Ordering::AcqRel);
    }
}

struct Counted {
    body: Body,
    is_refused: bool,
    unread: Unread,
}

impl HttpBody for Counted {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.is_refused {
            return Poll::Ready(None);
        }
        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)) else {
            return Poll::Ready(None);
        };
        let frame = match frame?.into_data() {
            Ok(bytes) => self.unread.count(bytes).map(Frame::data),
            Err(trailers) => Ok(trailers),
        };
        Poll::Ready(Some(Ok(frame.unwrap_or_else(|refused| {
            self.is_refused = true;
            // The headers are already sent, so the status goes into the trailers.
            let mut trailers = refused.into_http::<()>().into_parts().0.headers;
            trailers.remove(CONTENT_TYPE);
            Frame::trailers(trailers)
        }))))
    }

    fn is_end_stream(&self) -> bool {
        self.is_refused || self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use http_body_util::Full;

    use super::*;

    /// Requests a page of `length` bytes, and returns the first frame of its body.
    async fn asks(unread: &Unread, length: usize) -> Frame<Bytes> {
        let body = Body::new(Full::new(Bytes::from(vec![7; length])));
        let page = http::Response::builder().extension(IsPage).body(body).unwrap();
        let mut body = Box::pin(unread.bound(page).into_body());
        poll_fn(|cx| body.as_mut().poll_frame(cx)).await.unwrap().unwrap()
    }

    #[tokio::test]
    async fn pages_count_until_they_are_read_and_one_too_many_is_refused_in_words() {
        let unread = Unread::new(250);
        let first = asks(&unread, 100).await;
        let second = asks(&unread, 100).await.into_data().unwrap();
        let rest = second.slice(90..);
        drop(second);
        let refused = asks(&unread, 100).await.into_trailers().unwrap();
        let status = Status::from_header_map(&refused).unwrap();
        assert_eq!(status.code(), tonic::Code::ResourceExhausted);
        assert!(
            status.message().contains("MAX_UNREAD_PAGE_BYTES is 250"),
            "{status}"
        );
        assert_eq!(unread.held.load(Ordering::Acquire), 200, "a part holds the whole");
        drop((first, rest));
        assert_eq!(unread.held.load(Ordering::Acquire), 0);
        assert!(asks(&unread, 250).await.is_data());
    }

    #[tokio::test]
    async fn what_is_no_page_is_not_counted() {
        let unread = Unread::new(0);
        let body = Body::new(Full::new(Bytes::from_static(b"outcome")));
        let mut body = Box::pin(unread.bound(http::Response::new(body)).into_body());
        let frame = poll_fn(|cx| body.as_mut().poll_frame(cx)).await;
        assert!(frame.unwrap().unwrap().is_data());
    }
}
