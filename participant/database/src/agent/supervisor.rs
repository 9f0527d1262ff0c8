//! Opens one session after another, and tells the program and the coordinator why there is none.
//!
//! There is at most one session at a time, and no failure or panic ends the agent.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use covenant_agent::xa::Tag;
use covenant_rules::{Backoff, Name};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;
use tracing::Instrument;

use crate::agent::activity::Activity;
use crate::agent::commands::{self, Command, MAX_WAITING_COMMANDS};
use crate::agent::context::Context;
use crate::agent::coordinator::Coordinator;
use crate::agent::joining::{self, Joined, Memory};
use crate::agent::locked_out::finish_decided;
use crate::agent::neighbours::{Neighbours, Purpose, Turn};
use crate::agent::report::Reporter;
use crate::agent::waits::Watcher;
use crate::agent::{blockers, leaving, session};
use crate::error::guarded;
use crate::servers::own::{Own, Released};
use crate::{Database, Error, Route, State};

/// The pauses between two attempts to join. They are short, because prepared branches hold their locks meanwhile.
const BACKOFF: Backoff = Backoff {
    base_ms: 25,
    cap_ms: 500,
};

/// The longest pause of an agent that stands by. Nothing commits between the other one's death and its next try.
const STANDBY_PAUSE: Duration = Duration::from_millis(150);

/// After a session that lasted this long, the pauses begin again at the shortest.
const STABLE_SESSION: Duration = Duration::from_secs(2);

/// A running agent. Dropping the handle stops it, which is safe at any moment.
pub struct Handle {
    state: watch::Receiver<State>,
    woken: Arc<Notify>,
    context: Arc<Context>,
    _tasks: JoinSet<()>,
}

impl Handle {
    /// Starts the agent of a database on the current Tokio runtime. It never gives up.
    #[must_use]
    pub fn start(name: Name, database: Database, route: Route) -> Self {
        let span = tracing::error_span!("agent", database = name.as_str());
        let (reporter, reports) = Reporter::new(name.clone());
        let context = Arc::new(Context {
            tag: Tag::of(name.as_str()),
            coordinator: Coordinator::new(name, route),
            neighbours: Neighbours::of(&database, Purpose::Agent),
            database,
            activity: Activity::idle(),
            triggers: Default::default(),
        });
        let (commands, received) = mpsc::channel(MAX_WAITING_COMMANDS);
        let (states, state) = watch::channel(State::Waiting);
        let mut tasks = JoinSet::new();
        let (released, woken) = (Released::default(), Arc::<Notify>::default());
        let reporting = commands::run(context.clone(), reports, commands, released.clone());
        tasks.spawn(reporting.instrument(span.clone()));
        let supervising = supervise(Supervisor {
            context: context.clone(),
            turn: None,
            reporter,
            commands: received,
            released,
            state: states,
            memory: Memory::default(),
            joined_at: None,
            woken: woken.clone(),
        });
        tasks.spawn(supervising.instrument(span));
        Self {
            state,
            woken,
            context,
            _tasks: tasks,
        }
    }

    /// Ends the agent's pause between two attempts to join, because its coordinator serves now.
    pub fn wake(&self) {
        self.woken.notify_one();
    }

    /// Says why the agent is still needed, or `None` if its database has nothing that it would have to finish.
    /// `is_in_cluster` says that it runs inside a coordinator which may be a standby.
    pub async fn is_needed(&self, is_in_cluster: bool) -> Option<String> {
        let state = self.state.borrow().clone();
        leaving::obstacle(&self.context, &state, is_in_cluster).await
    }

    /// Follows the agent's state.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<State> {
        self.state.clone()
    }
}

/// What outlasts the sessions.
struct Supervisor {
    context: Arc<Context>,
    /// An attempt that fails keeps its turn during its pause, so that many of them do not flood the server.
    turn: Option<Turn>,
    reporter: Reporter,
    commands: mpsc::Receiver<Command>,
    released: Released,
    state: watch::Sender<State>,
    memory: Memory,
    woken: Arc<Notify>,
    /// When the current session began.
    joined_at: Option<Instant>,
}

