//! `covenant branch`: a branch decided by hand at its participant, and forgotten there.

use clap::{ArgGroup, Subcommand};
use covenant_client::Link;
use covenant_codec::ids;
use covenant_proto::v1::{Decision, ForgetBranchRequest, LocalBranch, ResolveBranchRequest};
use covenant_rules::Limits;
use serde::Serialize;

use crate::args::ParticipantArgs;
use crate::exit::{Exit, Failure};
use crate::order::{self, OrderArgs};
use crate::output::{Output, Table, say};
use crate::parse::option;
use crate::participant_client;

/// What can be done with branches.
#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Commit or abort a prepared branch by hand, when its coordinator cannot say.
    Resolve(Args),
    /// Forget what was decided by hand, when no coordinator can say so.
    Forget(ForgetArgs),
}

/// Forget what was decided by hand, when no coordinator can say so.
#[derive(clap::Args)]
#[command(after_help = "\
A branch that was decided by hand is reported to its coordinator until that says FORGET (`covenant heuristic forget`). One whose log
is lost never does. Once another coordinator has taken its place and the participant has joined that, the branch may be forgotten
here; its effect stays as it is. Compare the books first, because nobody else will.

Exit codes: 0 done; 1 you did not agree; 3 no such branch waits here; 6 a coordinator will say it, or the branch was not decided by hand.

Examples:
  covenant in-doubt --participant-endpoint http://127.0.0.1:7411
  covenant branch forget T100 --participant-endpoint http://127.0.0.1:7411 --reason 'the old log is lost, the books agree'")]
pub(crate) struct ForgetArgs {
    /// The transaction's id, or the attempt (XID) if there is more than one of it.
    #[arg(value_name = "ID|XID")]
    attempt: String,
    #[command(flatten)]
    order: OrderArgs,
    #[command(flatten)]
    participant: ParticipantArgs,
    #[command(flatten)]
    output: Output,
}

/// Commit or abort a prepared branch by hand, when its coordinator cannot say.
#[derive(clap::Args)]
#[command(group(ArgGroup::new("decision").required(true).args(["commit", "abort"])), after_help = "\
The coordinator is asked first. If it answers COMMIT, ABORT or PENDING, nothing is decided by hand; an answered decision is
carried out instead. Only if it says UNKNOWN, or nothing for 5 s, is it yours. What you decide may differ from the decision:
that is damage. It is found when the two hear of each other, raises an alarm, and stays until `covenant heuristic forget`.

Exit codes: 0 done; 1 you did not agree; 3 no such branch waits here; 6 the coordinator answered, or the branch is not PREPARED;
7 it may have been done, also when it is interrupted.

Examples:
  covenant in-doubt --participant-endpoint http://127.0.0.1:7411
  covenant branch resolve T100 --participant-endpoint http://127.0.0.1:7411 --abort --reason 'the coordinator is lost'")]
pub(crate) struct Args {
    /// The transaction's id, or the attempt (XID) if there is more than one of it.
    #[arg(value_name = "ID|XID")]
    attempt: String,
    /// Commit it.
    #[arg(long)]
    commit: bool,
    /// Abort it.
    #[arg(long)]
    abort: bool,
    #[command(flatten)]
    order: OrderArgs,
    #[command(flatten)]
    participant: ParticipantArgs,
    #[command(flatten)]
    output: Output,
}

#[derive(Serialize)]
struct Resolved {
    transaction_id: String,
    xid: Option<String>,
    /// COMMIT, ABORT or FORGET.
    decision: &'static str,
    /// Whether it was done, and not only asked for.
    done: bool,
    what: String,
}

pub(crate) async fn run(verb: Verb) -> Result<Exit, Failure> {
    match verb {
        Verb::Resolve(args) => resolve(args).await,
        Verb::Forget(args) => forget(args).await,
    }
}

