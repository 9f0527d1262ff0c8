//! Runs the agent's state machine for one session.
//!
//! Its inputs, all in one `select`, are the coordinator's frames, the results of its own requests, the commands of
//! operators and applications, and the timers for sweeps and retries. The loop never awaits anything else.

mod attestations;
mod commits;
mod health;
mod lookout;
mod lookups;
mod pace;
mod pool;
mod progress;
mod requests;
mod stamps;
mod sweeps;
mod triggers;
mod work;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::time::Duration;

use covenant_agent::joining::Joining;
use covenant_agent::xa::{self, XaId};
use covenant_agent::{Agent, Answer, BranchId, Effect, Event, Task};
use covenant_codec::{frame, ids};
use covenant_proto::v1::{self, BranchResolution, JoinRequest, JoinResponse};
use covenant_rules::{Floor, Lineage, Lsn, ToCoordinator, ToParticipant, Vote, Xid};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::Error;
use crate::agent::commands::{Command, Reply};
use crate::agent::context::Context;
use crate::agent::coordinator::Log;
use crate::agent::joining::{Joined, Stream};
use crate::agent::report::Reporter;
use crate::servers::reads::Finished;
use attestations::Attestations;
use commits::Commits;
use pace::Pace;
use requests::{Lane, Queue};
use sweeps::Sweeps;
use work::{Scan, Work};

/// How many sweeps follow a frame of the coordinator before the agent may rest. An operator's settlement waits for two
/// that began after its frame.
const SWEEPS_AFTER_NEWS: u32 = 3;

/// The pause before a job repeats what had to wait.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The shortest time between two log lines about failed requests.
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// The most messages in one frame. Even with the longest reasons they stay below the frame's limit.
const MAX_FRAME_MESSAGES: usize = 1_024;

/// The most results that one round of the loop takes.
const MAX_ROUND: usize = 256;

/// The result of something that the session started.
enum Done {
    /// The answer to one task's own statement or call.
    Answered(Task, Result<Answer, Error>),
    /// A lane's statement, the time that it took, and the answers to its tasks in their order.
    Batch(Lane, Duration, Vec<Task>, Result<Vec<Answer>, Error>),
    /// A commit or a rollback, and whether its branches are certainly no longer prepared.
    Finished(Task, Result<Finished<Answer>, Error>),
    /// It is time to read the proof rows of the commits whose applications have had their answer already.
    ProofsDue,
    /// What a sweep, the regular look for overdue branches, has read.
    Scanned(Result<Scan, Error>),
    /// When the question was sent, and its answer.
    Log(Instant, Result<Log, Error>),
    /// A call whose answer is not needed.
    Sent(Result<(), Error>),
    /// A task that runs beside the loop has found that the session must end.
    Ended(Error),
    /// The branches that an attempt's COMMIT record names.
    Fetched(Xid, Result<Option<Vec<BranchId>>, Error>),
    /// An operator's command. The inner error is a refusal.
    Resolved(XaId, BranchResolution, Reply, Result<Result<(), String>, Error>),
}

struct Session<'a> {
    machine: Agent,
    /// The connections, through which it makes all requests.
    work: &'a Work<'a>,
    /// The logs from whose backups the coordinator's was restored. Their branches are this agent's too.
    former: Vec<Lineage>,
    /// The logs of another installation, if this one was restored as its copy. That may still run, so its branches are
    /// never touched.
    originals: Vec<Lineage>,
    /// Tells operators what the database holds, and what is wrong.
    reporter: &'a mut Reporter,
    pace: Pace,
    running: FuturesUnordered<BoxFuture<'a, Done>>,
    /// A queue for each [`Lane`], a kind of request that one statement can answer for many tasks.
    lanes: [Queue; 3],
    /// The place in the order of attempts that the database must store before the waiting commits are acknowledged.
    to_promise: Floor,
    /// The commits and rollbacks that are under way.
    commits: Commits,
    /// Decides when a vote may rely on the application's word that its branch is prepared, and so needs no query.
    attestations: Attestations,
    /// The attempt for which that word was accepted. It is set only while the machine takes its PREPARE.
    attested: Option<Xid>,
    /// The branches that each undecided attempt's PREPARE has named, and whether the application may be answered before
    /// their proofs are read. The attempt's COMMIT record has the same list.
    lists: BTreeMap<Xid, (Vec<BranchId>, bool)>,
    /// The attempts whose list is being fetched from their COMMIT record.
    fetching: BTreeSet<Xid>,
    unsent: Vec<v1::ParticipantMessage>,
    /// The highest record number of its log that the coordinator has sent.
    position: Lsn,
    /// What the sweeps have read so far.
    sweeps: Sweeps,
    /// Whether a sweep is waiting for the coordinator's clock. No other begins meanwhile.
    is_asking_for_log: bool,
    /// When a failed request was last logged.
    logged: Option<Instant>,
}

