//! The baseline's ledger: it writes a record for each message, and answers when that is durable.

use std::io::{Write, stdout};

use anyhow::{Result, bail};
use covenant_codec::MAX_FRAME_BYTES;
use covenant_fault::metered::MeteredConnector;
use covenant_proto::v1::coordinator_message::Content::{Commit, Prepare};
use covenant_proto::v1::participant_message::Content;
use covenant_proto::v1::participant_service_client::ParticipantServiceClient;
use covenant_proto::v1::{Ack, CoordinatorMessage, JoinRequest, ParticipantMessage, Vote, VoteKind};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Endpoint;

use super::log::Log;

/// The maximum number of frames queued for sending.
const OUTGOING_FRAMES: usize = 64;

const YES: Vote = Vote {
    kind: VoteKind::Yes as i32,
    reason: None,
    events: Vec::new(),
};

pub(super) async fn run(name: &str, coordinator: String, mut log: Log<ParticipantMessage>) -> Result<()> {
    let endpoint = Endpoint::from_shared(coordinator)?.tcp_nodelay(true);
    let channel = endpoint.connect_with_connector(MeteredConnector::new()).await?;
    let (frames, outgoing) = tokio::sync::mpsc::channel(OUTGOING_FRAMES);
    let mut first = JoinRequest::default();
    first.hello.get_or_insert_default().name = name.to_owned();
    frames.send(first).await?;
    let mut client = ParticipantServiceClient::new(channel).max_decoding_message_size(MAX_FRAME_BYTES);
    let mut incoming = client.join(ReceiverStream::new(outgoing)).await?.into_inner();
    writeln!(stdout(), r#"{{"ready":true,"listen":""}}"#)?;
    loop {
        tokio::select! {
            changed = log.durable.changed() => {
                changed?;
                let frame = JoinRequest { messages: log.released().collect(), ..JoinRequest::default() };
                if !frame.messages.is_empty() {
                    frames.send(frame).await?;
                }
            }
            frame = incoming.message() => match frame? {
                Some(frame) => record(frame.messages, &mut log)?,
                None => return Ok(()),
            }
        }
    }
}

fn record(messages: Vec<CoordinatorMessage>, log: &mut Log<ParticipantMessage>) -> Result<()> {
    for CoordinatorMessage { xid, content } in messages {
        let (id, content) = match &content {
            Some(Prepare(prepare)) => (Some(&*prepare.transaction_id), Some(Content::Vote(YES))),
            Some(Commit(_)) => (None, Some(Content::Ack(Ack {}))),
            other => bail!("the baseline does not know {other:?}"),
        };
        let answer = ParticipantMessage { xid, content };
        log.push(xid.unwrap_or_default(), id, Some(answer));
    }
    log.append()
}
