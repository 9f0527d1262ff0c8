//! Asks participants and action services which ids they remember (G14).
//!
//! A question travels in a frame of the session, and its answer comes back as a call of its own. Nothing is stored or cached,
//! so an operator's command always rests on what the participants say at that moment.

use std::time::Duration;

use covenant_proto::v1::{AnswerHistoryRequest, HistoryQuestion, HistoryRecord, HistoryState};
use covenant_rules::{MAX_ID_BYTES, TransactionId};
use covenant_saga::{Key, MAX_RESULT_BYTES, MAX_TEXT_BYTES, Memory};
use tokio::sync::oneshot;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::driver::{Driver, Handle};
use crate::refusal;

/// The most records in one answer. With their results they fit into one frame.
pub(crate) const MAX_RECORDS: usize = 500;
/// The most answers that are read for one saga from one participant. Other sagas' ids can begin with the same prefix.
const MAX_PAGES_PER_SAGA: usize = 100;
/// How the id of a correction by `covenant reconcile` begins.
const CORRECTION: &str = "correction:";
/// What a correction's id has besides its prefix, the ledger's name and the saga's id, as in ":/32/undo/999:16".
const CORRECTION_SUFFIX_BYTES: usize = 16;
/// The length of the hash in a correction's id.
const HASH_DIGITS: usize = 32;
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Somebody who can be asked. A participant and a service may have the same name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Source {
    pub(crate) name: String,
    pub(crate) is_service: bool,
}

impl Driver {
    /// Every participant and service that this log knows, in order.
    pub(crate) fn sources(&self) -> Vec<Source> {
        let joined = self.sessions.open.values().map(|session| &session.name);
        let participants = joined
            .chain(self.machine.away())
            .map(|name| (name.as_str(), false));
        let services = self.sagas.barriers.keys().map(|name| (name.as_str(), true));
        let source = |(name, is_service): (&str, bool)| Source {
            name: name.into(),
            is_service,
        };
        let mut all: Vec<_> = participants.chain(services).map(source).collect();
        all.sort();
        all.dedup();
        all
    }

    /// Sends a question. Returns `None` if the source is not connected.
    fn send_question(
        &mut self,
        source: Source,
        mut question: HistoryQuestion,
    ) -> Result<Option<oneshot::Receiver<AnswerHistoryRequest>>, Status> {
        let answer;
        (question.number, answer) = self.sagas.questions.add(&source.name)?;
        let is_sent = if source.is_service {
            self.services.ask(&source.name, question)
        } else {
            let mut sessions = self.sessions.open.values();
            let session =
                sessions.find(|one| one.name.as_str() == source.name && !one.send_queue.has_ended());
            session.map(|session| session.send_queue.ask(question)).is_some()
        };
        Ok(is_sent.then_some(answer))
    }
}

/// How long a call may wait for a participant: half of the caller's own timeout, so that the caller learns who was silent.
pub(crate) fn timeout_for(metadata: &MetadataMap) -> Duration {
    let of_caller = || {
        let text = metadata.get("grpc-timeout")?.to_str().ok()?;
        let (count, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
        let nanos = match unit {
            "n" => 1,
            "u" => 1_000,
            "m" => 1_000_000,
            "S" => 1_000_000_000,
            _ => return None,
        };
        Some(Duration::from_nanos(
            count.parse::<u64>().ok()?.saturating_mul(nanos),
        ))
    };
    of_caller().map_or(ANSWER_TIMEOUT, |timeout| ANSWER_TIMEOUT.min(timeout / 2))
}

/// Asks sources through the loop, and waits so long for each answer.
#[derive(Clone, Copy)]
pub(crate) struct Asker<'a> {
    pub(crate) handle: &'a Handle,
    pub(crate) timeout: Duration,
}

/// The inner error names the source, and says why it gave no answer.
type Answered<T> = Result<Result<T, String>, Status>;

/// Asks for one page of ids.
pub(crate) async fn ask(
    Asker { handle, timeout }: Asker<'_>,
    source: &Source,
    prefix: &str,
    after: &str,
) -> Answered<Vec<HistoryRecord>> {
    let question = HistoryQuestion {
        number: 0,
        prefix: prefix.into(),
        after: after.into(),
        limit: MAX_RECORDS as u32,
    };
    let to = source.clone();
    let answer = match handle
        .call(move |driver| driver.send_question(to, question))
        .await?
    {
        None => Err("it is not connected".to_owned()),
        Some(answer) => match tokio::time::timeout(timeout, answer).await {
            Ok(answer) => checked(answer.map_err(|_| refusal::unanswered())?, prefix, after),
            Err(_) => Err(format!(
                "it did not answer within {timeout:.1?}, so it is busy or its version is too old to support this \
                 query"
            )),
        },
    };
    Ok(answer.map_err(|why| format!("{}: {why}", source.name)))
}

/// A wrong answer counts as none: out of order, it could make the next page skip a step that ran.
fn checked(answer: AnswerHistoryRequest, prefix: &str, after: &str) -> Result<Vec<HistoryRecord>, String> {
    let (mut records, error) = (answer.records, answer.error);
    if !error.is_empty() {
        return Err(error[..error.floor_char_boundary(MAX_TEXT_BYTES)].replace(char::is_control, " "));
    }
    let fits = |one: &HistoryRecord| {
        TransactionId::new(&one.id).is_ok()
            && one.id.starts_with(prefix)
            && *one.id > *after
            && one.state() != HistoryState::Unspecified
            && one.result.len() <= MAX_RESULT_BYTES
    };
    if records.len() > MAX_RECORDS || !records.iter().all(fits) || !records.is_sorted_by(|a, b| a.id < b.id) {
        return Err("its answer breaks the rules of history.proto".into());
    }
    for record in &mut records {
        record.participant.clone_from(&answer.participant);
    }
    Ok(records)
}

