//! Prints a transaction's outcome, explains it, and suggests the commands that are safe to run next.
//!
//! A command is suggested only if it can tell more than the last one did.

use covenant_agent::xa::{MAY_HAVE_COMMITTED_ALONE, first_run};
use covenant_client::{Error, Outcome, UnixMillis, Unknown, Why, from_timestamp};
use covenant_rules::AbortReason;
use tonic::Status;

use crate::args::{EndpointArgs, tx_command};
use crate::exit::Failure;
use crate::output::{Output, say};
use crate::parse::{quoted, time_text};
use crate::server_kind::{self, ServerKind};
use crate::stop::{Stop, unless_stopped};
use crate::view::transaction;

/// Advice for an outcome that the coordinator no longer retains.
const LOOK_IN_ENTRIES: &str = "Asking or sending again gives the same answer, unless --created was wrong. Safe now: look for the id \
    in the accounts' entries (covenant entries --ledger URL --account ACCOUNT). If it is there, the \
    transaction committed. Do not send the same work with a new id before you have checked. Only if the id was \
    never sent before, send it again without --created.";

/// Waits for an answer. After an interrupt the outcome is UNKNOWN, because the coordinator carries on.
pub(crate) async fn unless_interrupted(
    stop: Stop,
    answer: impl Future<Output = Result<Outcome, Error>>,
) -> Result<Outcome, Error> {
    unless_stopped(stop, answer).await.unwrap_or_else(|| {
        let last = Status::cancelled("the command was interrupted before the answer came").into();
        let why = Why::Unanswered { sends: 1, last };
        Ok(Outcome::Unknown(Box::new(Unknown { why, known: None })))
    })
}

/// Prints an outcome, with advice on stderr. `again` is the command that repeats the request.
pub(crate) async fn show(
    output: Output,
    outcome: &Outcome,
    id: &str,
    created: Option<UnixMillis>,
    endpoint: &EndpointArgs,
    again: Option<&str>,
) -> Result<(), Failure> {
    let (text, next) = match outcome {
        Outcome::Unknown(unknown) if unknown.is_wrong_server() => {
            let endpoint = endpoint.endpoint.clone();
            let kind = server_kind::at(&endpoint).await;
            // A ledger does not implement this call, so a request that was sent only once ran nothing.
            if kind == ServerKind::Ledger && matches!(unknown.why, Why::Unanswered { sends: 1, .. }) {
                return Err(Error::WrongServer { endpoint }.into());
            }
            (wrong_address(id, created, &endpoint, kind), Vec::new())
        }
        _ => advice(outcome, id, created, endpoint, again),
    };
    let mut shown = transaction::of_outcome(outcome, id, created);
    if let Some(next) = next.first() {
        shown = shown.with("next", next);
    }
    output.one(&shown, |wide| transaction::tables(&shown, wide))?;
    if !text.is_empty() {
        say(&format!("covenant: {text}"));
    }
    next.iter().for_each(|next| say(&format!("next: {next}")));
    Ok(())
}

fn wrong_address(id: &str, created: Option<UnixMillis>, address: &str, kind: ServerKind) -> String {
    let endpoint = "http://HOST:PORT".to_owned();
    format!(
        "the outcome of {} is UNKNOWN: {address} is the wrong address: {kind}. Only a coordinator \
         knows the outcome.\nSafe now: ask at the coordinator's address: {}",
        quoted(id),
        tx_command("get", id, created, &EndpointArgs { endpoint })
    )
}

/// Whether the coordinator's only doubt is that a library may have committed without it.
fn is_unrecorded(unknown: &Unknown) -> bool {
    (unknown.known.as_ref()).is_some_and(|view| view.detail == MAY_HAVE_COMMITTED_ALONE)
}

/// Whether the id may have committed only without the coordinator.
fn is_fenced(unknown: &Unknown) -> bool {
    let reason = unknown.known.as_ref().and_then(|view| view.reason.as_ref());
    reason.is_some_and(|reason| reason.code == AbortReason::Fence.code())
}