/// The one branch that an operator means.
async fn find(link: &Link, attempt: &str) -> Result<LocalBranch, Failure> {
    let is_it = |one: &LocalBranch| one.transaction_id == attempt || xid(one).as_deref() == Some(attempt);
    let mut found = participant_client::find(link, is_it).await?;
    match (found.pop(), found.len()) {
        (Some(branch), 0) => Ok(branch),
        (None, _) => {
            let why = format!("no branch of {attempt} waits at this participant");
            Err(Failure::new(Exit::NotFound, "BRANCH_UNKNOWN", why))
        }
        (Some(_), more) => {
            let why = format!(
                "{} attempts of {attempt} wait here; name one by its XID",
                more + 1
            );
            Err(Failure::usage("ATTEMPT", why))
        }
    }
}

async fn forget(args: ForgetArgs) -> Result<Exit, Failure> {
    let link = args.participant.link()?;
    let branch = find(&link, &args.attempt).await?;
    let confirm = &args.order.confirm;
    let request = ForgetBranchRequest {
        actor: confirm.actor(),
        reason: args.order.reason.clone(),
        etag: confirm.etag.clone().unwrap_or_else(|| branch.etag.clone()),
        validate_only: confirm.dry_run,
        xid: branch.xid,
    };
    let question = format!("forget that {} was decided by hand", branch.transaction_id);
    if !confirm.dry_run && !confirm.agrees(&question)? {
        say("nothing was done");
        return Ok(Exit::Negative);
    }
    let answer = order::answered(
        &look(&args.participant),
        participant_client::forget(&link, &request),
    )
    .await?;
    let done = !confirm.dry_run;
    show(args.output, &branch, "FORGET", done, answer.what)
}

async fn resolve(args: Args) -> Result<Exit, Failure> {
    let link = args.participant.link()?;
    let branch = find(&link, &args.attempt).await?;
    let (decision, word) = if args.commit {
        (Decision::Commit, "COMMIT")
    } else {
        (Decision::Abort, "ABORT")
    };
    let confirm = &args.order.confirm;
    let request = ResolveBranchRequest {
        actor: confirm.actor(),
        reason: args.order.reason.clone(),
        etag: confirm.etag.clone().unwrap_or_else(|| branch.etag.clone()),
        validate_only: confirm.dry_run,
        xid: branch.xid,
        decision: decision.into(),
    };
    let question = format!(
        "{word} of {} by hand, whatever the decision is or was",
        branch.transaction_id
    );
    if !confirm.dry_run && !confirm.agrees(&question)? {
        say("nothing was done");
        return Ok(Exit::Negative);
    }
    if !confirm.dry_run {
        let seconds = Limits::DEFAULT.answer_silence_ms / 1_000;
        say(&format!(
            "the participant asks the coordinator first, and waits up to {seconds} s for its answer"
        ));
    }
    let answer = order::answered(
        &look(&args.participant),
        participant_client::resolve(&link, &request),
    )
    .await?;
    show(args.output, &branch, word, !confirm.dry_run, answer.what)
}

/// What shows whether an order without an answer was carried out.
fn look(participant: &ParticipantArgs) -> String {
    let endpoint = option("--participant-endpoint", &participant.participant_endpoint);
    format!("covenant in-doubt {endpoint}")
}

/// What was done, or would be.
fn show(
    output: Output,
    branch: &LocalBranch,
    word: &'static str,
    done: bool,
    what: String,
) -> Result<Exit, Failure> {
    let shown = Resolved {
        transaction_id: branch.transaction_id.clone(),
        xid: xid(branch),
        decision: word,
        done,
        what,
    };
    output.one(&shown, |_| {
        let mut table = Table::new(&["TRANSACTION", "DECISION", "DONE", "WHAT"]);
        let done = if shown.done { "yes" } else { "no" };
        table.row(vec![
            shown.transaction_id.clone(),
            word.to_owned(),
            done.to_owned(),
            shown.what.clone(),
        ]);
        vec![table]
    })?;
    Ok(Exit::Done)
}

fn xid(branch: &LocalBranch) -> Option<String> {
    branch.xid.map(|xid| ids::from_xid(xid).to_string())
}
