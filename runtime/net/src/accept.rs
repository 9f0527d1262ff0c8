//! Accepts connections within the port's limits. One task per connection does the handshake and then supervises it.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use covenant_fault::metered::{self, MeteredStream};
use futures_util::{Stream, StreamExt};
use rustls::AlertDescription;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, Semaphore, mpsc};
use tokio::time::{Instant, sleep_until};

use crate::credentials::Trust;
use crate::limits::{MAX_CONNECTIONS, MAX_HANDSHAKES_PER_SECOND, MAX_STRANGERS, STRANGER_TIMEOUT};
use crate::socket::{Control, Io, Socket};
use crate::tls::{Chain, failed_handshake, not_tls};
use crate::{Connection, Denied, Gate, Visitor};

/// The first byte of every TLS handshake. HTTP begins with a letter.
const TLS_HANDSHAKE: u8 = 0x16;

/// The names by which TLS agrees on a protocol (ALPN).
const HTTP_2: &[u8] = b"h2";
const HTTP_1: &[u8] = b"http/1.1";

/// Handshakes may start this much ahead of their turn, because timers are too coarse to space them one by one.
const HANDSHAKE_BURST: Duration = Duration::from_millis(20);

impl Gate {
    /// A gRPC port's connections, for `serve_with_incoming`. It never ends or fails; dropping it closes the port.
    pub fn incoming(
        &self,
        listener: TcpListener,
    ) -> impl Stream<Item = io::Result<Connection>> + Unpin + use<> {
        self.accept(listener, &[HTTP_2], MAX_CONNECTIONS).map(Ok)
    }

    /// Like [`Gate::incoming`], for a gRPC port that also serves HTTP/1.1.
    pub fn incoming_with_http(
        &self,
        listener: TcpListener,
    ) -> impl Stream<Item = io::Result<Connection>> + Unpin + use<> {
        self.accept(listener, &[HTTP_2, HTTP_1], MAX_CONNECTIONS).map(Ok)
    }

    /// An HTTP/1.1 port's connections. Their limit is low, so that they cannot use up the file descriptors.
    pub fn incoming_http(&self, listener: TcpListener) -> impl Stream<Item = Connection> + Unpin + use<> {
        self.accept(listener, &[HTTP_1], 2 * MAX_STRANGERS)
    }

    fn accept(
        &self,
        listener: TcpListener,
        protocols: &'static [&'static [u8]],
        most: usize,
    ) -> impl Stream<Item = Connection> + Unpin + use<> {
        if let Ok(listen) = listener.local_addr() {
            self.note_listener(listen);
        }
        // The semaphore `places` bounds this channel.
        let (ready, mut connections) = mpsc::unbounded_channel();
        let port = Arc::new(Port {
            gate: self.clone(),
            protocols,
            ready,
            next_handshake: Mutex::new(Instant::now()),
        });
        let (mut sockets, places) = (metered::accepted(listener), Arc::new(Semaphore::new(most)));
        let mut unknown = UnknownPeers::default();
        futures_util::stream::poll_fn(move |cx| {
            if let Poll::Ready(connection) = connections.poll_recv(cx) {
                return Poll::Ready(connection);
            }
            let accepted = std::task::ready!(sockets.poll_next_unpin(cx));
            // Accept one socket per poll, so that handshakes and other tasks can run in between.
            cx.waker().wake_by_ref();
            let Some((Ok(remote), tcp)) = accepted.map(|tcp| (tcp.peer_addr(), tcp)) else {
                return Poll::Pending;
            };
            let Ok(place) = Arc::clone(&places).try_acquire_owned() else {
                let cause = format!("the bound of {most} connections to this port is reached");
                let way = "new connections are closed until others end";
                Denied::new("BOUND_REACHED", cause, way).noted(Some(remote));
                return Poll::Pending;
            };
            let (control, port) = (Arc::<Control>::default(), Arc::clone(&port));
            // A gRPC port without TLS admits everybody, so it must not turn away a burst of new callers as unknown peers.
            if port.gate.has_tls() || most < MAX_CONNECTIONS {
                unknown.add(remote, &control);
            }
            tokio::spawn(async move {
                port.handle(tcp, remote, &control).await;
                control.end(None);
                drop(place);
            });
            Poll::Pending
        })
    }
}

/// A port's connections that are not yet authenticated, oldest first.
#[derive(Default)]
struct UnknownPeers(Vec<(SocketAddr, Arc<Control>)>);

impl UnknownPeers {
    fn add(&mut self, remote: SocketAddr, control: &Arc<Control>) {
        self.0
            .retain(|(_, one)| !one.is_admitted() && one.check().is_ok());
        self.0.push((remote, Arc::clone(control)));
        if self.0.len() <= MAX_STRANGERS {
            return;
        }
        // For each source address: its number of connections, and the index of the oldest.
        let mut sources = HashMap::new();
        for (at, (remote, _)) in self.0.iter().enumerate() {
            sources
                .entry(source(*remote))
                .or_insert((0, std::cmp::Reverse(at)))
                .0 += 1;
        }
        let (remote, oldest) = self.0.remove(sources.values().max().map_or(0, |(_, at)| at.0));
        let cause = format!("more than MAX_STRANGERS ({MAX_STRANGERS}) connections are not authenticated");
        let way = "the oldest connection of the address with the most connections is closed";
        oldest.cut(Denied::new("BOUND_REACHED", cause, way).noted(Some(remote)));
    }
}

