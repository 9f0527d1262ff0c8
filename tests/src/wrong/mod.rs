//! A participant that keeps the rules of PROTOCOL.md, or breaks exactly one of them: what `covenant conformance` must find.
//!
//! It is written straight from the tables, on the wire and without the SDK, in the plainest way: one frame at a time, a file
//! that is written anew after each, and answers after that. It never syncs: a process that is killed loses nothing that was
//! written. A real participant must, and `covenant conformance` may not say that this one does.
//!
//! Its operations are words: `add` (YES, and 1 more is seen), `refuse` (NO), `look` (READ_ONLY), `take` (YES to one at a time),
//! `once` (YES until it was committed), `ponder` (no vote, ever).

mod rows;
mod store;

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use covenant_codec::{PROTOCOL_VERSION, frame, ids};
use covenant_proto::v1::participant_service_client::ParticipantServiceClient;
use covenant_proto::v1::{Hello, Incarnation, JoinRequest, JoinResponse, ParticipantMessage, SeenPosition};
use tokio::sync::mpsc;
use tokio::time::{Interval, MissedTickBehavior, interval, sleep};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::wait::wait_until;
use store::Store;

/// How often it asks about each branch in doubt.
const ASK: Duration = Duration::from_millis(50);

/// The same for the fault that counts its questions, so that only a rule that waits for them meets it.
const ASK_SLOWLY: Duration = Duration::from_secs(1);

/// How long the running participant may take to do what an operator asks.
const BY_HAND_TIMEOUT: Duration = Duration::from_secs(10);

/// When [`Fault::LetsGoInTime`] releases what is prepared: later than any rule that does not wait for it.
pub const EXPIRY: Duration = Duration::from_secs(5);

/// The pause between two dials.
const DIAL: Duration = Duration::from_millis(5);

/// The frames that wait for the socket.
const QUEUED_FRAMES: usize = 16;

/// One thing that it does wrongly.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
pub enum Fault {
    /// PREPARE below the floor is run.
    VotesBelowTheFloor,
    /// A floor may fall.
    LetsTheFloorFall,
    /// Another attempt runs after one took effect.
    RunsTwice,
    /// An attempt is refused because of its own older one.
    RefusesItsRetry,
    /// The reason of a NO has no code.
    GivesNoCode,
    /// Looking is an effect that waits for a decision.
    PreparesToLook,
    /// YES promises what others get, too.
    HoldsNothing,
    /// FORGET of an unknown branch is an error.
    ForgetsNothingUnknown,
    /// COMMIT of an unknown branch is acknowledged.
    HidesWhatItLost,
    /// COMMIT below the floor is an error.
    MissesWhatItForgot,
    /// YES leaves before PREPARED is written.
    VotesTooEarly,
    /// A start finds the branch again that was prepared last, and no other.
    KeepsTheLast,
    /// ABORT releases nothing.
    KeepsAfterAbort,
    /// PREPARE again is refused.
    ForgetsItsVote,
    /// COMMIT is acknowledged, and nothing happens.
    AppliesNothing,
    /// The effect is there before the decision.
    AppliesTooEarly,
    /// Without an answer it aborts by itself.
    GivesUp,
    /// What is prepared for long is released.
    LetsGoInTime,
    /// COMMITTED is written, and the effect a moment later.
    CommitsInTwoWrites,
    /// ACK leaves before COMMITTED is written.
    AcknowledgesTooEarly,
    /// A COMMIT that comes while another is carried out finds no branch.
    StumblesOverCopies,
    /// COMMIT again is applied again.
    AppliesAgain,
    /// ABORT of a committed branch takes the effect back.
    UndoesOnAbort,
    /// The operation is not stored with PREPARED.
    LosesTheOperation,
    /// The branches of another coordinator are dropped.
    DropsForAnother,
    /// The branches of a later start are dropped.
    DropsForAnEarlier,
    /// UNKNOWN counts as ABORT.
    TakesUnknownForAbort,
    /// PENDING counts as ABORT.
    TakesPendingForAbort,
    /// ABORT of a branch that was found at the start releases it only after the next frame.
    AbortsLate,
    /// Two starts have one incarnation.
    RepeatsItsIncarnation,
    /// What was found at the start is prepared and holds nothing.
    RestoresNoHolds,
    /// What an operator commits is reported, and not done.
    ReportsWithoutDoing,
    /// COMMIT is still carried out when an operator has aborted.
    ObeysTooLate,
    /// FORGET is acknowledged before FORGOTTEN is written.
    ForgetsTooEarly,
    /// COMMIT of a forgotten branch is answered as if it had never been.
    AnswersWhatItForgot,
    /// A floor drops what is prepared.
    DropsBelowTheFloor,
    /// One floor for all coordinators.
    MixesFloors,
    /// Two dials have one number.
    RepeatsItsConnection,
    /// The messages of a frame are taken from the last to the first.
    ReadsBackwards,
    /// It says the last position, not the highest.
    SaysTheLastPosition,
    /// Hello says nothing of what was promised.
    HidesItsPromises,
    /// What is prepared goes with the session.
    ReleasesWithTheSession,
    /// The last frame of a session is taken again in the next one.
    RepeatsTheOldSession,
}

