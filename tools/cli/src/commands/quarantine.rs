//! `covenant quarantine`: lists unreadable log records and decides the transactions that they block.

use covenant_client::v1::operate_request::Order;
use covenant_client::v1::{DecideOrder, Decision, DismissOrder, ListQuarantinedRequest, Xid};
use covenant_operator::view::lists;

use crate::admin::AdminCommandArgs;
use crate::args::{ListArgs, READ_TIMEOUT};
use crate::exit::{Exit, Failure};
use crate::parse;

/// The value of one `--commit`. Without the alias, clap would take each name for a value of its own.
type Names = Vec<String>;

#[derive(clap::Subcommand)]
pub(crate) enum Verb {
    /// List log records that cannot be decoded.
    #[command(after_help = "\
A record without an XID could belong to any attempt from before the last start, and a record without a
TRANSACTION could belong to any id. The coordinator answers UNKNOWN for all of those. RESOLVED shows an
operator's decision. WAITING means that the record still needs an operator.")]
    List(ListArgs),
    /// Decide an attempt whose record cannot be decoded.
    Resolve(ResolveArgs),
    /// Stop reporting the records that have no XID.
    #[command(after_help = "\
A record without an XID could belong to any attempt from before the last start. First decide every branch that
is in doubt and gets the answer UNKNOWN. Do that at its participant (covenant in-doubt --participant-endpoint
URL), or with `quarantine resolve`.

After this command, `covenant status` no longer reports the record. The attempts that it could belong to stay
UNKNOWN: they are not run again, and they are not presumed to have aborted.

Exit codes:
  0   done
  1   you did not confirm
  6   there is no such record
  7   no answer: the command may have taken effect

Examples:
  covenant quarantine dismiss --reason 'all that was in doubt is decided'")]
    Dismiss(AdminCommandArgs),
}

#[derive(clap::Args)]
#[command(group(clap::ArgGroup::new("decision").required(true).args(["commit", "abort"])), after_help = "\
The participants keep their holds until they next ask, and then get this decision. First check what each of
them did: if one committed, the decision was COMMIT. This command is final and cannot be repeated. If the
record names the transaction, callers also get the outcome, marked as heuristic.

With --commit, name every participant of the transaction, including disconnected ones. The coordinator refuses
a name that it does not know. It also refuses a list that omits a participant that has asked for this
decision.

Exit codes:
  0   done
  1   you did not confirm
  6   no unreadable record blocks this attempt, or the list is wrong
  7   no answer: the command may have taken effect

Examples:
  covenant quarantine resolve XID --commit ledger-a,ledger-b --reason 'ledger-a committed it'
  covenant quarantine resolve XID --abort --reason 'no participant committed it'")]
pub(crate) struct ResolveArgs {
    /// The attempt, as lists and logs show it.
    #[arg(value_name = "XID", value_parser = parse::xid)]
    xid: Xid,
    /// Commit the branches of these participants; all others abort.
    #[arg(long, value_name = "NAME,...", value_parser = parse::names)]
    commit: Vec<Names>,
    /// Abort all branches.
    #[arg(long)]
    abort: bool,
    #[command(flatten)]
    common: AdminCommandArgs,
}

pub(crate) async fn run(verb: Verb) -> Result<Exit, Failure> {
    match verb {
        Verb::List(args) => list(args).await,
        Verb::Dismiss(args) => args.send_now(Order::Dismiss(DismissOrder {})).await,
        Verb::Resolve(args) => {
            let decision = if args.abort {
                Decision::Abort
            } else {
                Decision::Commit
            };
            let order = DecideOrder {
                xid: Some(args.xid),
                decision: decision.into(),
                participants: args.commit.concat(),
            };
            args.common.send_now(Order::Decide(order)).await
        }
    }
}

async fn list(args: ListArgs) -> Result<Exit, Failure> {
    let request = ListQuarantinedRequest {
        page_size: args.page.page_size,
        page_token: args.page.page_token,
    };
    let operators = args.endpoint.client()?.operators();
    let page = operators.quarantined(&request, READ_TIMEOUT).await?;
    let rows = page.records.iter().map(lists::quarantined);
    args.output
        .rows("records", lists::QUARANTINED, rows, &page.next_page_token)
}
