//! What unknown peers can cost is bounded, and known peers work meanwhile.

use std::io::ErrorKind;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::time::Instant;

use covenant_net::limits::*;
use covenant_net::{Credentials, Files, Gate};
use covenant_tests::partial_calls::PartialCalls;
use covenant_tests::prelude::*;
use covenant_tests::tls::link;
use covenant_tests::wait::hold_clock;
use futures_util::StreamExt;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::common::*;

const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEALTH: &str = "/grpc.health.v1.Health/Check";

async fn send(address: SocketAddr, bytes: &[u8]) -> Result<TcpStream> {
    let mut tcp = TcpStream::connect(address).await?;
    tcp.write_all(bytes).await?;
    Ok(tcp)
}

/// How many peers a [`crowd`] and one more are beyond the limit.
const DISPLACED: usize = 100;

/// Silent connections from another address than that of [`send`].
async fn crowd(address: SocketAddr) -> Result<Vec<TcpStream>> {
    let mut crowd = Vec::new();
    for _ in 1..MAX_STRANGERS + DISPLACED {
        let socket = TcpSocket::new_v4()?;
        socket.bind("127.0.0.2:0".parse()?)?;
        crowd.push(socket.connect(address).await?);
    }
    Ok(crowd)
}

/// What the server says until it closes or resets the connection.
async fn closed(mut tcp: TcpStream) -> Result<String> {
    let mut bytes = Vec::new();
    drop(tokio::time::timeout(2 * STRANGER_TIMEOUT, tcp.read_to_end(&mut bytes)).await?);
    Ok(String::from_utf8_lossy(&bytes).into())
}

#[tokio::test]
async fn an_unknown_peer_has_few_bytes_calls_and_seconds_and_a_known_peer_has_more() -> Result<()> {
    let plan = Plan::new()?.with_tls()?;
    let (token, clear) = (
        plan.pki().issue("viewer v --token")?,
        Launch::coordinator(&plan.directory().join("clear"))?,
    );
    let (server, _clear) = tokio::try_join!(plan.coordinator.start(), clear.start())?;
    let (address, known) = (server.launch().address(), link(&server.url(), &token)?);
    // The first request is larger than an unknown peer may send, in a field that it does not have.
    let large = covenant_proto::v1::ExecuteOnePhaseRequest {
        operation: vec![0; 4 * MAX_STRANGER_BYTES].into(),
        ..Default::default()
    };
    call(&known, STATUS, large).await?;
    let mut idle = [
        call(&known, WATCH, ()).await?,
        call(&clear.link()?, WATCH, ()).await?,
    ];

    let began = Instant::now();
    let mut slow = Vec::new();
    for (to, bytes) in [
        (address, &b""[..]),
        (address, b"\x16\x03"),
        (clear.address(), b""),
        (clear.address(), &PREFACE[..23]),
    ] {
        slow.push(send(to, bytes).await?);
    }
    // SETTINGS, and two PINGs with frames of an unknown type before each.
    let frame =
        |kind: u8, payload: &[u8]| [&[0, 0, payload.len() as u8, kind, 0, 0, 0, 0, 0], payload].concat();
    let filler = frame(0xfa, &[0; 247]);
    let bytes = [
        PREFACE.into(),
        frame(4, b""),
        filler.repeat(MAX_STRANGER_BYTES / 256 - 1),
        frame(6, b"-within-"),
        filler,
        frame(6, b"-beyond-"),
    ];
    let talkative = send(address, &bytes.concat()).await?;

    let unknown = link(&server.url(), &anonymous(&token)?)?;
    for number in 0..=MAX_STRANGER_CALLS {
        assert_eq!(
            call(&unknown, HEALTH, ()).await.is_ok(),
            number < MAX_STRANGER_CALLS,
            "{number}"
        );
    }
    for _ in 0..=MAX_STRANGER_CALLS {
        call(&known, HEALTH, ()).await?;
    }

    for tcp in slow {
        closed(tcp).await?;
        assert!(began.elapsed() >= STRANGER_TIMEOUT);
    }
    let answers = closed(talkative).await?;
    assert!(answers.contains("-within-") && !answers.contains("-beyond-"));
    assert!(idle.iter_mut().all(is_open));
    Ok(())
}