/// Asks all these sources at once what they remember of one saga.
pub(crate) async fn recall(via: Asker<'_>, saga_id: &str, sources: &[Source]) -> Result<Memory, Status> {
    let answers = sources.iter().map(|source| steps_at(via, source, saga_id));
    let mut memory = Memory::default();
    for answer in futures_util::future::try_join_all(answers).await? {
        match answer {
            Ok(records) => memory.records.extend(records),
            Err(why) => memory.unanswered.push(why),
        }
    }
    memory.records.sort_by_cached_key(|record| Key::parse(&record.id));
    Ok(memory)
}

/// A ledger that was restored from a backup has a later step only as its correction, `correction:LEDGER:STEP` with
/// perhaps `:TRY`. This gives such a record the id of the step, so that the step does not run again.
pub(crate) fn as_step(mut record: HistoryRecord) -> HistoryRecord {
    let prefixes = [record.participant.as_str(), "all"].map(|ledger| format!("{CORRECTION}{ledger}:"));
    let mut id = record.id.as_str();
    while let Some(inner) = prefixes.iter().find_map(|prefix| id.strip_prefix(prefix)) {
        let tried = inner
            .rsplit_once(':')
            .filter(|(_, last)| last.parse::<u32>().is_ok());
        id = tried.map_or(inner, |(step, _)| step);
    }
    record.id = id.to_owned();
    record
}

async fn steps_at(via: Asker<'_>, source: &Source, saga_id: &str) -> Answered<Vec<HistoryRecord>> {
    if !source.is_service
        && CORRECTION.len() + source.name.len() + saga_id.len() + CORRECTION_SUFFIX_BYTES > MAX_ID_BYTES
    {
        let why = "the saga's id is so long that a correction of its steps would have a hashed id, which cannot be looked up";
        return Ok(Err(format!("{}: {why}", source.name)));
    }
    if !source.is_service
        && let Err(why) = has_no_hashed_correction(via, source).await?
    {
        return Ok(Err(why));
    }
    let (mut prefix, mut steps) = (format!("{saga_id}/"), Vec::new());
    // A ledger that is restored again gets corrections of its corrections, as long as their ids fit.
    loop {
        match steps_with_prefix(via, source, saga_id, &prefix).await? {
            Ok(found) => steps.extend(found),
            unanswered => return Ok(unanswered),
        }
        prefix = format!("{CORRECTION}{}:{prefix}", source.name);
        if source.is_service || prefix.len() > MAX_ID_BYTES {
            break;
        }
    }
    Ok(Ok(steps))
}

/// A correction whose id would be too long is named by a hash. It may stand for any step, which would then run twice.
async fn has_no_hashed_correction(via: Asker<'_>, source: &Source) -> Answered<()> {
    let (name, mut prefix, mut after) = (&source.name, CORRECTION.to_owned(), String::new());
    for _ in 0..MAX_PAGES_PER_SAGA {
        let page = match ask(via, source, &prefix, &after).await? {
            Ok(page) => page,
            Err(why) => return Ok(Err(why)),
        };
        // A ledger's name or a hash follows the prefix.
        let word = |one: &HistoryRecord| {
            let rest = &one.id[prefix.len()..];
            rest.split(':').next().unwrap_or_default().to_owned()
        };
        let is_hash = |word: &str| word.len() == HASH_DIGITS && word.bytes().all(|c| c.is_ascii_hexdigit());
        if let Some(hashed) = page.iter().find(|one| is_hash(&word(one)) && word(one) != *name) {
            return Ok(Err(format!(
                "{name}: the id of its correction {} does not say which step that stands for",
                hashed.id
            )));
        }
        if let Some(last) = page.get(MAX_RECORDS - 1) {
            // This sorts after all the corrections that name the same ledger.
            after = format!("{prefix}{};", word(last));
            continue;
        }
        // The hashed correction itself may be lost, and only a correction of it be there.
        prefix += &format!("{name}:{CORRECTION}");
        if page.is_empty() && after.is_empty() || prefix.len() > MAX_ID_BYTES {
            return Ok(Ok(()));
        }
        after.clear();
    }
    Ok(Err(format!(
        "{name}: it has too many ids that begin with {prefix}"
    )))
}

async fn steps_with_prefix(
    via: Asker<'_>,
    source: &Source,
    saga_id: &str,
    prefix: &str,
) -> Answered<Vec<HistoryRecord>> {
    let (mut after, mut steps) = (String::new(), Vec::new());
    for _ in 0..MAX_PAGES_PER_SAGA {
        let page = match ask(via, source, prefix, &after).await? {
            Ok(page) => page,
            unanswered => return Ok(unanswered),
        };
        let next = page.get(MAX_RECORDS - 1).map(|last| last.id.clone());
        let is_own = |one: &HistoryRecord| Key::parse(&one.id).is_some_and(|key| *key.saga == *saga_id);
        steps.extend(page.into_iter().map(as_step).filter(is_own));
        match next {
            Some(next) if steps.len() < MAX_RECORDS => after = next,
            Some(_) => break,
            None => return Ok(Ok(steps)),
        }
    }
    Ok(Err(format!(
        "{}: it has too many ids that begin with {prefix}",
        source.name
    )))
}
