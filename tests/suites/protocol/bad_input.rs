//! Malformed frames, sessions out of order and bytes that are not HTTP/2 are refused and disturb nobody else.
//!
//! One input of each kind; the codec's own tests try random ones.

use bytes::{Buf, BufMut};
use covenant_codec::MAX_FRAME_BYTES;
use covenant_proto::v1::{Hello, JoinRequest, ParticipantMessage};
use covenant_tests::prelude::*;
use covenant_tests::rogue::{self, Rogue, final_status};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{Code, Request, Status};

use super::goes_on;

/// How long a connection of nonsense may stay open.
const NONSENSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Messages of plain bytes.
#[derive(Clone, Default)]
struct Plain;

impl Codec for Plain {
    type Encode = Vec<u8>;
    type Decode = Vec<u8>;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Plain {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&item);
        Ok(())
    }
}

impl Decoder for Plain {
    type Item = Vec<u8>;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining()).to_vec()))
    }
}

/// Sends one frame of these bytes on Join and returns how the session ended.
async fn join_with(cluster: &Cluster, frames: Vec<Vec<u8>>) -> Result<Status> {
    let channel = tonic::transport::Endpoint::from_shared(cluster.coordinator.url())?
        .connect()
        .await?;
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await?;
    let path = "/covenant.v1.ParticipantService/Join".parse()?;
    // The stream stays open behind the frames: the coordinator must be the one that ends it.
    let frames = tokio_stream::StreamExt::chain(tokio_stream::iter(frames), tokio_stream::pending());
    match client.streaming(Request::new(frames), path, Plain).await {
        Ok(answers) => final_status(&mut answers.into_inner()).await,
        Err(status) => Ok(status),
    }
}

/// The first frame of a session, with one change.
fn hello(change: fn(&mut Hello)) -> Vec<u8> {
    let mut frame = JoinRequest::default();
    change(frame.hello.insert(rogue::hello("unknown", 1)));
    frame.encode_to_vec()
}

#[tokio::test]
async fn a_frame_that_is_garbage_out_of_order_or_out_of_bounds_ends_its_session_and_no_other() -> Result<()> {
    let cluster = Cluster::start().await?;
    let (good, garbage) = (hello(|_| {}), vec![0xff; 100]);
    let empty = JoinRequest {
        messages: vec![ParticipantMessage::default()],
        ..JoinRequest::default()
    }
    .encode_to_vec();
    let no_version = hello(|hello| hello.protocol_versions.clear());
    let unknown_version = hello(|hello| hello.protocol_versions = vec![99]);
    let (invalid, bound) = (Code::InvalidArgument, MAX_FRAME_BYTES.to_string());
    for (frames, code, words) in [
        (vec![garbage.clone()], Code::Internal, "decode"),
        (vec![good.clone(), garbage], Code::Internal, "decode"),
        (vec![empty.clone()], invalid, "the first frame of a session"),
        (vec![good.clone(), good.clone()], invalid, "once"),
        (vec![good, empty], invalid, "xid"),
        (vec![hello(|hello| hello.name.clear())], invalid, "128"),
        (vec![hello(|hello| hello.name = "a/b".into())], invalid, "name"),
        (vec![hello(|hello| hello.lineage = None)], invalid, "lineage"),
        (vec![no_version], Code::FailedPrecondition, "protocol versions"),
        (vec![unknown_version], Code::FailedPrecondition, "99"),
        (vec![vec![0; MAX_FRAME_BYTES + 1]], Code::OutOfRange, &bound),
    ] {
        let status = join_with(&cluster, frames).await?;
        assert_eq!(status.code(), code, "{words}: {status:?}");
        contains(status.message(), &[words])?;
        cluster.exits(0, &format!("{TRANSFER} --amount 1")).await?;
    }
    goes_on(cluster).await
}

#[tokio::test]
async fn bytes_that_are_no_http_2_disturb_nobody() -> Result<()> {
    let cluster = Cluster::start().await?;
    let servers = [cluster.coordinator.url(), cluster.ledger_a.url()];
    for url in &servers {
        let address = url.trim_start_matches("http://");
        for bytes in [
            &b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"[..],
            &[0xff; 4096],
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\xff\xff\xff\xff\xff",
        ] {
            let mut socket = TcpStream::connect(address).await?;
            // A server may hang up before it has read all of it.
            let _ = socket.write_all(bytes).await;
            let mut answer = Vec::new();
            let ended = tokio::time::timeout(NONSENSE_TIMEOUT, socket.read_to_end(&mut answer)).await;
            ensure!(ended.is_ok(), "{url} keeps a connection that said {bytes:?}");
        }
    }
    goes_on(cluster).await
}

#[tokio::test]
async fn silent_connections_do_not_keep_a_server_from_stopping() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let mut silent = Vec::new();
    for who in Who::ALL {
        for greeting in ["", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"] {
            let mut socket = TcpStream::connect(cluster.server(who).launch().address()).await?;
            socket.write_all(greeting.as_bytes()).await?;
            silent.push(socket);
        }
    }
    // And one that has asked for a stream and reads none of it.
    let watcher = cluster.covenant("tx watch -o jsonl").spawn()?;
    eventually(async || {
        cluster.exits(0, &format!("{TRANSFER} --amount 1")).await?;
        watcher.stdout().pop().context("it has heard nothing")
    })
    .await?;
    watcher.pause()?;
    cluster.commits(&Transfer::new("unheard", 1)).await?;
    cluster.stop().await
}

#[tokio::test]
async fn votes_of_an_unknown_peer_change_nothing() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    cluster.ledger_b.kill()?;
    let caller = cluster.send(Transfer::new("T", 100).transaction());
    eventually(async || cluster.outcome("T").await?.is("IN_PROGRESS")).await?;
    let xid = cluster.outcome("T").await?.view().and_then(|view| view.xid);
    let unknown = Rogue::at(&cluster).await?;
    unknown.yes(xid.context("it has an xid")?).await?;
    cluster.coordinator.says(&["alarm"]).await?;
    cluster.outcome("T").await?.is("IN_PROGRESS")?;
    cluster.ledger_b.restart().await?;
    caller.await??.is("COMMITTED")?;
    drop(unknown);
    goes_on(cluster).await
}