/// The address that a connection counts against. IPv6 counts per /64, because one machine usually has a whole one.
fn source(remote: SocketAddr) -> IpAddr {
    match remote.ip().to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

struct Port {
    gate: Gate,
    protocols: &'static [&'static [u8]],
    ready: mpsc::UnboundedSender<Connection>,
    next_handshake: Mutex<Instant>,
}

impl Port {
    /// Does the handshake and supervises the connection. Returns when it has ended or must end.
    async fn handle(&self, tcp: TcpStream, remote: SocketAddr, control: &Arc<Control>) {
        let deadline = Instant::now() + STRANGER_TIMEOUT;
        let opened = tokio::select! {
            biased;
            () = control.changed.notified() => return,
            opened = Box::pin(self.handshake(tcp, control)) => opened,
            () = sleep_until(deadline) => return,
        };
        let (io, chain) = match opened {
            Ok(opened) => opened,
            Err(error) => return drop(explain(&error).map(|denied| denied.noted(Some(remote)))),
        };
        let stream = MeteredStream::server(io).buffered(chain.is_some());
        let visitor = Arc::new(Visitor::new(&self.gate, control, stream.meter(), remote, chain));
        // If the server has stopped, this drops the connection.
        let _ = self
            .ready
            .send(Connection::new(stream, control, Arc::clone(&visitor)));
        let is_grpc = self.protocols.contains(&HTTP_2);
        let overdue = async {
            sleep_until(deadline).await;
            if control.is_admitted() && (control.has_spoken() || !is_grpc) {
                std::future::pending::<()>().await;
            }
        };
        let recheck = |trust: &Trust| {
            if is_grpc && !visitor.has_tls() && trust.own.is_some() && self.gate.is_open() {
                self.gate.note_clear_text(remote);
            }
            visitor.recheck(trust)
        };
        let lasts = async {
            tokio::select! {
                ended = control.supervise(self.gate.credentials(), recheck) => ended,
                () = overdue => Ok(()),
            }
        };
        // Count only gRPC. HTTP probes may keep using clear text, which would hide that all clients use TLS.
        let ended = if is_grpc {
            let certificate = visitor.certificate.clone();
            self.gate.counting(visitor.has_tls(), certificate, lasts).await
        } else {
            lasts.await
        };
        if let Err(denied) = ended {
            denied.noted(Some(remote));
        }
    }

    async fn handshake(
        &self,
        tcp: TcpStream,
        control: &Arc<Control>,
    ) -> io::Result<(Box<dyn Io>, Option<Chain>)> {
        let mut first = [0];
        if tcp.peek(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let is_tls = first == [TLS_HANDSHAKE];
        if is_tls || !self.gate.is_open() {
            let mut next = self.next_handshake.lock().await;
            if *next > Instant::now() + HANDSHAKE_BURST {
                sleep_until(*next - HANDSHAKE_BURST).await;
            }
            *next = Instant::now().max(*next) + Duration::from_secs(1) / MAX_HANDSHAKES_PER_SECOND;
        }
        if !is_tls {
            return Ok((Box::new(Socket::new(tcp, control)), None));
        }
        let Some(own) = self.gate.credentials().trust().own.clone() else {
            // Any reply that is not TLS shows the client its mistake. Read first: closing with unread bytes sends a
            // reset, which may overtake the reply.
            let _ = tcp.try_read(&mut [0; 8_192]);
            tcp.writable().await?;
            tcp.try_write(b"HTTP/1.1 400 This port has no TLS\r\n\r\n")?;
            return Err(io::Error::other(not_tls()));
        };
        let acceptor =
            tokio_rustls::TlsAcceptor::from(own.server_config(self.protocols).map_err(io::Error::other)?);
        let tls = acceptor.accept(Socket::new(tcp, control)).await?;
        let chain = tls.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        Ok((Box::new(tls), Some(chain)))
    }
}

/// Why a handshake failed; `None` if the peer just left.
fn explain(error: &io::Error) -> Option<Denied> {
    let cause = error.get_ref()?;
    let alert = match cause.downcast_ref() {
        Some(rustls::Error::AlertReceived(alert)) => alert,
        Some(other) => return Some(failed_handshake(other)),
        None => return cause.downcast_ref().cloned(),
    };
    let (why, way) = match alert {
        AlertDescription::CertificateExpired => (
            "it has expired or is not yet valid",
            "run `covenant pki renew`, or correct the clocks",
        ),
        AlertDescription::UnknownCA => (
            "it does not trust the authority",
            "give both sides the same ca.crt",
        ),
        AlertDescription::CertificateRevoked => (
            "it is revoked",
            "run `covenant pki issue ROLE NAME` for a new one",
        ),
        AlertDescription::BadCertificate => (
            "it is probably not valid for the host that the client connected to",
            "run `covenant pki issue ROLE NAME --host HOST`",
        ),
        _ => (
            "it may have the wrong role or usage",
            "check the client's address, and that the certificate has this server's role and the usage serverAuth",
        ),
    };
    let cause = format!("a client refused this server's certificate ({alert:?}): {why}");
    Some(Denied::new("CERTIFICATE_REJECTED", cause, way))
}
