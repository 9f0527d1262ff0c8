//! Tests the harness's module `faults::proxy`.

use covenant_tests::faults::Cut;
use covenant_tests::faults::proxy::*;
use std::net::Ipv4Addr;
use std::time::Duration;
use std::time::Instant;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(covenant_tests::cluster::WAIT_LIMIT, future)
        .await
        .unwrap()
}

/// Both ends of a connection through a proxy.
async fn through() -> (Proxy, TcpListener, TcpStream, TcpStream) {
    let far = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let proxy = Proxy::start(far.local_addr().unwrap()).await.unwrap();
    let near = TcpStream::connect(proxy.address()).await.unwrap();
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
    let mut refused = TcpStream::connect(proxy.address()).await.unwrap();
    assert!(is_reset(&mut refused).await);
    assert_eq!(proxy.met(), 2);
    proxy.heal(Cut::Refuse);
    let mut again = TcpStream::connect(proxy.address()).await.unwrap();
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
