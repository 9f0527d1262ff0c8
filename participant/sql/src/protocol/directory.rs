//! Asks the coordinator about databases, and caches its answers. They are the library's only wall clock.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use covenant_agent::attestation::ROLE_HEADER;
use covenant_client::{Client, bounded, from_timestamp};
use covenant_proto::v1::database_service_client::DatabaseServiceClient;
use covenant_proto::v1::failure_service_client::FailureServiceClient;
use covenant_proto::v1::lock_service_client::LockServiceClient;
use covenant_proto::v1::{
    self, AbandonTransactionRequest, GetDatabaseRequest, GetDeadlockRequest, ReleaseBranchesRequest,
};
use covenant_rules::Lineage;
use tokio::time::{Instant, timeout};

use crate::Error;

/// The longest wait for a call that a transaction can do without.
pub(crate) const BRIEF_WAIT: Duration = Duration::from_secs(1);
/// How long AbandonTransaction is tried in the background. It outlasts a takeover from a frozen owner.
const ABANDON_TIME: Duration = Duration::from_secs(10);
/// The time from an answer, or a try to get one, to the next try. Transactions then soon follow a step of the coordinator's
/// clock, and few of them wait for a coordinator that is down.
const RENEW_PAUSE: Duration = Duration::from_secs(5);
/// An answer that is used so soon before its renewal is renewed in the background, so a busy application never waits.
const AHEAD: Duration = Duration::from_secs(2);
/// How long a database is not asked for attestations after it has refused one.
const REFUSAL_PAUSE: Duration = Duration::from_secs(60);
/// The longest wait for a first answer, in a transaction that may never need it.
const FIRST_WAIT: Duration = Duration::from_secs(2);

/// What the coordinator said about a database.
#[derive(Clone, Copy)]
pub(crate) struct Answer {
    pub(crate) log: Lineage,
    pub(crate) identity: u128,
    /// The agent's role, if it accepts attestations.
    role: Option<u32>,
    /// The coordinator's wall clock in milliseconds, from before `received`.
    clock: u64,
    received: Instant,
    /// From this time on, a transaction waits briefly for a newer answer before it uses this one.
    renew: Instant,
}

impl Answer {
    /// The coordinator's wall clock, in milliseconds.
    pub(crate) fn now(&self) -> u64 {
        self.clock.saturating_add(millis(self.received.elapsed()))
    }
}

/// An agent that accepts *attestations*: the library reads, while it prepares, what the agent would query before its
/// vote.
#[derive(Clone, Copy)]
pub(crate) struct Asker {
    pub(crate) role: u32,
    answer: Answer,
}

impl Asker {
    pub(crate) fn now(&self) -> u64 {
        self.answer.now()
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

/// The coordinator gave no answer in time.
pub(crate) struct Unanswered;

type Answers = Mutex<HashMap<String, Answer>>;

/// The coordinator, and its answers for the configured databases.
pub(crate) struct Directory {
    pub(crate) client: Client,
    answers: Arc<Answers>,
    /// Set after a wait for a first answer was in vain. Until then, only transactions that need an answer wait for one.
    silent_until: Mutex<Option<Instant>>,
    /// When a failure of each database was last reported.
    reported: Mutex<HashMap<String, Instant>>,
    /// When each database last refused the statement of an attestation.
    refused: Mutex<HashMap<String, Instant>>,
}

impl Directory {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            answers: Arc::default(),
            silent_until: Mutex::default(),
            reported: Mutex::default(),
            refused: Mutex::default(),
        }
    }

    /// The answer for a database. A cached answer is not used if it names another log than `log`.
    pub(crate) async fn get(
        &self,
        name: &str,
        log: Option<Lineage>,
        wait: Duration,
    ) -> Result<Answer, Error> {
        let now = Instant::now();
        let cached = self.answers().get_mut(name).map(|answer| {
            let before = *answer;
            if answer.renew <= now + AHEAD {
                answer.renew = now + RENEW_PAUSE;
            }
            before
        });
        match cached.filter(|answer| log.is_none_or(|log| log == answer.log)) {
            Some(answer) if now + AHEAD < answer.renew => Ok(answer),
            Some(old) => {
                let (client, answers, name) = (self.client.clone(), self.answers.clone(), name.to_owned());
                let new = Box::pin(async move {
                    let new = timeout(BRIEF_WAIT, ask(&client, &answers, &name, BRIEF_WAIT)).await;
                    new.ok().and_then(Result::ok)
                });
                if now < old.renew {
                    tokio::spawn(new);
                    return Ok(old);
                }
                Ok(new.await.unwrap_or(old))
            }
            None => Box::pin(ask(&self.client, &self.answers, name, wait)).await,
        }
    }

