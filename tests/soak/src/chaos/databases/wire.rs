//! Sends and reads JSON over HTTP/1.1, with a new connection for each request.

use std::net::SocketAddr;

use anyhow::Result;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;

pub(super) fn request(content: &impl Serialize) -> Result<http::Request<Full<Bytes>>> {
    let request = http::Request::post("/").header(http::header::HOST, "bank");
    Ok(request.body(serde_json::to_vec(content)?.into())?)
}

pub(super) async fn send(
    to: SocketAddr,
    request: http::Request<Full<Bytes>>,
) -> Result<http::Response<Incoming>> {
    let stream = TokioIo::new(TcpStream::connect(to).await?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
    // The task ends with the response.
    tokio::spawn(connection);
    Ok(sender.send_request(request).await?)
}

pub(super) async fn read<T: DeserializeOwned>(body: Incoming) -> Result<T> {
    let bytes = body.collect().await?;
    Ok(serde_json::from_slice(&bytes.to_bytes())?)
}
