//! `covenant heuristic`: lists and clears branches that were decided manually or lost.

use covenant_client::v1::operate_request::Order;
use covenant_client::v1::{ForgetOrder, HeuristicStatus, ListHeuristicsRequest};
use covenant_operator::orders::is_unjudged;
use covenant_operator::search;
use covenant_operator::view::lists;

use crate::admin::{AdminCommandArgs, COMMAND_TIMEOUT};
use crate::args::{ListArgs, READ_TIMEOUT};
use crate::exit::{Exit, Failure};
use crate::output::say;
use crate::parse;
use crate::progress::Progress;
use crate::view::xid;

#[derive(clap::Subcommand)]
pub(crate) enum Verb {
    /// List the branches that were decided manually or lost, and have not been forgotten yet.
    #[command(after_help = "\
WHAT is the branch's outcome: COMMIT, ABORT, or HAZARD if its state was lost. DAMAGE shows a heuristic
mismatch: whether that outcome differs from the coordinator's decision. It is empty while that is not known.
FORGETTING means that the participant has not yet acknowledged `heuristic forget`.")]
    List(ListArgs),
    /// Remove a heuristic from the list, after you have corrected any mismatch.
    #[command(after_help = "\
Correct any heuristic mismatch first, because afterwards only the transaction's own record shows it. The
participant is told to forget the branch too, unless the participant is permanently gone (HAZARD).

Exit codes:
  0   done
  1   you did not confirm
  3   no such heuristic
  6   the heuristic cannot be forgotten yet
  7   no answer: the command may have taken effect

Examples:
  covenant heuristic forget T100 --participant ledger-b --reason 'corrected by T101'")]
    Forget {
        /// The transaction's id, or the XID that the list shows.
        #[arg(value_name = "ID|XID", required_unless_present = "unjudged", value_parser = parse::transaction_id)]
        id: Option<String>,
        /// The participant of the branch.
        #[arg(long, value_name = "NAME", required_unless_present = "unjudged", value_parser = parse::name)]
        participant: Option<String>,
        /// After a lost log: forget all heuristics whose decision the coordinator does not know (DAMAGE is empty).
        /// Reconcile first.
        #[arg(long, conflicts_with_all = ["id", "etag"])]
        unjudged: bool,
        #[command(flatten)]
        args: AdminCommandArgs,
    },
}

pub(crate) async fn run(verb: Verb) -> Result<Exit, Failure> {
    match verb {
        Verb::List(args) => list(args).await,
        Verb::Forget {
            id: Some(id),
            participant: Some(participant),
            args,
            ..
        } => forget(&id, participant, args).await,
        Verb::Forget {
            participant, args, ..
        } => forget_unjudged(participant, args).await,
    }
}

async fn list(args: ListArgs) -> Result<Exit, Failure> {
    let request = ListHeuristicsRequest {
        page_size: args.page.page_size,
        page_token: args.page.page_token,
    };
    let operators = args.endpoint.client()?.operators();
    let page = operators.heuristics(&request, READ_TIMEOUT).await?;
    let rows = page.heuristics.iter().map(lists::heuristic);
    args.output
        .rows("heuristics", lists::HEURISTICS, rows, &page.next_page_token)
}

async fn forget(id: &str, participant: String, args: AdminCommandArgs) -> Result<Exit, Failure> {
    let is_it = |one: &HeuristicStatus| {
        one.participant == participant && (one.transaction_id == id || xid(one.xid).as_deref() == Some(id))
    };
    let operators = args.endpoint.client()?.operators();
    let all = operators.all_heuristics(READ_TIMEOUT).await?;
    let Some(HeuristicStatus { xid, etag, .. }) = all.into_iter().find(is_it) else {
        let why = format!(
            "no heuristic of {id} at {participant} is known; if the list shows no TRANSACTION, give the XID"
        );
        let mut failure = Failure::new(Exit::NotFound, "NO_HEURISTIC", why);
        failure.next = vec![format!("covenant heuristic list{}", args.endpoint.to_option())];
        return Err(failure);
    };
    args.send(Order::Forget(ForgetOrder { xid, participant }), etag)
        .await
}

/// Sends one admin command per branch. It stops at the first failure; running it again goes on with the rest.
async fn forget_unjudged(only: Option<String>, args: AdminCommandArgs) -> Result<Exit, Failure> {
    let (operators, confirm) = (args.endpoint.client()?.operators(), &args.admin.confirm);
    let mut all = operators.all_heuristics(READ_TIMEOUT).await?;
    all.retain(|one| is_unjudged(one) && only.iter().all(|only| *only == one.participant));
    let count = all.len();
    if let Some(name) = only.as_deref().filter(|_| count == 0) {
        // With a mistyped name it would look as if nothing were left to forget.
        search::participant(&args.endpoint.client()?, name).await?;
    }
    if confirm.dry_run || count == 0 {
        say(&format!("nothing was done; {count} would be forgotten"));
    } else if confirm.agrees(&format!("{count} manual decisions will be forgotten"))? {
        let progress = Progress::default();
        for (done, one) in all.iter_mut().enumerate() {
            progress.show(&format!("{done} of {count} forgotten"));
            let (xid, participant) = (one.xid, one.participant.clone());
            let request = args.request(Order::Forget(ForgetOrder { xid, participant }), one.etag.clone());
            operators.operate(&request, COMMAND_TIMEOUT).await?;
            one.forgetting = true;
        }
    } else {
        return Ok(Exit::Negative);
    }
    let rows = all.iter().map(lists::heuristic);
    args.output.rows("heuristics", lists::HEURISTICS, rows, "")
}