    /// The agent of this answer, if it wants attestations and the application may read them.
    pub(crate) fn asker(&self, name: &str, answer: Answer) -> Option<Asker> {
        let role = answer.role?;
        let refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        let is_paused = refused.get(name).is_some_and(|at| at.elapsed() < REFUSAL_PAUSE);
        (!is_paused).then_some(Asker { role, answer })
    }

    pub(crate) fn note_refused_attestation(&self, database: &str) {
        let mut refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        if refused.insert(database.to_owned(), Instant::now()).is_none() {
            tracing::warn!(
                database,
                "each commit takes a round trip more; GRANT SELECT ON covenant_agent.mark to the application"
            );
        }
    }

    /// The answer for any of these databases, for its log and its clock. There is at least one name.
    pub(crate) async fn any(
        &self,
        names: &[&str],
        log: Option<Lineage>,
        wait: Duration,
    ) -> Result<Answer, Error> {
        let known = names.iter().find(|name| self.answers().contains_key(**name));
        let mut result = self.get(known.unwrap_or(&names[0]), log, wait).await;
        for name in &names[1..] {
            // One database without an agent must not stop the transactions that do not use it.
            if matches!(result, Err(Error::Setup(_))) {
                result = self.get(name, log, wait).await.or(result);
            }
        }
        result
    }

    /// As [`Self::any`], but it waits only briefly, and not at all soon after such a wait was in vain.
    pub(crate) async fn any_if_near(&self, names: &[&str]) -> Option<Answer> {
        let silent_until = || self.silent_until.lock().unwrap_or_else(PoisonError::into_inner);
        if self.answers().is_empty() && silent_until().is_some_and(|until| Instant::now() < until) {
            return None;
        }
        let answer = timeout(FIRST_WAIT, self.any(names, None, FIRST_WAIT)).await;
        let answer = answer.ok().and_then(Result::ok);
        *silent_until() = answer.is_none().then(|| Instant::now() + RENEW_PAUSE);
        answer
    }

    /// A database's identity, if it is known without asking.
    pub(crate) fn identity(&self, name: &str) -> Option<u128> {
        self.answers().get(name).map(|answer| answer.identity)
    }

    /// Drops all cached answers.
    pub(crate) fn forget(&self) {
        self.answers().clear();
    }

    /// Asks the agents to roll branches back. If that fails, the sweep does it.
    pub(crate) async fn release(&self, transaction_id: &str, branches: Vec<v1::Branch>) {
        if branches.is_empty() {
            return;
        }
        let request = ReleaseBranchesRequest {
            transaction_id: transaction_id.to_owned(),
            branches,
        };
        let call = async |to, until| {
            let mut stub = DatabaseServiceClient::new(to);
            stub.release_branches(bounded(request.clone(), until)).await
        };
        if let Err(error) = Box::pin(self.client.link().ask(BRIEF_WAIT, call)).await {
            tracing::warn!(transaction_id, %error, "branches were not released, and stay prepared until their deadline");
        }
    }

    /// Says that a transaction will never commit, so that the branches of its lost receipts end. If that fails, the sweep
    /// ends them.
    pub(crate) async fn abandon(&self, transaction_id: &str) {
        let (client, transaction_id) = (self.client.clone(), transaction_id.to_owned());
        let call = move |channel, until| {
            let transaction_id = transaction_id.clone();
            let request = bounded(AbandonTransactionRequest { transaction_id }, until);
            async move {
                DatabaseServiceClient::new(channel)
                    .abandon_transaction(request)
                    .await
            }
        };
        let sending = tokio::spawn(async move { drop(client.link().ask(ABANDON_TIME, call).await) });
        let _ = timeout(BRIEF_WAIT, sending).await;
    }

    /// Tells the coordinator in the background that a database fails transactions, at most once in [`BRIEF_WAIT`].
    pub(crate) fn report(&self, database: &str, code: &str) {
        let mut reported = self.reported.lock().unwrap_or_else(PoisonError::into_inner);
        if reported.get(database).is_some_and(|at| at.elapsed() < BRIEF_WAIT) {
            return;
        }
        reported.insert(database.to_owned(), Instant::now());
        let (client, database, code) = (self.client.clone(), database.to_owned(), code.to_owned());
        let request = v1::ReportFailureRequest { database, code };
        let call = move |channel, until| {
            let mut request = bounded(request.clone(), until);
            if let Ok(program) = program_name().parse() {
                request.metadata_mut().insert("covenant-program", program);
            }
            async move { FailureServiceClient::new(channel).report_failure(request).await }
        };
        tokio::spawn(async move { drop(timeout(BRIEF_WAIT, client.link().ask(BRIEF_WAIT, call)).await) });
    }

