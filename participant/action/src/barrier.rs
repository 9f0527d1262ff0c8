//! Runs each action at most once per key, and stores its answer, on either database. action.proto has the rules.

use std::panic::AssertUnwindSafe;

use covenant_proto::v1::{ActionAnswer, ActionOutcome as Outcome};
use futures_util::FutureExt;
use sha2::{Digest, Sha256};

use self::Value::{Blob, Number, Text};
use crate::{Action, Answer, Error, Failure, MAX_RESULT_BYTES};

const MAX_REASON_BYTES: usize = 256;

pub(crate) enum Value<'a> {
    Text(&'a str),
    Blob(&'a [u8]),
    Number(i64),
}

pub(crate) trait Database {
    /// Begins a transaction that writes.
    const BEGIN: &'static str;

    async fn batch(&self, sql: &str) -> Result<(), Error>;

    /// Runs a statement of barrier.sql.
    async fn run(&self, name: &str, values: &[Value<'_>]) -> Result<Vec<Row>, Error>;
}

/// What is stored for one key. barrier.sql describes the columns.
pub(crate) struct Row {
    pub(crate) key: String,
    pub(crate) answer: ActionAnswer,
    digest: Option<Vec<u8>>,
    undoes: String,
    accepted: bool,
    undone: bool,
}

type Columns = (String, i64, Vec<u8>, Option<Vec<u8>>, String, i64, i64);

impl Row {
    pub(crate) fn new((key, outcome, detail, digest, undoes, accepted, undone): Columns) -> Self {
        let answer = match Outcome::try_from(outcome as i32).unwrap_or(Outcome::Unknown) {
            Outcome::Done => done(detail),
            other => answer(other, &String::from_utf8_lossy(&detail)),
        };
        Self {
            key,
            answer,
            digest,
            undoes,
            accepted: accepted != 0,
            undone: undone != 0,
        }
    }

    /// The answer to a repeated delivery of this key.
    fn current(self) -> ActionAnswer {
        if self.undone {
            return answer(Outcome::Cancelled, "it was undone");
        }
        self.answer
    }
}

/// Whether a completion has been reported to the coordinator: the column `unreported`.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Report {
    Taken = 0,
    Waiting = 1,
    Rejected = 2,
}

/// The named statement of barrier.sql, which the Python package uses too.
pub(crate) fn statement(name: &str) -> &'static str {
    let mut parts = include_str!("../sql/barrier.sql").split("-- name: ");
    let found = parts.find_map(|part| part.strip_prefix(name)?.strip_prefix(char::is_whitespace));
    found.expect("barrier.sql has it").trim()
}

pub(crate) fn answer(outcome: Outcome, reason: &str) -> ActionAnswer {
    ActionAnswer {
        outcome: outcome.into(),
        reason: reason[..reason.floor_char_boundary(MAX_REASON_BYTES)].into(),
        ..ActionAnswer::default()
    }
}

fn done(result: Vec<u8>) -> ActionAnswer {
    ActionAnswer {
        result: result.into(),
        ..answer(Outcome::Done, "")
    }
}

fn encode(given: Answer) -> Result<ActionAnswer, String> {
    match given {
        Answer::Done(result) if result.len() > MAX_RESULT_BYTES => Err(format!(
            "the result has {} bytes; give at most {MAX_RESULT_BYTES}, such as the id of a row",
            result.len()
        )),
        Answer::Done(result) => Ok(done(result)),
        Answer::Refused(reason) => Ok(answer(Outcome::Refused, &reason)),
        Answer::Accepted => Ok(answer(Outcome::Accepted, "")),
    }
}

/// Whether the answer is a failure, which applies to one delivery only and is not stored.
pub(crate) fn is_failure(given: &ActionAnswer) -> bool {
    matches!(
        given.outcome(),
        Outcome::NotDone | Outcome::Unknown | Outcome::Impossible
    )
}

/// Answers one delivery in one transaction. At most one of `act` and `withdraw` is awaited.
pub(crate) async fn deliver<D: Database>(
    db: &D,
    action: &Action,
    act: impl Future<Output = Result<Answer, Failure>>,
    withdraw: impl Future<Output = Result<bool, Failure>>,
) -> ActionAnswer {
    let decided = match db.batch(D::BEGIN).await {
        Ok(()) => decide(db, action, act, withdraw).await,
        Err(error) => Err(error),
    };
    let failed = match decided {
        Ok(given) if is_failure(&given) => given,
        Ok(given) => match db.batch("COMMIT").await {
            Ok(()) => return given,
            Err(error) => answer(Outcome::Unknown, &format!("the commit failed: {error}")),
        },
        Err(error) => answer(Outcome::NotDone, &error.to_string()),
    };
    // This fails if the transaction or the connection has ended already.
    let _ = db.batch("ROLLBACK").await;
    failed
}

async fn decide(
    db: &impl Database,
    action: &Action,
    act: impl Future<Output = Result<Answer, Failure>>,
    withdraw: impl Future<Output = Result<bool, Failure>>,
) -> Result<ActionAnswer, Error> {
    let digest = Sha256::digest(&action.operation).to_vec();
    let row = lock(db, &action.key, &action.saga_id).await?;
    let has_operation = !(action.cancel && action.operation.is_empty());
    if has_operation && row.digest.as_ref().is_some_and(|first| *first != digest) {
        return Ok(answer(
            Outcome::Impossible,
            "this key was used with another operation; use a new id",
        ));
    }
    let stored = row.current();
    let given = match (stored.outcome(), action.cancel) {
        (Outcome::Unspecified, false) => first_run(db, action, &digest, act).await?,
        (Outcome::Unspecified, true) => answer(Outcome::Cancelled, "it was cancelled before it ran"),
        (Outcome::Accepted, true) => {
            let withdrawn = answer(Outcome::Cancelled, "it was withdrawn");
            let call = async { Ok(if withdraw.await? { withdrawn } else { stored }) };
            call_handler(db, &[Outcome::Cancelled], call).await
        }
        _ => return Ok(stored),
    };
    if !is_failure(&given) {
        store(db, "answer", &action.key, &given).await?;
    }
    Ok(given)
}

async fn first_run(
    db: &impl Database,
    action: &Action,
    digest: &[u8],
    act: impl Future<Output = Result<Answer, Failure>>,
) -> Result<ActionAnswer, Error> {
    let undoes = &action.undoes;
    if !undoes.is_empty() {
        match lock(db, undoes, &action.saga_id).await?.current().outcome() {
            Outcome::Done => {}
            Outcome::Unspecified | Outcome::Refused | Outcome::Cancelled => {
                mark_undone(db, undoes).await?;
                return Ok(answer(Outcome::Cancelled, "there is nothing to undo"));
            }
            _ => return Ok(answer(Outcome::NotDone, &format!("{undoes} has not ended yet"))),
        }
    }
    db.run("start", &[Text(&action.key), Blob(digest), Text(undoes)])
        .await?;
    let call = async { encode(act.await?).map_err(Failure::Impossible) };
    let given = call_handler(db, &[Outcome::Done, Outcome::Accepted], call).await;
    if given.outcome() == Outcome::Done {
        mark_undone(db, undoes).await?;
    }
    Ok(given)
}

/// Runs the service's code, and keeps its writes only if the outcome is in `keep`.
async fn call_handler(
    db: &impl Database,
    keep: &[Outcome],
    call: impl Future<Output = Result<ActionAnswer, Failure>>,
) -> ActionAnswer {
    if let Err(error) = db.batch("SAVEPOINT covenant_act").await {
        return answer(Outcome::NotDone, &error.to_string());
    }
    let mut given = match AssertUnwindSafe(call).catch_unwind().await {
        Ok(Ok(given)) => given,
        Ok(Err(Failure::TryAgain(why))) => answer(Outcome::NotDone, &why),
        Ok(Err(Failure::Impossible(why))) => answer(Outcome::Impossible, &why),
        Err(_) => answer(Outcome::NotDone, "the handler panicked; see the service's log"),
    };
    if keep.contains(&given.outcome()) {
        match db.batch("RELEASE covenant_act").await {
            Ok(()) => return given,
            Err(error) => given = answer(Outcome::NotDone, &error.to_string()),
        }
    }
    if db.batch("ROLLBACK TO covenant_act").await.is_err() {
        // The handler may have committed.
        return answer(
            Outcome::Unknown,
            &format!("the transaction ended inside the handler: {}", given.reason),
        );
    }
    given
}

/// Ends an accepted action in the caller's transaction, and returns whether that changed anything.
pub(crate) async fn complete(tx: &impl Database, key: &str, given: Answer) -> Result<bool, Error> {
    if given == Answer::Accepted {
        return Err(Error::Invalid(
            "Accepted does not complete an action; give Done or Refused".into(),
        ));
    }
    let given = encode(given).map_err(Error::Invalid)?;
    let row = lock(tx, key, "").await?;
    match (row.answer.outcome(), given.outcome()) {
        _ if !row.accepted => return Err(Error::NotAccepted(key.into())),
        // A success after a withdrawal must be recorded, so that the saga undoes it.
        (Outcome::Accepted, _) | (Outcome::Cancelled, Outcome::Done) => {}
        (Outcome::Cancelled | Outcome::Refused, Outcome::Refused) => return Ok(false),
        _ if row.answer == given => return Ok(false),
        _ => return Err(Error::Completed(key.into())),
    }
    store(tx, "complete", key, &given).await?;
    if given.outcome() == Outcome::Done {
        mark_undone(tx, &row.undoes).await?;
    }
    Ok(true)
}

/// Records the reports that were sent, and returns the next completions to report, which are durable.
pub(crate) async fn next_reports<D: Database>(db: &D, sent: &[(String, Report)]) -> Result<Vec<Row>, Error> {
    if sent.is_empty() && db.run("unreported", &[]).await?.is_empty() {
        return Ok(Vec::new());
    }
    let exchange = async {
        db.batch(D::BEGIN).await?;
        db.run("flush", &[]).await?;
        for (key, report) in sent {
            db.run("reported", &[Text(key), Number(*report as i64), now()])
                .await?;
        }
        let next = db.run("unreported", &[]).await?;
        db.batch("COMMIT").await.map(|()| next)
    };
    let next = exchange.await;
    if next.is_err() {
        let _ = db.batch("ROLLBACK").await;
    }
    next
}

async fn lock(db: &impl Database, key: &str, saga_id: &str) -> Result<Row, Error> {
    let mut rows = db.run("lock", &[Text(key), Text(saga_id), now()]).await?;
    Ok(rows.pop().expect("an upsert returns its row"))
}

async fn store(db: &impl Database, name: &str, key: &str, given: &ActionAnswer) -> Result<(), Error> {
    let detail = match given.outcome() {
        Outcome::Done => &given.result[..],
        _ => given.reason.as_bytes(),
    };
    db.run(name, &[Text(key), Number(given.outcome.into()), Blob(detail)])
        .await
        .map(drop)
}

async fn mark_undone(db: &impl Database, key: &str) -> Result<(), Error> {
    if !key.is_empty() {
        db.run("mark_undone", &[Text(key)]).await?;
    }
    Ok(())
}

fn now() -> Value<'static> {
    Number(std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64)
}