/// What an outcome means, and the commands to run next, the safest first.
fn advice(
    outcome: &Outcome,
    id: &str,
    created: Option<UnixMillis>,
    endpoint: &EndpointArgs,
    again: Option<&str>,
) -> (String, Vec<String>) {
    let [get, abort] = ["get", "abort"].map(|verb| tx_command(verb, id, created, endpoint));
    let began = first_run(id);
    let fence = tx_command("abort", id, began, endpoint);
    let (id, again, mut next) = (quoted(id), again.map(str::to_owned), Vec::new());
    let since = outcome
        .view()
        .and_then(|one| from_timestamp(&one.retained_since?));
    let is_too_old = created.is_some() && created < since;
    let since = since.map_or("an unknown time".to_owned(), time_text);
    let too_old = format!(
        "it was first sent at {}, and this coordinator retains outcomes only since {since}. It may or \
         may not have committed; this call ran nothing.\n{LOOK_IN_ENTRIES}",
        created.map(time_text).unwrap_or_default()
    );
    let text = match outcome {
        Outcome::Committed(_) => String::new(),
        Outcome::Aborted(_) => {
            format!("ABORTED is final, and {id} cannot be used again: a new try needs a new id")
        }
        Outcome::InProgress(_) => {
            next.extend([get].into_iter().chain(again));
            format!("transaction {id} is not decided yet")
        }
        Outcome::NotFound(_) if created.is_none() => format!(
            "transaction {id} has no record since {since}. For a more precise answer, give --created \
             with the time that the caller printed."
        ),
        Outcome::NotFound(_) => format!(
            "transaction {id} is not committed as of now. A request that is still on its way could \
             commit it; to prevent that, run: {abort}"
        ),
        Outcome::Expired(_) => format!("transaction {id} is EXPIRED: {too_old}"),
        Outcome::Unknown(unknown) if is_too_old && matches!(unknown.why, Why::Said) => {
            format!("the outcome of {id} is UNKNOWN: {too_old}")
        }
        Outcome::Unknown(unknown) if is_unrecorded(unknown) => format!(
            "the outcome of {id} is UNKNOWN: {unknown}\nIf it wrote to one database, only that database can tell: look \
             for its key with `covenant tx show --key KEY`, or for its changes. If its library reported the reason \
             UNKNOWN, it cannot commit without the coordinator, and this stops it: {fence}"
        ),
        Outcome::Unknown(unknown) if is_fenced(unknown) => format!(
            "the outcome of {id} is UNKNOWN: {unknown}\nIf its library reported the reason UNKNOWN, it is aborted. Otherwise \
             only its database can tell: look for its key with `covenant tx show --key KEY`, or for its changes."
        ),
        Outcome::Unknown(unknown) => {
            next.push(get);
            next.extend(again.filter(|_| !matches!(unknown.why, Why::Said)));
            let safe = unknown.safe_next_step();
            format!(
                "the outcome of {id} is UNKNOWN: {unknown}\nIt may or may not have committed. Safe \
                 now: {safe}."
            )
        }
    };
    (text, next)
}

#[cfg(test)]
mod tests {
    use covenant_client::{View, to_timestamp};

    use super::*;

    #[test]
    fn only_commands_that_can_tell_more_are_suggested() {
        let endpoint = "http://a:1".to_owned();
        let endpoint = EndpointArgs { endpoint };
        let view = |since| View {
            retained_since: Some(to_timestamp(since)),
            ..View::default()
        };
        let unknown = |why, known| Outcome::Unknown(Box::new(Unknown { why, known }));
        let get = "covenant tx get --created 1970-01-01T00:00:00.005Z --endpoint http://a:1 -- '-T 1'";
        for (outcome, words, suggested) in [
            (Outcome::Committed(view(0).into()), "", 0),
            (Outcome::Aborted(view(0).into()), "needs a new id", 0),
            (Outcome::InProgress(view(0).into()), "not decided", 2),
            (Outcome::NotFound(view(0).into()), "tx abort --created", 0),
            (
                Outcome::Expired(view(9).into()),
                "only since 1970-01-01T00:00:00.009Z",
                0,
            ),
            (unknown(Why::NotUnderstood, None), "same id", 2),
            (unknown(Why::Said, Some(view(5))), "same id", 1),
            (unknown(Why::Said, Some(view(9))), "covenant entries", 0),
        ] {
            let (text, next) = advice(&outcome, "-T 1", Some(5), &endpoint, Some("again"));
            assert!(text.contains(words), "{text}");
            assert_eq!(next, [get, "again"][..suggested], "{text}");
        }
        let (text, _) = advice(&Outcome::NotFound(view(0).into()), "T", None, &endpoint, None);
        assert!(text.contains("give --created"), "{text}");
        let text = wrong_address("T", None, "there", ServerKind::Ledger);
        assert!(text.contains("UNKNOWN") && text.ends_with("--endpoint http://HOST:PORT T"));
    }
}