impl Fault {
    /// The rule that it breaks, as `covenant conformance` names it.
    pub fn rule(self) -> &'static str {
        match self {
            Self::VotesBelowTheFloor | Self::LetsTheFloorFall => "P1",
            Self::RunsTwice => "P2",
            Self::RefusesItsRetry => "P3",
            Self::GivesNoCode => "P4",
            Self::PreparesToLook => "P5",
            Self::HoldsNothing => "P6",
            Self::ForgetsNothingUnknown => "P7",
            Self::HidesWhatItLost | Self::MissesWhatItForgot => "P8",
            Self::VotesTooEarly | Self::KeepsTheLast => "P9",
            Self::KeepsAfterAbort => "P10",
            Self::ForgetsItsVote => "P11",
            Self::AppliesNothing | Self::AppliesTooEarly => "P12",
            Self::GivesUp | Self::LetsGoInTime => "P13",
            Self::ReportsWithoutDoing => "P14",
            Self::AcknowledgesTooEarly => "P15",
            Self::StumblesOverCopies => "P16",
            Self::AppliesAgain => "P17",
            Self::ObeysTooLate => "P18",
            Self::ForgetsTooEarly => "P19",
            Self::AnswersWhatItForgot => "P20",
            Self::UndoesOnAbort => "P21",
            Self::LosesTheOperation => "Q1",
            Self::DropsForAnother => "Q2",
            Self::DropsForAnEarlier => "Q4",
            Self::TakesUnknownForAbort => "Q5",
            Self::TakesPendingForAbort => "Q6",
            Self::AbortsLate => "Q7",
            Self::CommitsInTwoWrites => "2.atomic",
            Self::RepeatsItsIncarnation => "2.identity",
            Self::RestoresNoHolds => "2.holds",
            Self::DropsBelowTheFloor => "6.floor",
            Self::MixesFloors => "6.lineage",
            Self::RepeatsItsConnection => "8.hello",
            Self::ReadsBackwards => "8.order",
            Self::SaysTheLastPosition => "8.positions",
            Self::HidesItsPromises => "8.promised",
            Self::ReleasesWithTheSession => "8.joining",
            Self::RepeatsTheOldSession => "8.replaced",
        }
    }
}

/// What it is started with.
#[derive(clap::Parser)]
pub struct Args {
    /// Where its two files are.
    #[arg(long)]
    data: PathBuf,
    /// The coordinator to join, as http://HOST:PORT; without one it prints what was committed, and ends.
    #[arg(long)]
    coordinator: Option<String>,
    /// An attempt that the running participant is to decide by hand; this process ends when that is done.
    #[arg(long, requires = "decision")]
    resolve: Option<String>,
    /// How: commit or abort.
    #[arg(long)]
    decision: Option<String>,
    /// What it does wrongly; nothing without it.
    #[arg(long)]
    fault: Option<Fault>,
}

impl Args {
    /// Whether it is to join, and not to print.
    pub fn joins(&self) -> bool {
        self.coordinator.is_some()
    }
}

