//! `covenant status`: shows the coordinator's state, and whether anything needs an operator.

use std::time::Duration;

use crate::args::{EndpointArgs, READ_TIMEOUT};
use crate::exit::{Exit, Failure};
use crate::output::{Output, say};
use crate::parse;
use crate::view;

/// Say on one screen how the coordinator is, and whether anything needs a person.
#[derive(clap::Args)]
#[command(after_help = "\
Exit codes: 0 nothing needs a person; 1 something does, and each line says what and where to look; 4 not reached.

Examples:
  covenant status
  covenant status --in-doubt-after 5m -o json")]
pub(crate) struct Args {
    /// Report a branch that is in doubt, or a participant, service or consumer that is waited for, for longer than this.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse::duration)]
    in_doubt_after: Duration,
    /// Instead, list decisions, time held and retries for each 10 s of the last 15 minutes.
    #[arg(long)]
    recent: bool,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn run(args: Args) -> Result<Exit, Failure> {
    let operators = args.endpoint.client()?.operators();
    let answer = operators.status(args.in_doubt_after, READ_TIMEOUT).await?;
    if args.recent {
        let rows = answer.recent.iter().map(view::lists::activity);
        return args.output.rows("periods", view::lists::ACTIVITY, rows, "");
    }
    let (shown, tables) = view::status::of(&answer, &args.endpoint.to_option());
    args.output.one(&shown, |_| tables)?;
    let (listed, total) = (answer.needs.len() as u64, answer.total_needs);
    if total > listed {
        say(&format!("only the first {listed} of {total} needs are listed"));
    }
    Ok(Exit::done_if(answer.total_needs == 0))
}