impl Supervisor {
    /// Joins, and runs the session until it ends.
    async fn session(&mut self) -> Result<Infallible, Error> {
        let agent = &self.context;
        self.turn = None;
        self.turn = Some(agent.neighbours.turn(Some(agent.tag)).await);
        let log = agent.coordinator.log().await?;
        agent.neighbours.hurry(&log.awaited);
        let joined = joining::join(agent, log, &mut self.memory).await?;
        self.turn = None;
        tracing::info!(server = self.memory.server, "the agent has joined");
        self.joined_at = Some(Instant::now());
        self.reporter.server.clone_from(&self.memory.server);
        self.state.send_replace(State::Joined);
        // These were given to an earlier session, and may no longer be right.
        while self.commands.try_recv().is_ok() {}
        // A busy agent has two more connections.
        if !agent.neighbours.are_many() {
            agent.activity.note();
        }
        let mut beside = self.watch_waits(&joined);
        let (memory, reporter) = (&mut self.memory.rules, &mut self.reporter);
        let session = session::run(agent, joined, memory, reporter, &mut self.commands);
        tokio::select! {
            error = session => Err(error),
            error = first_panic(&mut beside) => Err(error),
        }
    }

    /// Reports the database's lock waits until the result is dropped. A standby does not, because a name has only one
    /// stream.
    fn watch_waits(&self, joined: &Joined) -> JoinSet<()> {
        let (mut task, agent) = (JoinSet::new(), self.context.clone());
        if agent.database.reports_waits {
            let own = Own {
                tag: agent.tag,
                logs: [&joined.former[..], &[joined.admitted.tables.log]].concat(),
                released: self.released.clone(),
            };
            let watcher = Box::new(Watcher::new(agent.clone(), own));
            task.spawn(async move { agent.coordinator.report_waits(watcher).await }.in_current_span());
        }
        task
    }
}

async fn first_panic(tasks: &mut JoinSet<()>) -> Error {
    while let Some(ended) = tasks.join_next().await {
        if let Err(Ok(panic)) = ended.map_err(JoinError::try_into_panic) {
            return Error::of_panic(&*panic);
        }
    }
    std::future::pending().await
}

/// Runs one session after another for ever, with growing pauses. Between them it still finishes decided branches, if it
/// can.
async fn supervise(mut agent: Supervisor) {
    let (mut failures, mut logged, mut blocker) = (0, String::new(), None::<String>);
    loop {
        let Err(error) = guarded(agent.session()).await;
        if let Some(joined_at) = agent.joined_at.take() {
            logged.clear();
            blocker = blocker.filter(|_| joined_at.elapsed() < 2 * STABLE_SESSION);
            failures *= u32::from(joined_at.elapsed() < STABLE_SESSION);
        }
        let mut text = error.to_string();
        let (context, coordinator) = (&agent.context, &agent.context.coordinator);
        if let (Error::Statement(_), Some(who)) = (&error, blocker.take()) {
            text = format!("{who}: {text}");
        }
        let next = match error {
            Error::Coordinator(_) => State::Waiting,
            Error::Replaced => State::Standby,
            _ => State::Failing(text.clone()),
        };
        match &next {
            _ if logged == text => {}
            State::Failing(_) => tracing::error!(code = "DATABASE_UNAVAILABLE", "{text}"),
            // A coordinator is not available to its own agents while it starts or stands by.
            State::Waiting if coordinator.is_local() => tracing::debug!("{text}"),
            _ => tracing::warn!("{text}"),
        }
        (agent.reporter).without_survey(matches!(next, State::Failing(_)).then_some((&text, error.outage())));
        agent.state.send_replace(next);
        match error {
            Error::Panicked(_) => agent.reporter.note_panic(text.clone()),
            // Its failure has the same cause, which is reported already.
            Error::Statement(_) | Error::Refused(..) => drop(guarded(finish_decided(context)).await),
            _ => {}
        }
        // This comes last, because the login may have no second connection, and decided branches keep their locks.
        if let Error::Statement(_) = error {
            blocker = guarded(blockers::describe(context)).await.ok().flatten();
        }
        logged = text;
        let usual = BACKOFF.random_pause(failures, getrandom::u64().unwrap_or(0));
        let pause = match error {
            Error::Coordinator(_) => coordinator.pause(usual),
            Error::Replaced => usual.min(STANDBY_PAUSE),
            _ => usual,
        };
        let _ = tokio::time::timeout(pause, agent.woken.notified()).await;
        failures = failures.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_of_the_session_or_of_a_task_beside_it_is_shown_after_the_next_join() {
        let mut tasks = JoinSet::new();
        tasks.spawn(async {});
        tasks.spawn(async { panic!("beside {}", 1) });
        let inside = guarded::<()>(async { panic!("inside") }).await.unwrap_err();
        for (error, said) in [(inside, "inside"), (first_panic(&mut tasks).await, "beside 1")] {
            let (mut reporter, reports) = Reporter::new(Name::new("orders").unwrap());
            reporter.note_panic(error.to_string());
            reporter.show_problem(None);
            let problem = reports.borrow().clone().unwrap().database.unwrap().problem;
            assert!(
                problem.contains("started again") && problem.ends_with(said),
                "{problem}"
            );
        }
    }
}