    /// The error for a transaction that was the victim of a recent deadlock. `None` if it was not, or nobody answers.
    pub(crate) async fn deadlock(&self, transaction_id: &str) -> Option<Error> {
        self.ask_for_deadlock(transaction_id).await.ok().flatten()
    }

    /// As [`Self::deadlock`], but it tells a missing answer from a denial.
    pub(crate) async fn ask_for_deadlock(&self, transaction_id: &str) -> Result<Option<Error>, Unanswered> {
        let call = |channel, until| {
            let transaction_id = transaction_id.to_owned();
            let request = bounded(GetDeadlockRequest { transaction_id }, until);
            async move { LockServiceClient::new(channel).get_deadlock(request).await }
        };
        let answer = timeout(BRIEF_WAIT, Box::pin(self.client.link().ask(BRIEF_WAIT, call))).await;
        let answer = answer.ok().and_then(Result::ok).ok_or(Unanswered)?;
        Ok(answer.into_inner().deadlock.map(|deadlock| Error::Deadlock {
            description: deadlock.description,
            length: Some(deadlock.length),
        }))
    }

    fn answers(&self) -> MutexGuard<'_, HashMap<String, Answer>> {
        self.answers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn ask(client: &Client, answers: &Answers, name: &str, wait: Duration) -> Result<Answer, Error> {
    let call = |channel, until| {
        let database = name.to_owned();
        let request = bounded(GetDatabaseRequest { database }, until);
        async move { DatabaseServiceClient::new(channel).get_database(request).await }
    };
    let response = client.link().ask(wait, call).await;
    let response = response.map_err(|error| failure(name, &error))?;
    let role = response.metadata().get(ROLE_HEADER);
    let role = role.and_then(|text| text.to_str().ok()?.parse().ok());
    let response = response.into_inner();
    let clock = response.now.as_ref().and_then(from_timestamp);
    let (Some(log), Some(identity), Some(clock)) = (response.log, response.identity, clock) else {
        return Err(Error::Setup(format!(
            "the coordinator's description of {name} is incomplete; check its agent with `covenant status`"
        )));
    };
    let received = Instant::now();
    let answer = Answer {
        log: Lineage(join(log.high, log.low)),
        identity: join(identity.high, identity.low),
        role,
        clock,
        received,
        renew: received + RENEW_PAUSE,
    };
    let mut answers = answers.lock().unwrap_or_else(PoisonError::into_inner);
    answers.retain(|_, other| other.log == answer.log);
    answers.insert(name.to_owned(), answer);
    Ok(answer)
}

pub(crate) fn join(high: u64, low: u64) -> u128 {
    u128::from(high) << 64 | u128::from(low)
}

fn failure(name: &str, error: &covenant_client::Error) -> Error {
    use covenant_client::Error::{Refused, WrongServer};
    let message = format!("the coordinator did not describe the database {name}: {error}");
    match error {
        Refused(refusal) if !refusal.is_transient() => Error::setup(&refusal.reason, message),
        WrongServer { .. } => Error::Setup(message),
        _ => Error::aborted("COORDINATOR_UNREACHABLE", message),
    }
}

/// The name of this program's file, with only characters that a header may have.
fn program_name() -> String {
    let path = std::env::current_exe().unwrap_or_default();
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.replace(|c: char| !c.is_ascii_graphic(), "_")
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_an_answer_that_is_due_makes_its_user_wait_for_the_renewal() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new(&format!("http://{}", silent.local_addr().unwrap())).unwrap();
        let directory = Directory::new(client);
        let is_ready_with = |left: Duration| {
            let received = Instant::now();
            let answer = Answer {
                log: Lineage(1),
                identity: 2,
                role: None,
                clock: 3,
                received,
                renew: received + left,
            };
            directory.answers().insert("orders".into(), answer);
            directory.get("orders", None, BRIEF_WAIT).now_or_never().is_some()
        };
        assert!(is_ready_with(AHEAD));
        timeout(ABANDON_TIME, silent.accept()).await.unwrap().unwrap();
        assert!(!is_ready_with(Duration::ZERO));
    }
}
