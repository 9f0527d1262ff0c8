//! Sends the agent's reports to the coordinator, and passes the coordinator's commands to the session.
//!
//! This stream is separate from the session, so that operators also learn why an agent has no session.

use std::sync::Arc;
use std::time::Duration;

use covenant_agent::xa::XaId;
use covenant_proto::v1::{AgentReport, AttendRequest, BranchCommandResult, BranchResolution};
use tokio::sync::{mpsc, watch};

use crate::Error;
use crate::agent::context::Context;
use crate::agent::coordinator::Coordinator;
use crate::error::guarded;
use crate::servers::own::Released;

/// The most commands that wait for the session. A further release is left to the sweep.
pub(crate) const MAX_WAITING_COMMANDS: usize = 4_096;

/// The most frames that wait to be sent.
const MAX_UNSENT_FRAMES: usize = 64;

/// The longest pause before a broken stream is opened again. An idle agent may have no new report for a minute.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(crate) enum Command {
    /// The application has dropped the answer of the service that prepared this branch. No commit will name it, so it
    /// is rolled back (A11).
    Release(XaId),
    /// An operator's decision, which the coordinator has checked and audited.
    Resolve(XaId, BranchResolution, Reply),
}

/// Where the result of an admin command goes. Without a result, the operator is told that the outcome is unknown.
pub(crate) struct Reply {
    number: u64,
    frames: mpsc::Sender<AttendRequest>,
}

impl Reply {
    pub(crate) fn send(self, result: Result<(), String>) {
        let result = BranchCommandResult {
            number: self.number,
            error: result.err().unwrap_or_default(),
        };
        let _ = self.frames.try_send(AttendRequest {
            report: None,
            results: vec![result],
        });
    }
}

/// Keeps the stream open while there is a report.
pub(crate) async fn run(
    agent: Arc<Context>,
    mut reports: watch::Receiver<Option<AgentReport>>,
    commands: mpsc::Sender<Command>,
    released: Released,
) {
    let mut pause = Duration::MAX;
    while !matches!(tokio::time::timeout(pause, reports.changed()).await, Ok(Err(_))) {
        pause = RETRY_PAUSE;
        let exchanging = exchange(&agent.coordinator, &mut reports, &commands, &released);
        match guarded(exchanging).await {
            Err(error @ Error::Panicked(_)) => tracing::error!(code = "DATABASE_UNAVAILABLE", "{error}"),
            Err(error) => tracing::debug!("reports are interrupted: {error}"),
            Ok(()) => pause = Duration::MAX,
        }
    }
}

/// Runs one stream. It returns without an error when there is no report any more.
async fn exchange(
    coordinator: &Coordinator,
    reports: &mut watch::Receiver<Option<AgentReport>>,
    commands: &mpsc::Sender<Command>,
    released: &Released,
) -> Result<(), Error> {
    let (frames, outbound) = mpsc::channel(MAX_UNSENT_FRAMES);
    // Returns whether there is a report. An agent that stands by has none, and leaves the stream to the other one.
    let send = |reports: &mut watch::Receiver<Option<AgentReport>>| {
        let report = reports.borrow_and_update().clone();
        let has_report = report.is_some();
        if has_report && frames.capacity() > MAX_UNSENT_FRAMES / 2 {
            let results = Vec::new();
            let _ = frames.try_send(AttendRequest { report, results });
        }
        has_report
    };
    if !send(reports) {
        return Ok(());
    }
    let mut inbound = coordinator.attend(outbound).await?;
    loop {
        let frame = tokio::select! {
            changed = reports.changed() => match changed.is_ok() && send(reports) {
                true => continue,
                false => return Ok(()),
            },
            frame = coordinator.next(&mut inbound) => frame?,
        };
        for id in frame.released.iter().filter_map(|text| XaId::parse(text)) {
            released.note(id.clone());
            let _ = commands.try_send(Command::Release(id));
        }
        for command in frame.commands {
            let reply = Reply {
                number: command.number,
                frames: frames.clone(),
            };
            match (XaId::parse(&command.xa_id), commands.try_reserve()) {
                (Some(id), Ok(place)) => place.send(Command::Resolve(id, command.resolution(), reply)),
                (None, _) => reply.send(Err("this is not the XA id of a branch".into())),
                (_, Err(_)) => reply.send(Err("the agent is busy, and did nothing; try again".into())),
            }
        }
    }
}
