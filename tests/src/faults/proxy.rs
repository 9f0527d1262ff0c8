//! Proxies TCP connections so that they can be reset, refused, slowed, or held in one direction.
//!
//! Held bytes are neither lost nor delivered: the peers see an open but silent connection, as on a network that drops
//! packets. When the hold ends they are delivered, as after a TCP retransmission; [`Cut::Lose`] resets the connection
//! instead. The proxy does not interpret the bytes, but its [`Tap`] may.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::{AbortHandle, JoinSet};

use super::Cut;

/// The maximum number of concurrent connections through one proxy. Further ones are reset.
pub const MAX_CONNECTIONS: usize = 256;

/// The size of one read from a socket.
const CHUNK_BYTES: usize = 16 * 1_024;

/// How long each chunk waits on a slow line.
pub const SLOW: Duration = Duration::from_millis(15);

/// How one direction's bytes are treated.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum Flow {
    #[default]
    Pass,
    Slow,
    Hold,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct State {
    up: Flow,
    down: Flow,
    refuse: bool,
    /// Counts resets. A connection ends when this differs from its value at the connection's start.
    resets: u64,
}

/// The bytes of one read.
pub struct Chunk {
    /// Tells its connection from those of all proxies.
    pub connection: u64,
    /// Whether it comes from the end that connected.
    pub is_up: bool,
    /// The bytes.
    pub bytes: Vec<u8>,
}

/// Sees each chunk, and returns the bytes to pass on. `None` resets the connection.
pub type Tap = Box<dyn Fn(Chunk) -> BoxFuture<'static, Option<Vec<u8>>> + Send + Sync>;

/// What a proxy shares with its connections: its tap, and how much went through.
#[derive(Default)]
struct Shared {
    tap: OnceLock<Tap>,
    connections: AtomicU64,
    bytes: AtomicU64,
    met: AtomicU64,
}

/// A proxy for one address. Dropping it ends its connections.
pub struct Proxy {
    listen: SocketAddr,
    state: watch::Sender<State>,
    shared: Arc<Shared>,
    accepting: AbortHandle,
}

impl Proxy {
    /// Starts a proxy for `to` on a free loopback port.
    pub async fn start(to: SocketAddr) -> Result<Self> {
        Self::balancing(vec![to]).await
    }

