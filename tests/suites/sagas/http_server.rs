//! An HTTP server that hands each request to the test, which answers it or not.

use std::net::SocketAddr;

use covenant_tests::prelude::*;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

pub(crate) struct Listener(TcpListener);

/// A whole request. Dropping it closes the connection without a response.
pub(crate) struct Request {
    pub(crate) head: String,
    pub(crate) body: String,
    pub(crate) at: Instant,
    stream: TcpStream,
}

impl Listener {
    pub(crate) async fn new() -> Result<Self> {
        Ok(Self(TcpListener::bind("127.0.0.1:0").await?))
    }

    pub(crate) fn address(&self) -> Result<SocketAddr> {
        Ok(self.0.local_addr()?)
    }

    pub(crate) async fn accept(&self) -> Result<TcpStream> {
        Ok(self.0.accept().await?.0)
    }

    /// The next request, which must begin with this line.
    pub(crate) async fn expect(&self, line: &str) -> Result<Request> {
        let stream = tokio::time::timeout(WAIT_LIMIT, self.accept()).await;
        let request = Request::read(stream.with_context(|| format!("no {line}"))??).await?;
        let head = &request.head;
        ensure!(
            head.starts_with(&format!("{line} HTTP/1.1\r\n")),
            "expected {line}, got {head}"
        );
        Ok(request)
    }

    /// Checks that no request has arrived that the test has not taken.
    pub(crate) async fn has_nothing(&self) -> Result<()> {
        ensure!(
            tokio::time::timeout(Duration::ZERO, self.accept()).await.is_err(),
            "a request too many"
        );
        Ok(())
    }
}

impl Request {
    pub(crate) async fn read(stream: TcpStream) -> Result<Self> {
        let (mut reader, mut head) = (BufReader::new(stream), String::new());
        while !head.ends_with("\r\n\r\n") {
            ensure!(reader.read_line(&mut head).await? > 0, "the request is cut off");
        }
        let mut body = vec![0; header(&head, "content-length").unwrap_or("0").parse()?];
        reader.read_exact(&mut body).await?;
        Ok(Self {
            head,
            body: String::from_utf8(body)?,
            at: Instant::now(),
            stream: reader.into_inner(),
        })
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        header(&self.head, name).unwrap_or_default()
    }

    /// `status` may be followed by header lines.
    pub(crate) async fn answer(self, status: &str, body: &str) -> Result<()> {
        let length = body.len();
        let response =
            format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}");
        self.write(response.as_bytes()).await
    }

    pub(crate) async fn write(mut self, response: &[u8]) -> Result<()> {
        Ok(self.stream.write_all(response).await?)
    }
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}