#[tokio::test]
async fn unfinished_health_checks_cannot_take_the_memory_of_known_peers() -> Result<()> {
    let authority = Authority::new("ours", 99)?;
    let server = authority
        .coordinator(&authority.issue("coordinator/c1")?)?
        .start()
        .await?;
    let address = server.launch().address().to_string();
    // One that is too long, and too many short ones.
    for (count, bytes) in [(1, 20_000), (MAX_STRANGER_CALLS, 10)] {
        let mut calls = PartialCalls::begin(&address, HEALTH, count as u32, bytes as u32).await?;
        // The timeout of the whole connection is no refusal.
        eventually(async || {
            ensure!(calls.refused() > 0);
            Ok(())
        })
        .await?;
        call(&server.launch().link()?, HEALTH, ()).await?;
    }
    Ok(())
}

// The next three hold the gate in this process: a server's own work would hide the pace, and take seconds to fill.

#[tokio::test(start_paused = true)]
async fn a_crowd_of_unknown_peers_displaces_only_its_own_oldest() -> Result<()> {
    let _held = hold_clock();
    let authority = Authority::new("ours", 99)?;
    let credentials = Credentials::load(&Files::in_dir(authority.issue("coordinator/c1")?))?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let (address, began) = (listener.local_addr()?, tokio::time::Instant::now());
    tokio::spawn(Gate::new(credentials, false)?.incoming(listener).count());
    let (oldest, mut crowd) = (send(address, b"").await?, crowd(address).await?);
    for displaced in crowd.drain(..DISPLACED) {
        closed(displaced).await?;
    }
    for kept in crowd.iter().chain([&oldest]) {
        let read = socket2::SockRef::from(kept).peek(&mut [MaybeUninit::uninit()]);
        assert_eq!(read.map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
    }
    assert_eq!(began.elapsed(), Duration::ZERO);
    Ok(())
}

#[tokio::test]
async fn handshakes_begin_at_a_limited_pace() -> Result<()> {
    let authority = Authority::new("ours", 99)?;
    let gate = Gate::new(
        Credentials::load(&Files::in_dir(authority.issue("coordinator/c1")?))?,
        false,
    )?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let (address, mut incoming, began) = (listener.local_addr()?, gate.incoming(listener), Instant::now());
    for _ in 0..MAX_HANDSHAKES_PER_SECOND {
        let _peer = send(address, PREFACE).await?;
        incoming.next().await.unwrap()?;
    }
    assert!(began.elapsed() > Duration::from_millis(950));
    Ok(())
}

#[tokio::test]
async fn a_connection_beyond_max_connections_is_closed_until_another_ends() -> Result<()> {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files)?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let (address, mut incoming) = (listener.local_addr()?, Gate::default().incoming(listener));
    let mut connect = async || {
        let peer = send(address, PREFACE).await?;
        // So that its port is free at once.
        socket2::SockRef::from(&peer).set_linger(Some(Duration::ZERO))?;
        let mut connection = tokio::select! {
            connection = incoming.next() => connection.unwrap()?,
            _ = peer.readable() => bail!("closed"),
        };
        connection.read_exact(&mut [0; PREFACE.len()]).await?;
        Ok(connection)
    };
    let mut kept = Vec::new();
    for _ in 0..MAX_CONNECTIONS {
        kept.push(connect().await?);
    }
    assert_eq!(connect().await.err().unwrap().to_string(), "closed");
    kept.pop();
    eventually(connect).await.map(drop)
}

#[cfg(feature = "long")]
mod long {
    use super::*;

    /// All of it must happen before the peers time out.
    #[tokio::test]
    async fn a_crowd_of_unknown_peers_displaces_only_its_own_and_fills_no_log() -> Result<()> {
        let plan = Plan::new()?.with_tls()?;
        let mut cluster = plan.start().await?;
        let address = cluster.coordinator.launch().address();
        let mut watch = call(&cluster.coordinator.launch().link()?, WATCH, ()).await?;
        let began = Instant::now();
        let (mut oldest, mut crowd) = (send(address, b"").await?, crowd(address).await?);
        for displaced in crowd.drain(..DISPLACED) {
            closed(displaced).await?;
        }
        assert!(began.elapsed() < STRANGER_TIMEOUT);
        for kept in [&mut oldest, &mut crowd[0]] {
            kept.write_all(PREFACE).await?;
            kept.read_u8().await?;
        }
        cluster.exits(0, &format!("{TRANSFER} --amount 1")).await?;
        assert!(watch.message().await?.is_some());
        let log = cluster.coordinator.process().stderr().concat();
        assert!((1..=20).contains(&log.matches("MAX_STRANGERS").count()), "{log}");
        Ok(())
    }
}
