//! Implements a participant that follows protocol.md or breaks exactly one rule, to test `covenant conformance`.
//!
//! It follows the tables directly, without the SDK: it handles one frame at a time, rewrites its state file, and then
//! replies. It never syncs, because a kill loses nothing that was written. A real participant must sync, so `covenant
//! conformance` must not claim that this one does.
//!
//! Its operations are words: `add` (YES; a commit adds 1), `refuse` (NO), `look` (READ_ONLY), `take` (YES to one at a
//! time), `once` (YES until one has committed), `ponder` (never votes).

mod fault;
mod rows;
mod store;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use covenant_codec::frame;
use covenant_proto::v1::participant_service_client::ParticipantServiceClient;
use covenant_proto::v1::{JoinRequest, JoinResponse};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_stream::wrappers::UnboundedReceiverStream;

pub use fault::Fault;
use store::{BY_HAND, Store};

/// The age at which [`Fault::LetsGoInTime`] releases a branch. Only a rule that waits for expiry runs this long.
pub const EXPIRY: Duration = Duration::from_secs(5);

/// The command line. The file `seen` in the directory says how much was added.
#[derive(clap::Parser)]
pub struct Args {
    /// The directory of its files.
    #[arg(long)]
    data: PathBuf,
    /// The coordinator to join, as http://HOST:PORT.
    #[arg(long, required_unless_present = "resolve")]
    coordinator: Option<String>,
    /// Instead tell the running participant to decide a branch: "XID commit" or "XID abort".
    #[arg(long)]
    resolve: Option<String>,
    /// The fault to inject.
    #[arg(long)]
    fault: Option<Fault>,
}

/// Runs until it is killed or its stdin ends, or until the order is carried out.
pub async fn run(args: Args) -> Result<()> {
    std::env::set_current_dir(&args.data)?;
    let Some(coordinator) = args.coordinator else {
        store::replace(BY_HAND, args.resolve.unwrap_or_default())?;
        let is_done = async || {
            ensure!(!Path::new(BY_HAND).exists());
            Ok(())
        };
        return crate::eventually(is_done).await;
    };
    std::thread::spawn(|| {
        std::io::stdin().lines().map_while(Result::ok).for_each(drop);
        std::process::exit(0);
    });
    fault::ACTIVE.get_or_init(|| args.fault);
    let (mut store, mut last_frame) = (Store::open()?, None);
    loop {
        session(&mut store, &coordinator, &mut last_frame).await?;
        store.waiting.clear();
        store.drop_prepared(Fault::ReleasesWithTheSession, |_| true);
        sleep(Duration::from_millis(5)).await;
    }
}

/// Runs one session. It is no error that the coordinator is down or ends it.
async fn session(store: &mut Store, url: &str, last_frame: &mut Option<JoinResponse>) -> Result<()> {
    let (out, requests) = tokio::sync::mpsc::unbounded_channel();
    out.send(JoinRequest {
        hello: Some(frame::hello(&store.hello()?)),
        ..Default::default()
    })?;
    let joined = async {
        let mut client = ParticipantServiceClient::connect(url.to_owned()).await.ok()?;
        let mut frames = client
            .join(UnboundedReceiverStream::new(requests))
            .await
            .ok()?
            .into_inner();
        Some((frames.message().await.ok()??, frames))
    };
    let Some((first, mut frames)) = joined.await else {
        return Ok(());
    };
    store.welcomed(frame::from_welcome(&first.welcome.unwrap_or_default())?);
    store.inquire()?;
    store.receive(first)?;
    if let Some(old) = last_frame.take().filter(|_| Fault::RepeatsTheOldSession.is_on()) {
        store.receive(old)?;
    }
    // `GivesUp` counts inquiries, so it asks slowly: only a rule that waits for them should trigger it.
    let period = Duration::from_millis(if Fault::GivesUp.is_on() { 1_000 } else { 50 });
    let mut inquired = Instant::now();
    while store.out.is_empty() || out.send(store.replies()).is_ok() {
        match timeout_at(inquired + period, frames.message()).await {
            Ok(Ok(Some(frame))) => store.receive(last_frame.insert(frame).clone())?,
            Ok(_) => break,
            Err(_) => {
                store.inquire()?;
                inquired = Instant::now();
            }
        }
    }
    Ok(())
}
