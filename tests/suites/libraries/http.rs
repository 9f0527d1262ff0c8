//! Sends requests over HTTP/1.1, each on a new connection.

use bytes::Bytes;
use covenant_tests::prelude::*;
use http::header::{CONTENT_TYPE, HOST};
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tower::BoxError;

pub(crate) fn get(url: &str) -> Result<Request<Full<Bytes>>> {
    Ok(Request::get(url).body(Full::default())?)
}

pub(crate) fn post(url: &str, content: &Value) -> Result<Request<Full<Bytes>>> {
    let request = Request::post(url).header(CONTENT_TYPE, "application/json");
    Ok(request.body(content.to_string().into())?)
}

pub(crate) async fn send(mut request: Request<Full<Bytes>>) -> Result<Response<Incoming>> {
    let host = request
        .uri()
        .authority()
        .context("the URL has no host")?
        .to_string();
    *request.uri_mut() = request.uri().path().parse()?;
    request.headers_mut().insert(HOST, host.parse()?);
    let stream = TokioIo::new(TcpStream::connect(host).await?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
    // The task ends with the response.
    tokio::spawn(connection);
    Ok(sender.send_request(request).await?)
}

/// Reads the whole body. A status other than 2xx is an error.
pub(crate) async fn read<B: Body<Error: Into<BoxError>>>(response: Response<B>) -> Result<Bytes> {
    let status = response.status();
    let body = response.into_body().collect().await;
    let body = body
        .map_err(|error| anyhow::Error::from_boxed(error.into()))?
        .to_bytes();
    ensure!(
        status.is_success(),
        "{status}: {}",
        String::from_utf8_lossy(&body)
    );
    Ok(body)
}