/// Runs a session until it fails. `memory` gets the highest position of the coordinator's log.
pub(crate) async fn run(
    agent: &Context,
    joined: Joined,
    memory: &mut Joining,
    reporter: &mut Reporter,
    commands: &mut mpsc::Receiver<Command>,
) -> Error {
    let (database, work) = (&agent.database, Work::new(agent, joined.admitted));
    let mut session = Session {
        machine: Agent::default(),
        work: &work,
        former: joined.former.clone(),
        originals: joined.originals,
        reporter,
        pace: Pace::new(database.idle_period, joined.judge.is_some(), &agent.neighbours),
        running: FuturesUnordered::new(),
        lanes: Default::default(),
        to_promise: Floor::default(),
        // In MariaDB an OK proves nothing.
        commits: Commits::new(joined.stream.answers_early && database.mysql().is_none()),
        attestations: Attestations::new(joined.judge),
        attested: None,
        lists: BTreeMap::new(),
        fetching: BTreeSet::new(),
        unsent: Vec::new(),
        position: 0,
        sweeps: Sweeps::default(),
        is_asking_for_log: false,
        logged: None,
    };
    let (log, former) = (work.tables.log, joined.former);
    session.step(Event::Welcome { log, former });
    session.step(Event::LowWater(work.progress.stored().low_water));
    let Err(error) = session.run(joined.stream, commands).await;
    memory.note_position(log, session.position);
    error
}

impl<'a> Session<'a> {
    async fn run(
        &mut self,
        mut stream: Stream,
        commands: &mut mpsc::Receiver<Command>,
    ) -> Result<Infallible, Error> {
        self.frame(stream.first)?;
        let work = self.work;
        self.start(work.tend_pool().map(Done::Ended));
        self.start(work.test_health().map(Done::Ended));
        self.start(work.look_out().map(Done::Ended));
        self.start(work.serve_lookups().map(Done::Ended));
        self.start(work.serve_stamps(self.former.clone()).map(Done::Ended));
        let mut sweep = std::pin::pin!(tokio::time::sleep_until(self.pace.next));
        let mut stirred = Box::pin(work.stirred.notified());
        let (mut retry, mut is_retry_due) = (std::pin::pin!(tokio::time::sleep(Duration::ZERO)), false);
        let coordinator = self.work.coordinator;
        loop {
            self.start_batches();
            self.send(&stream.outbound)?;
            if !is_retry_due && self.machine.wants_retry() {
                is_retry_due = true;
                retry.as_mut().reset(Instant::now() + RETRY_PAUSE);
            }
            if sweep.deadline() != self.pace.next {
                sweep.as_mut().reset(self.pace.next);
            }
            tokio::select! {
                frame = coordinator.next(&mut stream.inbound) => self.frame(frame?)?,
                Some(done) = self.running.next() => self.round(done)?,
                Some(command) = commands.recv() => self.command(command),
                () = &mut retry, if is_retry_due => {
                    is_retry_due = false;
                    self.step(Event::Retry);
                }
                () = &mut stirred => {
                    stirred.set(work.stirred.notified());
                    self.pace.stir(1);
                }
                // The coordinator's clock decides what is overdue.
                () = &mut sweep, if !self.is_asking_for_log => {
                    self.pace.begin();
                    self.reporter.show_problem(self.work.problem().clone());
                    self.is_asking_for_log = true;
                    let (role, asked) = (self.attestations.role(), Instant::now());
                    self.start(coordinator.log_as(role).map(move |log| Done::Log(asked, log)));
                }
            }
        }
    }

