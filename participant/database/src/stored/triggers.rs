//! Finds the commits that a new trigger may have missed in MariaDB (A28).
//!
//! A prepared branch holds no metadata lock there, so CREATE TRIGGER does not wait for it. A tool that copies a table and
//! follows it with triggers then loses the branch's rows, unless a *quiet point* waits for the branch before the copy.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use covenant_agent::BranchId;
use covenant_agent::xa::XaId;
use covenant_rules::{Decision, Millis, UnixMillis};
use tokio::time::Instant;

use crate::Error;
use crate::servers::connection::Connection;

/// A quiet point counts only if it begins this soon after the newest trigger. The copy may have begun before a later one.
const QUIET_WITHIN_MS: Millis = 10_000;

/// How long a quiet point may take to store that it has begun.
const QUIET_WRITE_MS: Millis = 1_000;

/// The server rounds a trigger's time, and a transaction's begin is known only by another clock.
const CLOCKS_MS: Millis = 50;

/// A tool may be waiting for an older branch, and drops its triggers as soon as that has committed.
const OLD_BRANCH_MS: Millis = 250;

/// The shortest time between two looks before or during a commit.
pub(crate) const LOOK_PERIOD: Duration = Duration::from_millis(100);

/// The most times of triggers that are read and remembered.
const MAX_TRIGGERS: usize = 100;

/// The key of the row in which the last quiet point after a trigger has its begin and the end of its patience.
const QUIET_ROW: [&str; 2] = ["q00000000000", "00000000000000000000000000000000"];

/// The query for the times of the newest triggers. It needs none of the agent's tables, which may be locked (A19).
fn newest_triggers() -> String {
    format!(
        "SELECT DISTINCT 'trigger', FLOOR(UNIX_TIMESTAMP(created) * 1000), 0 FROM information_schema.triggers \
         WHERE event_object_schema = DATABASE() AND created IS NOT NULL ORDER BY 2 DESC LIMIT {MAX_TRIGGERS}"
    )
}

/// What one query shows. The times are by the server's clock.
pub(crate) struct Look {
    asked: Instant,
    answered: Instant,
    now: UnixMillis,
    triggers: Vec<UnixMillis>,
    /// When the last quiet point began, and until when it waited at most. One that has succeeded has no end.
    quiet: (UnixMillis, UnixMillis),
}

impl Look {
    pub(crate) async fn take(connection: &mut Connection) -> Result<Self, Error> {
        let ([tag, log], asked) = (QUIET_ROW, Instant::now());
        let read = format!(
            "SELECT 'now', FLOOR(UNIX_TIMESTAMP(NOW(3)) * 1000), 0 \
             UNION ALL SELECT 'quiet', log_position, bits FROM covenant_mark WHERE tag = '{tag}' AND log = '{log}' \
             UNION ALL ({})",
            newest_triggers()
        );
        let rows = connection.rows(&read).await?;
        let times = |kind| {
            let rows = rows.iter().filter(move |row| row[0] == kind);
            rows.filter_map(|row| Some((row[1].parse().ok()?, row[2].parse().ok()?)))
        };
        let no_time = || Error::Statement("the server has not told its time".into());
        Ok(Self {
            asked,
            answered: Instant::now(),
            now: times("now").next().ok_or_else(no_time)?.0,
            triggers: times("trigger").map(|(time, _)| time).collect(),
            quiet: times("quiet").next().unwrap_or_default(),
        })
    }
}

/// Tells the agent that a quiet point begins, and waits for at most `patience`. It writes only just after a new trigger, and
/// then returns the statement which tells that the quiet point has outwaited every branch.
pub(crate) async fn note_quiet_point(
    connection: &mut Connection,
    patience: Duration,
) -> Result<Option<String>, Error> {
    let (Look { now, triggers, .. }, [tag, log]) = (Look::take(connection).await?, QUIET_ROW);
    if triggers.iter().all(|time| time + QUIET_WITHIN_MS < now) {
        return Ok(None);
    }
    let until = now + patience.as_millis() as u64;
    let write = format!(
        "INSERT INTO covenant_mark (tag, log, incarnation, bits, log_position) VALUES ('{tag}', '{log}', 0, {until}, {now}) \
         ON DUPLICATE KEY UPDATE bits = {until}, log_position = {now}"
    );
    connection.execute(&write).await?;
    Ok(Some(format!(
        "UPDATE covenant_mark SET bits = {} WHERE tag = '{tag}' AND log = '{log}' AND log_position = {now}",
        i64::MAX
    )))
}

/// One agent's recent commits and the triggers that it has seen. They outlive its sessions.
#[derive(Default)]
pub(crate) struct Triggers {
    state: Mutex<State>,
    watching: tokio::sync::Mutex<()>,
}

