//! Serves one HTTP request in the test's own way: it holds the request, or spoils its response.

use std::net::SocketAddr;
use std::sync::Arc;

use covenant_sql::{CONTEXT_HEADER, RECEIPT_HEADER};
use covenant_tests::prelude::*;
use covenant_tests::server::free_port;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, copy, copy_bidirectional};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// The most bytes of the first line and the headers of a message.
const MAX_HEAD_BYTES: usize = 16 * 1_024;

/// A server for one request. It refuses further connections.
pub(crate) struct Trap {
    pub(crate) url: String,
    listener: Option<TcpListener>,
    _port: Arc<TcpSocket>,
}

/// What a caller does not get of a successful response.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Loss {
    Receipt,
    Body,
    Everything,
}

/// A request that waits for its response.
pub(crate) struct Held {
    stream: TcpStream,
    head: String,
}

impl Trap {
    pub(crate) async fn new() -> Result<Self> {
        let (address, port) = free_port()?;
        Ok(Self {
            url: format!("http://{address}/join"),
            listener: Some(TcpListener::bind(address).await?),
            _port: port,
        })
    }

    /// Waits for the request of a `wait` step.
    pub(crate) async fn hold(&mut self) -> Result<Held> {
        Held::read(self.accept().await?).await
    }

    /// As [`Trap::hold`], and then serves one more request. It keeps listening, because a child that another test is
    /// starting may hold a closed listener for a moment, and its port could not be bound again.
    pub(crate) async fn hold_and_stay(&mut self) -> Result<Held> {
        let listener = self.listener.as_ref().context("a trap serves one request")?;
        Held::read(listener.accept().await?.0).await
    }

    /// Passes a call on to a service, waits for its receipt, and then loses a part of the response.
    pub(crate) async fn lose(&mut self, loss: Loss, service: SocketAddr) -> Result<()> {
        let (mut caller, mut called) = (self.accept().await?, TcpStream::connect(service).await?);
        let (mut responses, mut requests) = called.split();
        let head = tokio::select! {
            head = read_head(&mut responses) => head?,
            _ = copy(&mut caller, &mut requests) => bail!("the caller did not wait for the response"),
        };
        let is_receipt = |line: &&str| line.to_lowercase().starts_with(RECEIPT_HEADER);
        let (receipts, others): (Vec<_>, Vec<_>) = head.split_inclusive('\n').partition(is_receipt);
        ensure!(receipts.len() == 1, "a response should have one receipt: {head}");
        match loss {
            Loss::Receipt => {
                caller.write_all(others.concat().as_bytes()).await?;
                tokio::spawn(async move { copy_bidirectional(&mut caller, &mut called).await });
            }
            Loss::Body => caller.write_all(head.as_bytes()).await?,
            Loss::Everything => {}
        }
        Ok(())
    }

    async fn accept(&mut self) -> Result<TcpStream> {
        let listener = self.listener.take().context("a trap serves one request")?;
        Ok(listener.accept().await?.0)
    }
}

impl Held {
    async fn read(mut stream: TcpStream) -> Result<Self> {
        let head = read_head(&mut stream).await?;
        Ok(Self { stream, head })
    }

    /// Closes the connection of a call, and returns the time from its transaction's begin to the deadline.
    pub(crate) fn duration_ms(self) -> Result<u64> {
        let head = self.head.to_lowercase();
        let (_, context) = head.split_once(CONTEXT_HEADER).context("no context")?;
        let mut times = context.split_whitespace().skip(3).map(str::parse::<u64>);
        let (created, deadline) = times.next().zip(times.next()).context("no times")?;
        Ok(deadline? - created?)
    }

    /// Lets the transaction go on.
    pub(crate) async fn release(mut self) -> Result<()> {
        let response = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
        Ok(self.stream.write_all(response).await?)
    }
}

/// Reads byte by byte, so that the body stays in the stream.
async fn read_head(stream: &mut (impl AsyncRead + Unpin)) -> Result<String> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        ensure!(head.len() < MAX_HEAD_BYTES, "the headers do not end");
        head.push(stream.read_u8().await?);
    }
    Ok(String::from_utf8(head)?)
}
