//! Sends one transaction and prints its outcome, for `covenant transfer` and `covenant tx run`.

use std::time::Duration;

use covenant_client::v1::Event;
use covenant_client::{Branch, Client, Outcome, TraceContext, Transaction, UnixMillis, unix_now};

use super::outcome::{show, unless_interrupted};
use crate::args::{EndpointArgs, tx_command};
use crate::exit::{Exit, Failure};
use crate::output::{Output, say};
use crate::parse::{self, duration_text, quoted, time_text};
use crate::stop::Stop;

/// How much longer than the transaction's deadline the command waits for an answer, in milliseconds.
const GRACE_MS: u64 = 1_000;

/// How long the command waits for the participants to confirm an abort.
const CONFIRMATION_WAIT: Duration = Duration::from_millis(500);

/// The default of `--timeout`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// How a transaction is sent.
#[derive(clap::Args)]
pub(crate) struct SendArgs {
    /// The transaction's id, 1 to 128 printable ASCII characters. Default: a new UUID (version 7).
    #[arg(long, value_name = "ID", value_parser = parse::transaction_id)]
    id: Option<String>,
    /// When this id was first sent (RFC 3339 with milliseconds). Give the same time in every retry. Default: now.
    #[arg(long, value_name = "TIME", requires = "id", value_parser = parse::time)]
    created: Option<UnixMillis>,
    /// When to answer.
    #[arg(long, value_enum, default_value_t)]
    wait: Wait,
    /// The variant of two-phase commit. If presumed commit is not possible, the transaction runs under presumed abort
    /// and the command says so.
    #[arg(long, value_enum, default_value_t)]
    presumption: Presumption,
    /// How long the coordinator waits for votes, at most its max_deadline_ms (60s by default). The command waits one
    /// second longer.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse::duration)]
    timeout: Duration,
    /// The parent trace, in W3C Trace Context format: 00-<32 digits>-<16 digits>-01.
    #[arg(long, value_name = "TRACEPARENT", value_parser = parse::traceparent)]
    traceparent: Option<TraceContext>,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

/// When to answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum)]
enum Wait {
    /// As soon as the decision is durable.
    #[default]
    Decided,
    /// When all participants have also applied the decision.
    Completed,
}

/// The variant of two-phase commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum)]
enum Presumption {
    /// The participants acknowledge a commit.
    #[default]
    Abort,
    /// The participants acknowledge an abort, and not a commit.
    Commit,
}

impl SendArgs {
    /// The id and its `created` time. Each call makes new ones where none are given.
    pub(crate) fn identity(&self) -> (String, UnixMillis) {
        let new_id = || uuid::Uuid::now_v7().to_string();
        (
            self.id.clone().unwrap_or_else(new_id),
            self.created.unwrap_or_else(unix_now),
        )
    }

    /// The options that repeat this call, with the command's `own` ones among them.
    pub(crate) fn to_options(&self, id: &str, created: UnixMillis, own: &str) -> String {
        let mut options = format!(" --id={} --created {}{own}", quoted(id), time_text(created));
        if self.wait == Wait::Completed {
            options.push_str(" --wait completed");
        }
        if self.presumption == Presumption::Commit {
            options.push_str(" --presumption commit");
        }
        if self.timeout != DEFAULT_TIMEOUT {
            options.push_str(&format!(" --timeout {}", duration_text(self.timeout)));
        }
        options + &self.endpoint.to_option()
    }

    /// `again` is the command line that repeats the call.
    pub(crate) async fn send(
        &self,
        id: String,
        created: UnixMillis,
        branches: Vec<Branch>,
        events: &[Event],
        again: &str,
    ) -> Result<Outcome, Failure> {
        let client = self.endpoint.client()?.presuming(match self.presumption {
            Presumption::Abort => covenant_client::Presumption::Abort,
            Presumption::Commit => covenant_client::Presumption::Commit,
        });
        let transaction = Transaction {
            branches,
            timeout: Some(self.timeout),
            wait: match self.wait {
                Wait::Decided => covenant_client::Wait::Decided,
                Wait::Completed => covenant_client::Wait::Completed,
            },
            id: id.clone(),
            created,
            trace: self.traceparent.clone(),
        };
        let stop = Stop::on_signal()?;
        let time = time_text(created);
        say(&format!("transaction {}, created {time}", quoted(&id)));
        let timeout = self.timeout.saturating_add(Duration::from_millis(GRACE_MS));
        let executed = client.execute_with_events(&transaction, events, timeout);
        let outcome = match unless_interrupted(stop, executed).await {
            Ok(outcome) => confirmed(&client, &id, outcome).await,
            Err(error) => {
                let mut failure = Failure::from(error);
                failure.next = match failure.exit {
                    Exit::NeverSent => vec![again.to_owned()],
                    // The id belongs to another transaction, so this call's `created` does not apply.
                    Exit::Negative => vec![tx_command("get", &id, None, &self.endpoint)],
                    _ => Vec::new(),
                };
                return Err(failure);
            }
        };
        show(
            self.output,
            &outcome,
            &id,
            Some(created),
            &self.endpoint,
            Some(again),
        )
        .await?;
        if self.wait == Wait::Completed {
            say_incomplete(&outcome);
        }
        self.say_presumption(&outcome);
        Ok(outcome)
    }

    /// Says if the transaction ran under another presumption than the one that was asked for.
    fn say_presumption(&self, outcome: &Outcome) {
        let Some(view) = outcome.view().filter(|view| view.xid.is_some()) else {
            return;
        };
        let presumed_commit = view.presumption() == covenant_client::Presumption::Commit;
        let has_committed = matches!(outcome, Outcome::Committed(_));
        if self.presumption == Presumption::Commit && !presumed_commit {
            say(
                "the transaction ran under presumed abort; presumed commit needs a new id, --wait decided, and \
                 participants that are connected and support it",
            );
        } else if self.wait == Wait::Completed && presumed_commit && has_committed {
            say("this id ran under presumed commit, so the coordinator does not know who has applied it");
        }
    }
}

/// Waits briefly for the participants to confirm an abort, so that a healthy one causes no warning.
async fn confirmed(client: &Client, id: &str, mut outcome: Outcome) -> Outcome {
    let until = tokio::time::Instant::now() + CONFIRMATION_WAIT;
    while !outcome.unconfirmed_aborts().is_empty() && tokio::time::Instant::now() < until {
        tokio::time::sleep(CONFIRMATION_WAIT / 50).await;
        if let Ok(later @ Outcome::Aborted(_)) = client.get(id, None, CONFIRMATION_WAIT).await {
            outcome = later;
        }
    }
    outcome
}

/// Explains a COMMITTED answer that came before every participant acknowledged, because the wait timed out.
fn say_incomplete(outcome: &Outcome) {
    if let Outcome::Committed(view) = outcome
        && view.in_doubt > 0
    {
        say("the transaction is COMMITTED; a disconnected participant will apply it when it reconnects");
    }
}

pub(crate) fn exit(outcome: &Outcome) -> Exit {
    match outcome {
        Outcome::Committed(_) => Exit::Done,
        Outcome::Aborted(_) => Exit::Negative,
        // This call ran nothing, but an earlier call with this id may have committed.
        Outcome::Expired(_) | Outcome::NotFound(_) => Exit::Unknown,
        Outcome::InProgress(_) | Outcome::Unknown(_) => Exit::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outcome_that_is_not_final_is_neither_success_nor_failure() {
        assert_eq!(exit(&Outcome::InProgress(Box::default())), Exit::Unknown);
        assert_eq!(exit(&Outcome::Expired(Box::default())), Exit::Unknown);
    }
}
