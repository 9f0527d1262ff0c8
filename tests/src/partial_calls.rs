//! Calls that begin a long gRPC message and never finish it. tonic cannot send half a message, so they use HTTP/2 directly.

use std::future::poll_fn;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use futures_util::FutureExt;
use h2::client::ResponseFuture;
use h2::{Reason, SendStream};

/// How long to wait for the server to open its window again.
const WINDOW_TIMEOUT: Duration = Duration::from_secs(2);

/// Unfinished calls on one connection, each with the bytes that the server took.
pub struct PartialCalls(Vec<(ResponseFuture, SendStream<Bytes>, usize)>);

impl PartialCalls {
    /// Begins `count` calls of a method, and sends all but the last byte of each message, as far as the server accepts
    /// them.
    pub async fn begin(address: &str, path: &str, count: u32, bytes: u32) -> Result<Self> {
        let socket = tokio::net::TcpStream::connect(address).await?;
        let (client, connection) = h2::client::handshake(socket).await?;
        tokio::spawn(connection);
        let message = Bytes::from([&[0][..], &bytes.to_be_bytes(), &vec![0; bytes as usize - 1]].concat());
        let call = async |_| {
            let request = http::Request::post(format!("http://{address}{path}"));
            let request = request.header("content-type", "application/grpc").body(())?;
            let (response, mut stream) = client.clone().ready().await?.send_request(request, false)?;
            let mut rest = message.clone();
            stream.reserve_capacity(rest.len());
            while !rest.is_empty() {
                let room = poll_fn(|context| stream.poll_capacity(context));
                let Ok(Some(Ok(room))) = tokio::time::timeout(WINDOW_TIMEOUT, room).await else {
                    break;
                };
                // A call that the server has ended takes nothing more.
                let _ = stream.send_data(rest.split_to(room.min(rest.len())), false);
            }
            anyhow::Ok((response, stream, message.len() - rest.len()))
        };
        Ok(Self(
            futures_util::future::try_join_all((0..count).map(call)).await?,
        ))
    }

    /// The bytes of the calls that the server has not ended.
    pub fn held(&mut self) -> usize {
        self.ends()
            .filter(|(end, _)| end.is_none())
            .map(|(_, sent)| sent)
            .sum()
    }

    /// How many calls the server has ended one by one, and not by closing the connection.
    pub fn refused(&mut self) -> usize {
        self.ends().filter(|(end, _)| matches!(end, Some(Ok(_)))).count()
    }

    fn ends(&mut self) -> impl Iterator<Item = (Option<Result<Reason, h2::Error>>, usize)> {
        let end =
            |stream: &mut SendStream<Bytes>| poll_fn(|context| stream.poll_reset(context)).now_or_never();
        self.0
            .iter_mut()
            .map(move |(_, stream, sent)| (end(stream), *sent))
    }
}
