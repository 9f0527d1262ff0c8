//! `covenant saga`: checks, starts, shows and resolves sagas.

mod check;
mod file;
mod inputs;
mod inspect;
mod keys;
mod ledger;
pub(super) mod lost;
mod payload;
mod pitfalls;
mod recover;
mod resolution;
mod resolve;
mod resume;
mod start;
mod stored;
mod value;
mod view;
mod work;

use crate::args::EndpointArgs;
use crate::exit::{Exit, Failure};
use crate::parse::quoted;

pub(super) use file::read_transaction;
pub(super) use inputs::SetArgs;

const EXIT_CODES: &str = "\
Exit codes:
  0   the saga is COMPLETED or still running forward
  1   it is COMPENSATING or COMPENSATED, or the id has another definition
  2   the file or an argument is wrong
  3   not found
  4   the request was never sent
  6   it cannot start now
  7   UNKNOWN: there was no answer, or the wait timed out (run the command that is printed, and never use
      another id)
  8   it is STUCK, or an operator settled a step manually";

#[derive(clap::Subcommand)]
pub(crate) enum Verb {
    /// Validate a definition file and draw its saga. Needs no coordinator.
    Check(check::Args),
    /// Start a saga from a definition file or a stored definition. It is safe to repeat with the same id.
    #[command(after_help = EXIT_CODES)]
    Start(start::Args),
    /// Show a saga's steps and history. If it is STUCK, also show what each admin command would do.
    #[command(after_help = EXIT_CODES)]
    Get(inspect::GetArgs),
    /// Print the idempotency keys of a saga's HTTP steps, as their services get them.
    Keys(inspect::GetArgs),
    /// List sagas and the steps that they are waiting for. Open sagas come first.
    List(inspect::ListArgs),
    /// Print a line for each change of a saga. The watch reconnects if the coordinator restarts.
    #[command(after_help = EXIT_CODES)]
    Watch(inspect::WatchArgs),
    /// Cancel a saga as its caller, which compensates its steps. This is refused once its pivot may have been done.
    Cancel(start::CancelArgs),
    /// Resolve STUCK sagas with an admin command.
    Resolve(resolve::Args),
    /// Recreate sagas that were lost with the coordinator's log, from their definition files.
    Recover(recover::Args),
    /// Store a definition at the coordinator, so that callers can start sagas by its name.
    Store(stored::StoreArgs),
    /// List the stored definitions, or show one.
    Definitions(stored::DefinitionsArgs),
}

pub(crate) async fn run(verb: Verb) -> Result<Exit, Failure> {
    match verb {
        Verb::Check(args) => check::run(args),
        Verb::Start(args) => start::run(args).await,
        Verb::Get(args) => inspect::get(args).await,
        Verb::Keys(args) => keys::run(args).await,
        Verb::List(args) => inspect::list(args).await,
        Verb::Watch(args) => inspect::watch(args).await,
        Verb::Cancel(args) => start::cancel(args).await,
        Verb::Resolve(args) => resolve::run(args).await,
        Verb::Recover(args) => recover::run(args).await,
        Verb::Store(args) => stored::store(args).await,
        Verb::Definitions(args) => stored::list(args).await,
    }
}

fn saga_id(text: &str) -> Result<String, String> {
    covenant_saga::saga_id(text).map(|id| id.to_string())
}

/// `covenant saga WORDS` with its last argument, as a shell reads it.
fn command(words: &str, last: &str, endpoint: &EndpointArgs) -> String {
    let dashes = if last.starts_with('-') { "-- " } else { "" };
    let option = endpoint.to_option();
    format!("covenant saga {words}{option} {dashes}{}", quoted(last))
}
