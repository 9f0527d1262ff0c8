//! `covenant status`: shows the coordinator's state, and whether anything needs an operator.

use std::time::Duration;

use covenant_kit::table::Table;
use covenant_operator::procedure::next_step;
use covenant_operator::waits;

use crate::args::{EndpointArgs, READ_TIMEOUT};
use crate::exit::{Exit, Failure};
use crate::output::{Output, say};
use crate::parse;
use crate::view;

/// Show the coordinator's state on one screen, and whether anything needs an operator.
#[derive(clap::Args)]
#[command(after_help = "\
Exit codes:
  0   nothing needs an operator
  1   something needs an operator, and each line names the problem and where to look
  4   the server was not reached

After a log or a database was lost or restored, it ends with the next step. Do that, and run it again.

A last table appears if a branch in doubt blocks lock waits, or if an agent cannot see or cancel them. It does not
change the exit code. `covenant waits` has the details.

With more than 20 databases, the problems come first, and only -o wide and -o json list all databases.

Examples:
  covenant status
  covenant status --in-doubt-after 5m -o json")]
pub(crate) struct Args {
    /// Report branches that have been in doubt for longer than this, and participants, services and consumers that
    /// have kept work waiting for longer than this.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse::duration)]
    in_doubt_after: Duration,
    /// Show recent activity instead: decisions, hold times and retries for each 10 s of the last 15 minutes.
    #[arg(long)]
    recent: bool,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn run(args: Args) -> Result<Exit, Failure> {
    let (client, flags) = (args.endpoint.client()?, args.endpoint.to_option());
    let operators = client.operators();
    let answer = operators
        .status(args.in_doubt_after, READ_TIMEOUT)
        .await
        .map_err(|error| {
            let mut failure = Failure::from(error);
            let accept = |at| format!("covenant log accept --endpoint {at} --reason WHY");
            failure.next.extend(failure.metadata.get("accept_at").map(accept));
            failure
        })?;
    if args.recent {
        let rows = answer.recent.iter().map(view::lists::activity);
        return args.output.rows("periods", view::lists::ACTIVITY, rows, "");
    }
    let (databases, lock_waits) =
        tokio::join!(operators.databases(READ_TIMEOUT), waits::status::read(&client));
    let databases = databases.unwrap_or_else(|error| {
        // The status has the databases' problems too, and matters most when the coordinator is in trouble.
        say(&format!("the databases are not shown: {error}"));
        Vec::new()
    });
    let lock_waits = lock_waits.unwrap_or_else(|error| {
        say(&format!("the lock waits are not shown: {error}"));
        None
    });
    let step = next_step(&client, &answer, &flags).await.unwrap_or_else(|error| {
        say(&format!("the next step is not shown: {error}"));
        None
    });
    let waiting = lock_waits.as_ref().map_or(0, |all| all.total);
    let (lock_waits, problems) = lock_waits.map(|all| waits::status::of(all, &flags)).unzip();
    let (shown, mut tables) = view::status::with_databases(&answer, &databases, &flags);
    tables.extend(problems.flatten());
    let mut left_out = 0;
    if !args.output.is_for_programs() && !args.output.is_wide() {
        for heading in ["DATABASE", "LOCK-WAIT-PROBLEM"] {
            let shorten = |table: &mut Table| table.shorten(heading, view::database::FEW);
            left_out += tables.iter_mut().map(shorten).sum::<usize>();
        }
    }
    let shown = shown
        .with_object("lock_waits", lock_waits)
        .with("next_step", &step);
    args.output.one(&shown, |_| tables)?;
    if left_out > 0 {
        say(&format!(
            "{left_out} more rows about databases are shown with -o wide"
        ));
    }
    if waiting > 0 && !args.output.is_for_programs() {
        let waits = view::counted(waiting, "lock wait");
        say(&format!(
            "the coordinator knows of {waits}; `covenant waits{flags}` shows who waits for whom"
        ));
    }
    let (listed, total) = (answer.needs.len() as u64, answer.total_needs);
    if total > listed {
        say(&format!("only the first {listed} of {total} problems are listed"));
    }
    if let Some(step) = step.filter(|_| !args.output.is_for_programs()) {
        say(&step.what);
        step.commands.iter().for_each(|one| say(&format!("next: {one}")));
    }
    Ok(Exit::done_if(answer.total_needs == 0))
}