#[derive(Default)]
pub(crate) struct State {
    /// The commits that no look has cleared yet, each with its end.
    commits: Vec<(BranchId, Instant)>,
    /// When the newest triggers were created, including those that are dropped.
    seen: BTreeSet<UnixMillis>,
    last_look: Option<Instant>,
    /// The coordinator's clock, which dates the begin of a transaction, and when it was read.
    clock: Option<(UnixMillis, Instant)>,
}

impl Triggers {
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Remembers the triggers that exist now.
    pub(crate) async fn look(&self, connection: &mut Connection) -> Result<(), Error> {
        let asked = Instant::now();
        let rows = connection.rows(&newest_triggers()).await?;
        let times = rows.iter().filter_map(|row| row[1].parse().ok());
        self.lock().note_look(asked, times);
        Ok(())
    }

    /// Runs the statement that commits this branch, and remembers it for the next sweep.
    pub(crate) async fn commit<T>(
        &self,
        connection: &mut Connection,
        branch: &BranchId,
        statement: impl AsyncFnOnce(&mut Connection) -> Result<T, Error>,
    ) -> Result<T, Error> {
        if self.lock().wants_look(branch) {
            match self.look(connection).await {
                // A commit must not depend on it. The sweep says why it fails.
                Err(Error::Statement(_)) => {}
                look => look?,
            }
        }
        // A statement without an answer may have committed too.
        let result = statement(connection).await;
        self.lock().note_commit(branch.clone());
        result
    }

    /// [`Connection::finish`] for the rare paths outside a session's own commits. It asks which server this is.
    pub(crate) async fn finish(
        &self,
        connection: &mut Connection,
        decision: Decision,
        id: &XaId,
    ) -> Result<bool, Error> {
        let finish = async |connection: &mut Connection| connection.finish(decision, id).await;
        match decision == Decision::Commit && connection.is_mariadb().await? {
            true => self.commit(connection, &id.branch, finish).await,
            false => finish(connection).await,
        }
    }

    /// Lets one of the slow commits look, so that they take only one further connection together.
    pub(crate) fn turn_to_watch(&self, branch: &BranchId) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        (self.watching.try_lock().ok()).filter(|_| self.lock().wants_look(branch))
    }
}

fn between(earlier: Instant, later: Instant) -> Millis {
    (later - earlier).as_millis() as u64
}

impl State {
    pub(crate) fn note_clock(&mut self, now: UnixMillis, asked: Instant) {
        self.clock = Some((now, asked));
    }

    /// How long before this moment the branch's transaction began, at most.
    fn age(&self, branch: &BranchId, moment: Instant) -> Option<Millis> {
        let (now, asked) = self.clock?;
        Some((now + between(asked, moment)).saturating_sub(branch.created))
    }

    /// Whether the triggers must be read before the commit of this branch ends.
    fn wants_look(&self, branch: &BranchId) -> bool {
        self.age(branch, Instant::now())
            .is_none_or(|age| age > OLD_BRANCH_MS)
            && self.last_look.is_none_or(|last| last.elapsed() > LOOK_PERIOD)
    }

    fn note_look(&mut self, asked: Instant, triggers: impl Iterator<Item = UnixMillis>) {
        self.last_look = Some(asked);
        self.seen.extend(triggers);
        while self.seen.len() > MAX_TRIGGERS {
            self.seen.pop_first();
        }
    }

    fn note_commit(&mut self, branch: BranchId) {
        self.commits.push((branch, Instant::now()));
    }

    pub(crate) fn has_commits(&self) -> bool {
        !self.commits.is_empty()
    }

    /// Forgets the commits that this look clears, and returns those that no quiet point can clear any more.
    pub(crate) fn judge(&mut self, look: &Look) -> Vec<BranchId> {
        self.note_look(look.asked, look.triggers.iter().copied());
        let is_final =
            (self.seen.last()).is_some_and(|newest| newest + QUIET_WITHIN_MS + QUIET_WRITE_MS < look.now);
        let (mut missed, (quiet_from, quiet_until)) = (Vec::new(), look.quiet);
        let mut commits = std::mem::take(&mut self.commits);
        commits.retain(|(branch, ended)| {
            let Some(age) = self.age(branch, look.answered).filter(|_| *ended <= look.asked) else {
                return true;
            };
            let began = look.now.saturating_sub(age + CLOCKS_MS);
            let ended = look.now.saturating_sub(between(*ended, look.asked));
            let trigger = self
                .seen
                .range(..=ended)
                .next_back()
                .filter(|time| **time >= began);
            let is_missed = trigger.is_some_and(|time| *time > quiet_from || ended > quiet_until);
            missed.extend((is_missed && is_final).then(|| branch.clone()));
            is_missed
        });
        self.commits = commits;
        missed
    }

    /// The coordinator has listed these.
    pub(crate) fn forget(&mut self, branches: &[BranchId]) {
        self.commits.retain(|(branch, _)| !branches.contains(branch));
    }
}
