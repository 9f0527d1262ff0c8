//! `covenant tx`: transactions at a coordinator.

mod abort;
mod advice;
mod deliver;
mod filter;
mod get;
mod list;
mod show;
mod watch;

use std::future::Future;

use clap::Subcommand;
use covenant_client::v1::operate_request::Order;
use covenant_client::{Error, Outcome, UnixMillis, Unknown, Why};
use tonic::Status;

use crate::args::EndpointArgs;
use crate::exit::{Exit, Failure};
use crate::order;
use crate::output::{Output, say};
use crate::server_kind::{self, ServerKind};
use crate::servers::Stop;
use crate::view::transaction;
use advice::{Advice, Known};

pub(crate) use filter::{FilterArgs, State, page};

/// What can be done with transactions.
#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Say what became of a transaction.
    Get(get::Args),
    /// Show a transaction in full: its times, and what each branch waits for.
    Show(show::Args),
    /// List transactions: the unfinished first, then from the latest decision on.
    List(list::Args),
    /// Follow transactions as they change, until interrupted.
    Watch(watch::Args),
    /// Abort a transaction that is not decided yet.
    Abort(abort::Args),
    /// Send COMMIT again at once, to participants that have not acknowledged it.
    Retry(deliver::Args),
    /// Repeat COMMIT no more, until resumed; participants that ask are still answered.
    Pause(deliver::Args),
    /// Repeat COMMIT again, at once.
    Resume(deliver::Args),
}

pub(crate) async fn run(verb: Verb) -> Result<Exit, Failure> {
    match verb {
        Verb::Get(args) => get::run(args).await,
        Verb::Show(args) => show::run(args).await,
        Verb::List(args) => list::run(args).await,
        Verb::Watch(args) => watch::run(args).await,
        Verb::Abort(args) => abort::run(args).await,
        Verb::Retry(args) => deliver::run(args, Order::Retry).await,
        Verb::Pause(args) => deliver::run(args, Order::Pause).await,
        Verb::Resume(args) => deliver::run(args, Order::Resume).await,
    }
}

/// Waits for the answer to a request that may change something. Who interrupts it gets UNKNOWN, as everybody whose request
/// may have left: the coordinator goes on with it.
pub(crate) async fn unless_interrupted(
    stop: Stop,
    answer: impl Future<Output = Result<Outcome, Error>>,
) -> Result<Outcome, Error> {
    let interrupted = || {
        Ok(Outcome::Unknown(Box::new(Unknown {
            why: Why::Unanswered {
                sends: 1,
                last: Box::new(Status::cancelled(
                    "the command was interrupted before the answer came",
                )),
            },
            known: None,
        })))
    };
    order::unless_stopped(stop, answer)
        .await
        .unwrap_or_else(interrupted)
}

/// Shows an outcome, and on stderr what it means and what to do if it is not final; `again` sends the same again.
///
/// # Errors
/// If the only send met a ledger, which has no such call: it surely ran nothing.
pub(crate) async fn show(
    output: Output,
    outcome: &Outcome,
    id: &str,
    created: Option<UnixMillis>,
    endpoint: &EndpointArgs,
    again: Option<&str>,
) -> Result<(), Failure> {
    let known = Known {
        id,
        created,
        endpoint,
        again,
    };
    let elsewhere = match outcome {
        Outcome::Unknown(unknown) if unknown.is_wrong_server() => {
            Some(server_kind::at(&endpoint.endpoint).await)
        }
        _ => None,
    };
    if let (Outcome::Unknown(unknown), Some(ServerKind::Ledger)) = (outcome, elsewhere)
        && matches!(unknown.why, Why::Unanswered { sends: 1, .. })
    {
        let endpoint = endpoint.endpoint.clone();
        return Err(Error::WrongServer { endpoint }.into());
    }
    let advice = Advice::of(outcome, &known, elsewhere);
    let mut shown = transaction::of_outcome(outcome, id, created);
    if let Some(next) = advice.next.first() {
        shown = shown.with("next", next);
    }
    output.one(&shown, |wide| transaction::tables(&shown, wide))?;
    advice.lines.iter().for_each(|line| say(line));
    advice.next.iter().for_each(|next| say(&format!("next: {next}")));
    Ok(())
}
