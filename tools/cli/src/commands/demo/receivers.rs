//! Stands in for a mail server and an HTTP server, so that the demo needs no other program.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::exit::Failure;

/// The most that is read from one connection.
const MAX_BYTES: u64 = 64 * 1024;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Protocol {
    Smtp,
    Http,
}

/// Accepts every message until the demo ends.
pub(super) struct Receiver {
    pub(super) address: SocketAddr,
    messages: watch::Receiver<Vec<String>>,
}

impl Receiver {
    pub(super) async fn start(protocol: Protocol) -> Result<Self, Failure> {
        let failure = |error| Failure::internal("LISTEN", format!("a receiver cannot listen: {error}"));
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .await
            .map_err(failure)?;
        let address = listener.local_addr().map_err(failure)?;
        let (received, messages) = watch::channel(Vec::new());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(protocol, stream, received.clone()));
            }
        });
        Ok(Self { address, messages })
    }

    /// How many messages contain this text.
    pub(super) fn count(&self, text: &str) -> usize {
        self.messages
            .borrow()
            .iter()
            .filter(|one| one.contains(text))
            .count()
    }
}

async fn serve(
    protocol: Protocol,
    mut stream: TcpStream,
    received: watch::Sender<Vec<String>>,
) -> io::Result<()> {
    let (input, mut output) = stream.split();
    let (mut input, mut text) = (BufReader::new(input.take(MAX_BYTES)), String::new());
    if protocol == Protocol::Smtp {
        output.write_all(b"220 demo\r\n").await?;
    }
    while input.read_line(&mut text).await? > 0 {
        let answer = match protocol {
            Protocol::Smtp if text == "DATA\r\n" => {
                output.write_all(b"354 go on\r\n").await?;
                while !text.ends_with("\r\n.\r\n") && input.read_line(&mut text).await? > 0 {}
                received.send_modify(|all| all.push(text.clone()));
                "250 ok\r\n"
            }
            Protocol::Smtp => "250 ok\r\n",
            Protocol::Http if text.ends_with("\r\n\r\n") => {
                let length = text
                    .lines()
                    .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
                (&mut input)
                    .take(length.unwrap_or(0))
                    .read_to_string(&mut text)
                    .await?;
                received.send_modify(|all| all.push(text.clone()));
                "HTTP/1.1 204 No Content\r\n\r\n"
            }
            Protocol::Http => continue,
        };
        output.write_all(answer.as_bytes()).await?;
        text.clear();
    }
    Ok(())
}
