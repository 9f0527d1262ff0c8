//! `covenant explain` says what a state means, in the sentences that the page shows.

use covenant_operator::states;

use crate::exit::{Exit, Failure};
use crate::output::Output;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// A state, such as PREPARED. Default: all states.
    state: Option<String>,
    #[command(flatten)]
    output: Output,
}

pub(crate) fn run(args: &Args) -> Result<Exit, Failure> {
    let mut found = states::all().to_vec();
    if let Some(word) = &args.state {
        found.retain(|one| one.state.eq_ignore_ascii_case(&word.replace('-', "_")));
        if found.is_empty() {
            let why = format!(
                "{word} is not a state; `covenant explain` lists the states, and \
                    docs/operating/runbook.md explains the error codes"
            );
            return Err(Failure::new(Exit::NotFound, "NOT_FOUND", why));
        }
    }
    args.output.rows("states", states::COLUMNS, found, "")
}