    /// Starts a proxy that gives its connections to these servers in turn.
    pub async fn balancing(to: Vec<SocketAddr>) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .await
            .context("no free port for a proxy")?;
        let listen = listener.local_addr()?;
        let (state, seen) = watch::channel(State::default());
        let shared = Arc::<Shared>::default();
        let accepting = tokio::spawn(accept(listener, to, seen, Arc::clone(&shared))).abort_handle();
        Ok(Self {
            listen,
            state,
            shared,
            accepting,
        })
    }

    /// Its address.
    pub fn url(&self) -> String {
        format!("http://{}", self.listen)
    }

    /// Its socket address.
    pub fn address(&self) -> SocketAddr {
        self.listen
    }

    /// Shows all bytes to this tap from now on.
    ///
    /// # Panics
    /// If it has a tap already.
    pub fn tap(&self, tap: Tap) {
        assert!(self.shared.tap.set(tap).is_ok(), "a proxy has one tap");
    }

    /// Begins a cut.
    pub fn cut(&self, cut: Cut) {
        self.state.send_modify(|state| match cut {
            Cut::Reset => state.resets += 1,
            Cut::Refuse => {
                state.resets += 1;
                state.refuse = true;
            }
            Cut::HoldUp => state.up = Flow::Hold,
            Cut::HoldDown => state.down = Flow::Hold,
            Cut::HoldBoth | Cut::Lose => (state.up, state.down) = (Flow::Hold, Flow::Hold),
            Cut::Slow => (state.up, state.down) = (Flow::Slow, Flow::Slow),
            // These cuts apply only between hosts, and are never planned for a proxy.
            Cut::Unplug | Cut::LoseUp | Cut::LoseDown => {}
        });
    }

    /// Ends a cut.
    pub fn heal(&self, cut: Cut) {
        self.state.send_modify(|state| {
            let resets = state.resets + u64::from(cut == Cut::Lose);
            *state = State {
                resets,
                ..State::default()
            };
        });
    }

    /// How often a cut has hit something: a connection reset or refused, or bytes held or slowed.
    pub fn met(&self) -> u64 {
        self.shared.met.load(Ordering::Relaxed)
    }

    /// The connections that were made, and the bytes that went through.
    pub fn passed(&self) -> (u64, u64) {
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        (load(&self.shared.connections), load(&self.shared.bytes))
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

async fn accept(
    listener: TcpListener,
    to: Vec<SocketAddr>,
    state: watch::Receiver<State>,
    shared: Arc<Shared>,
) {
    let places = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            taken = listener.accept() => {
                // An accept error affects only that one connection.
                let Ok((socket, _)) = taken else { continue };
                if state.borrow().refuse {
                    shared.met.fetch_add(1, Ordering::Relaxed);
                    reset(&socket);
                    continue;
                }
                let Ok(place) = Arc::clone(&places).try_acquire_owned() else {
                    reset(&socket);
                    continue;
                };
                let to = to[shared.connections.fetch_add(1, Ordering::Relaxed) as usize % to.len()];
                let (state, shared) = (state.clone(), Arc::clone(&shared));
                connections.spawn(async move {
                    carry(socket, to, state, shared).await;
                    drop(place);
                });
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Makes the socket send RST instead of FIN when it is dropped.
fn reset(socket: &TcpStream) {
    // If the peer is already gone, no reset is needed.
    let _ = socket.set_zero_linger();
}

async fn carry(mut inner: TcpStream, to: SocketAddr, mut state: watch::Receiver<State>, shared: Arc<Shared>) {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let (resets, number) = (state.borrow().resets, NEXT.fetch_add(1, Ordering::Relaxed));
    let Ok(mut outer) = TcpStream::connect(to).await else {
        return reset(&inner);
    };
    for socket in [&inner, &outer] {
        // A failure only adds latency.
        let _ = socket.set_nodelay(true);
    }
    let ended_well = {
        let (from_inner, to_inner) = inner.split();
        let (from_outer, to_outer) = outer.split();
        let up = pump(from_inner, to_outer, state.clone(), (number, true), &shared);
        let down = pump(from_outer, to_inner, state.clone(), (number, false), &shared);
        let both = async { tokio::try_join!(up, down).is_ok() };
        // The watch sender lives as long as the proxy, and dropping the proxy ends this task.
        let was_reset = async { state.wait_for(|state| state.resets != resets).await.is_err() };
        tokio::select! {
            // Check for a reset before the end of a hold, so that the held bytes are lost.
            biased;
            _ = was_reset => {
                shared.met.fetch_add(1, Ordering::Relaxed);
                false
            }
            ended_well = both => ended_well,
        }
    };
    if !ended_well {
        reset(&inner);
        reset(&outer);
    }
}

/// Copies one direction until it ends.
async fn pump(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    mut state: watch::Receiver<State>,
    (connection, is_up): (u64, bool),
    shared: &Shared,
) -> Result<()> {
    let flow = |state: &State| if is_up { state.up } else { state.down };
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let read = from.read(&mut chunk).await;
        if flow(&state.borrow()) != Flow::Pass {
            shared.met.fetch_add(1, Ordering::Relaxed);
        }
        // The end of the stream is held back too.
        let now = *state.wait_for(|state| flow(state) != Flow::Hold).await?;
        let read @ 1.. = read? else {
            return Ok(to.shutdown().await?);
        };
        if flow(&now) == Flow::Slow {
            tokio::time::sleep(SLOW).await;
        }
        let mut bytes = chunk[..read].to_vec();
        if let Some(tap) = shared.tap.get() {
            let passed = tap(Chunk {
                connection,
                is_up,
                bytes,
            });
            bytes = passed.await.context("the tap cut the connection")?;
        }
        to.write_all(&bytes).await?;
        shared.bytes.fetch_add(read as u64, Ordering::Relaxed);
    }
}