/// Runs until it is killed, or prints how much was added.
#[allow(clippy::print_stdout, reason = "what it prints is its answer")]
pub async fn run(args: Args) -> Result<()> {
    if let (Some(xid), Some(decision)) = (&args.resolve, &args.decision) {
        store::ask_by_hand(&args.data, xid, decision)?;
        return wait_until("the participant to obey", BY_HAND_TIMEOUT, async || {
            ensure!(store::is_done_by_hand(&args.data), "it has not");
            Ok(())
        })
        .await;
    }
    let Some(coordinator) = &args.coordinator else {
        println!("added {}", store::seen(&args.data)?);
        return Ok(());
    };
    let mut store = Store::open(&args.data, args.fault)?;
    let mut last = None;
    let mut connection = 1;
    loop {
        // A coordinator that goes away, or sends it away, is joined again.
        let Err(ended) = session(&mut store, coordinator, connection, &mut last).await;
        if let Ended::Fault(error) = ended {
            return Err(error);
        }
        store.session_ended();
        connection += 1;
        sleep(DIAL).await;
    }
}

enum Ended {
    /// To be joined again.
    Session,
    Fault(anyhow::Error),
}

impl From<anyhow::Error> for Ended {
    fn from(error: anyhow::Error) -> Self {
        Self::Fault(error)
    }
}

fn hello(store: &Store, connection: u64) -> JoinRequest {
    let (lineage, counter, bits) = store.identity();
    let is_fixed = store.has(Fault::RepeatsItsConnection);
    let is_silent = store.has(Fault::HidesItsPromises);
    let positions = store.positions().map(|(lineage, position)| SeenPosition {
        lineage: Some(ids::lineage(lineage)),
        position,
        promised: (!is_silent).then(|| ids::floor(store.promised(lineage))),
    });
    let hello = Hello {
        protocol_versions: vec![PROTOCOL_VERSION],
        name: "words".to_owned(),
        lineage: Some(ids::lineage(lineage)),
        incarnation: Some(Incarnation { counter, bits }),
        connection: if is_fixed { 1 } else { connection },
        positions: positions.collect(),
    };
    JoinRequest {
        hello: Some(hello),
        ..Default::default()
    }
}

/// One session, from its Hello to its end.
async fn session(
    store: &mut Store,
    coordinator: &str,
    connection: u64,
    last: &mut Option<JoinResponse>,
) -> Result<Infallible, Ended> {
    let mut client = ParticipantServiceClient::connect(coordinator.to_owned())
        .await
        .map_err(|_| Ended::Session)?;
    let (out, requests) = mpsc::channel(QUEUED_FRAMES);
    out.send(hello(store, connection))
        .await
        .map_err(|_| Ended::Session)?;
    let joined = client.join(ReceiverStream::new(requests)).await;
    let mut frames = joined.map_err(|_| Ended::Session)?.into_inner();
    let first = next(&mut frames).await?;
    let welcome = first.welcome.context("the first frame has no Welcome")?;
    let welcome = frame::from_welcome(&welcome).context("its Welcome")?;
    store.welcomed(welcome.lineage, welcome.incarnation);

    // Section 8: first what is in doubt, then whatever comes.
    say(&out, store.speak()?).await?;
    let answers = store.take(first)?;
    say(&out, answers).await?;
    if let Some(old) = last.take().filter(|_| store.has(Fault::RepeatsTheOldSession)) {
        let answers = store.take(old)?;
        say(&out, answers).await?;
    }
    let mut clock = clock(store);
    loop {
        tokio::select! {
            frame = next(&mut frames) => {
                let frame = frame?;
                *last = Some(frame.clone());
                let answers = store.take(frame)?;
                say(&out, answers).await?;
            }
            _ = clock.tick() => say(&out, store.speak()?).await?,
        }
    }
}

fn clock(store: &Store) -> Interval {
    let is_slow = store.has(Fault::GivesUp);
    let mut clock = interval(if is_slow { ASK_SLOWLY } else { ASK });
    clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // The first tick comes at once, and the first questions were asked.
    clock.reset();
    clock
}

async fn next(frames: &mut Streaming<JoinResponse>) -> Result<JoinResponse, Ended> {
    match frames.message().await {
        Ok(Some(frame)) => Ok(frame),
        Ok(None) | Err(_) => Err(Ended::Session),
    }
}

async fn say(out: &mpsc::Sender<JoinRequest>, messages: Vec<ParticipantMessage>) -> Result<(), Ended> {
    if messages.is_empty() {
        return Ok(());
    }
    let frame = JoinRequest {
        messages,
        ..Default::default()
    };
    out.send(frame).await.map_err(|_| Ended::Session)
}
