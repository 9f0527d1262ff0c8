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

use super::plan::Cut;

/// The maximum number of concurrent connections through one proxy. Further ones are reset.
pub const MAX_CONNECTIONS: usize = 256;

/// The size of one read from a socket.
const CHUNK_BYTES: usize = 16 * 1_024;

/// How long each chunk waits on a slow line.
const SLOW: Duration = Duration::from_millis(15);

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

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    async fn soon<T>(future: impl Future<Output = T>) -> T {
        tokio::time::timeout(crate::cluster::WAIT_LIMIT, future)
            .await
            .unwrap()
    }

    /// Both ends of a connection through a proxy.
    async fn through() -> (Proxy, TcpListener, TcpStream, TcpStream) {
        let far = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let proxy = Proxy::start(far.local_addr().unwrap()).await.unwrap();
        let near = TcpStream::connect(proxy.listen).await.unwrap();
        let (there, _) = far.accept().await.unwrap();
        (proxy, far, near, there)
    }

    async fn passes(from: &mut TcpStream, to: &mut TcpStream) {
        from.write_all(b"a word").await.unwrap();
        let mut read = [0; 6];
        soon(to.read_exact(&mut read)).await.unwrap();
        assert_eq!(&read, b"a word");
    }

    async fn is_reset(socket: &mut TcpStream) -> bool {
        let read = soon(socket.read(&mut [0; 8])).await;
        read.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionReset)
    }

    #[tokio::test]
    async fn bytes_pass_both_ways_and_so_does_the_end() {
        let (proxy, _far, mut near, mut there) = through().await;
        passes(&mut near, &mut there).await;
        passes(&mut there, &mut near).await;
        near.shutdown().await.unwrap();
        assert_eq!(there.read(&mut [0; 8]).await.unwrap(), 0);
        assert_eq!((proxy.passed(), proxy.met()), ((1, 12), 0));
    }

    #[tokio::test]
    async fn a_held_direction_is_silent_the_other_is_not_and_what_was_held_comes_afterwards() {
        let (proxy, _far, mut near, mut there) = through().await;
        proxy.cut(Cut::HoldUp);
        near.write_all(b"held").await.unwrap();
        passes(&mut there, &mut near).await;
        let mut read = [0; 4];
        let early = tokio::time::timeout(Duration::from_millis(50), there.read_exact(&mut read)).await;
        assert!(early.is_err(), "it passed");
        assert_eq!(proxy.met(), 1);
        proxy.heal(Cut::HoldUp);
        soon(there.read_exact(&mut read)).await.unwrap();
        assert_eq!(&read, b"held");
    }

    #[tokio::test]
    async fn an_end_is_not_told_through_a_held_direction() {
        let (proxy, _far, near, mut there) = through().await;
        proxy.cut(Cut::HoldBoth);
        drop(near);
        let told = tokio::time::timeout(Duration::from_millis(50), there.read(&mut [0; 8])).await;
        assert!(told.is_err(), "the end was told");
        proxy.heal(Cut::HoldBoth);
        assert_eq!(soon(there.read(&mut [0; 8])).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn a_reset_reaches_both_ends_and_a_refusal_new_connections_too() {
        let (proxy, far, mut near, mut there) = through().await;
        passes(&mut near, &mut there).await;
        proxy.cut(Cut::Refuse);
        assert!(is_reset(&mut near).await && is_reset(&mut there).await);
        assert_eq!(proxy.met(), 1);
        let mut refused = TcpStream::connect(proxy.listen).await.unwrap();
        assert!(is_reset(&mut refused).await);
        assert_eq!(proxy.met(), 2);
        proxy.heal(Cut::Refuse);
        let mut again = TcpStream::connect(proxy.listen).await.unwrap();
        let (mut there, _) = far.accept().await.unwrap();
        passes(&mut again, &mut there).await;
    }

    #[tokio::test]
    async fn what_a_lossy_cut_held_never_comes() {
        let (proxy, _far, mut near, mut there) = through().await;
        proxy.cut(Cut::Lose);
        near.write_all(b"lost").await.unwrap();
        proxy.heal(Cut::Lose);
        assert!(is_reset(&mut there).await);
    }

    #[tokio::test]
    async fn a_slow_line_is_slow() {
        let (proxy, _far, mut near, mut there) = through().await;
        proxy.cut(Cut::Slow);
        let began = Instant::now();
        passes(&mut near, &mut there).await;
        assert!(began.elapsed() >= SLOW);
    }
}
