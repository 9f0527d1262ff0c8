//! Names the headers of calls between services, and reads what headers say about success.

use http::HeaderMap;
use http::header::CONTENT_TYPE;

/// The request header, or gRPC metadata, that carries a transaction to another service.
pub const CONTEXT_HEADER: &str = "covenant-context";
/// The response header, or gRPC metadata, that carries the called service's work back.
pub const RECEIPT_HEADER: &str = "covenant-receipt";

/// A header's text. One that is repeated or is not text gives the empty text, which no parser accepts.
pub(crate) fn single<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let mut values = headers.get_all(name).iter();
    let text = values.next()?.to_str().ok();
    Some(text.filter(|_| values.next().is_none()).unwrap_or_default())
}

/// Whether a request is gRPC, whose status comes in the response's trailers.
pub(crate) fn is_grpc(request: &HeaderMap) -> bool {
    let rest = single(request, CONTENT_TYPE.as_str()).and_then(|text| text.strip_prefix("application/grpc"));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['+', ';']))
}

/// Whether the gRPC status in these headers or trailers is OK; `None` if they have none.
pub(crate) fn is_grpc_ok(headers: &HeaderMap) -> Option<bool> {
    single(headers, "grpc-status").map(|status| status == "0")
}

/// Whether a response is successful as far as its head can tell.
pub(crate) fn begins_well<B>(response: &http::Response<B>) -> bool {
    response.status().is_success() && is_grpc_ok(response.headers()) != Some(false)
}