    fn start(&mut self, work: impl Future<Output = Done> + Send + 'a) {
        self.running.push(work.boxed());
    }

    /// Gives the machine an event, and then the answers that are known at once, until it needs the database or the
    /// coordinator.
    fn step(&mut self, event: Event) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let effects = self.machine.step(event);
            self.work.progress.rules().note_proven(self.machine.take_proven());
            for effect in effects {
                match effect {
                    Effect::Send(message) => {
                        if let ToCoordinator::Vote(xid, Vote::No(_)) = &message {
                            self.lists.remove(xid);
                        }
                        self.attestations.note_sent(&message);
                        self.unsent.push(frame::to_coordinator(&message));
                    }
                    Effect::Request(task, request) => {
                        let answer = self.request(task.clone(), request);
                        events.extend(answer.map(|answer| Event::Answer(task, answer)));
                    }
                    Effect::Lost(branch) => {
                        let tag = self.work.tables.tag;
                        self.reporter.note_lost(XaId { branch, tag });
                    }
                }
            }
        }
    }

    fn send(&mut self, outbound: &mpsc::Sender<JoinRequest>) -> Result<(), Error> {
        while !self.unsent.is_empty() || !self.commits.visible.is_empty() {
            let visible = &mut self.commits.visible;
            let frame = JoinRequest {
                messages: self
                    .unsent
                    .drain(..self.unsent.len().min(MAX_FRAME_MESSAGES))
                    .collect(),
                released: (visible.drain(..visible.len().min(MAX_FRAME_MESSAGES)))
                    .map(ids::xid)
                    .collect(),
                ..JoinRequest::default()
            };
            let unread = |_| Error::Coordinator("it does not read the agent's messages".into());
            outbound.try_send(frame).map_err(unread)?;
        }
        Ok(())
    }

    fn frame(&mut self, frame: JoinResponse) -> Result<(), Error> {
        if !frame.messages.is_empty() {
            self.work.activity.note();
        }
        if frame.welcome.is_none() {
            self.pace.stir(SWEEPS_AFTER_NEWS);
        }
        for message in frame.messages {
            let invalid = |why| Error::Coordinator(format!("it sent an invalid frame: {why}"));
            self.message(frame::from_coordinator(message).map_err(invalid)?);
        }
        for question in frame.questions {
            let answer = self.work.coordinator.answer_history(question.number);
            self.start(answer.map(Done::Sent));
        }
        if let Some(mark) = frame.floor {
            self.step(Event::LowWater(ids::from_floor(mark)));
        }
        self.position = self.position.max(frame.position);
        Ok(())
    }

    fn message(&mut self, message: ToParticipant) {
        match message {
            ToParticipant::Prepare {
                xid,
                transaction_id,
                operation,
                ..
            } => {
                let branches = xa::read_list(transaction_id.as_str(), &operation).unwrap_or_default();
                self.lists
                    .insert(xid, (branches.clone(), xa::is_early(&operation)));
                let stored = self.work.progress.stored();
                self.attested = (self.attestations.accept(&operation, &branches, stored)).then_some(xid);
                self.step(Event::Prepare {
                    xid,
                    transaction_id,
                    branches,
                });
                self.attested = None;
            }
            ToParticipant::Commit(xid) => {
                self.attestations.note_commit(xid);
                match self.lists.remove(&xid) {
                    None if self.fetching.insert(xid) => {
                        let list = self.work.committed_branches(xid);
                        self.start(list.map(move |list| Done::Fetched(xid, list)));
                    }
                    None => {}
                    Some((branches, is_early)) => self.commit(xid, branches, is_early),
                }
            }
            ToParticipant::Abort(xid) => {
                self.lists.remove(&xid);
                self.step(Event::Abort(xid));
            }
            ToParticipant::Forget(xid) => self.step(Event::Forget(xid)),
            // These answer inquiries and reports, which an agent does not send.
            ToParticipant::Pending(_) | ToParticipant::Unknown(_) | ToParticipant::ReportRecorded(_) => {}
        }
    }

    fn command(&mut self, command: Command) {
        let work = self.work;
        self.pace.stir(1);
        match command {
            Command::Release(id) => self.step(Event::Dropped(id.branch)),
            Command::Resolve(id, resolution, reply) => self.start(async move {
                let result = work.resolve(&id, resolution).await;
                Done::Resolved(id, resolution, reply, result)
            }),
        }
    }

    /// Takes all results that are ready, so that the requests which follow them share statements and frames.
    fn round(&mut self, first: Done) -> Result<(), Error> {
        self.done(first)?;
        for _ in 1..MAX_ROUND {
            let Some(Some(done)) = self.running.next().now_or_never() else {
                break;
            };
            self.done(done)?;
        }
        Ok(())
    }

    fn done(&mut self, done: Done) -> Result<(), Error> {
        match done {
            Done::Answered(task, answer) => {
                let answer = self.tolerate(answer)?.unwrap_or(Answer::Failed);
                self.step(Event::Answer(task, answer));
            }
            Done::Batch(lane, took, tasks, answers) => {
                self.lanes[lane as usize].ended(answers.is_ok().then_some(took));
                let mut answers = self.tolerate(answers)?.unwrap_or_default().into_iter();
                for task in tasks {
                    self.step(Event::Answer(task, answers.next().unwrap_or(Answer::Failed)));
                }
            }
            Done::Finished(task, result) => {
                let result = self.tolerate(result)?;
                self.finished(task, result);
            }
            Done::ProofsDue => self.read_deferred_proofs(),
            // An agent that cannot sweep must not look healthy, so any failure ends the session.
            Done::Scanned(scan) => self.scanned(scan?),
            Done::Sent(result) => drop(self.tolerate(result)?),
            Done::Ended(error) => return Err(error),
            Done::Log(asked, log) => {
                self.is_asking_for_log = false;
                if let Some(log) = self
                    .tolerate(log)?
                    .filter(|log| log.lineage == self.work.tables.log)
                {
                    self.attestations.note_clock(log.now, asked);
                    if let Some(triggers) = self.work.triggers {
                        triggers.lock().note_clock(log.now, asked);
                    }
                    self.sweeps.note_low_water(log.low_water);
                    self.step(Event::LowWater(log.low_water));
                    self.step(Event::Sweep(log.now));
                }
            }
            Done::Fetched(xid, branches) => {
                self.fetching.remove(&xid);
                let branches = self.tolerate(branches)?.flatten();
                self.step(Event::Commit { xid, branches });
            }
            Done::Resolved(id, resolution, reply, result) => {
                let result = result?;
                tracing::warn!(xa_id = %id, ?resolution, ?result, "an operator resolved a branch");
                if resolution == BranchResolution::Forget && result.is_ok() {
                    self.reporter.forget(&id);
                }
                reply.send(result);
            }
        }
        Ok(())
    }

    /// Turns the failure of one statement or one call into `None`. Any other failure ends the session.
    fn tolerate<T>(&mut self, result: Result<T, Error>) -> Result<Option<T>, Error> {
        match result {
            Err(error @ (Error::Statement(_) | Error::Coordinator(_) | Error::Refused(..))) => {
                if self.logged.is_none_or(|logged| logged.elapsed() >= LOG_PERIOD) {
                    self.logged = Some(Instant::now());
                    tracing::warn!("a request failed, and will be repeated: {error}");
                }
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}
