//! `covenant branch`: decides branches manually, at their participant or in their database, and forgets such decisions.

mod database;
mod list;
mod many;
mod request;
mod select;

use clap::{ArgGroup, Subcommand};
use covenant_kit::table::{Column, Table, column};
use covenant_operator::branches::Action;

use crate::args::participant_link;
use crate::exit::{Exit, Failure};
use crate::output::say;
use crate::{admin, participant_client};
use request::Target;
use select::Selection;

const COLUMNS: &[Column] = &[
    column("TRANSACTION", "transaction_id"),
    column("DECISION", "decision"),
    column("DONE", "done"),
    column("WHAT", "what"),
];

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// List the prepared transactions in the databases, and their branches that need an operator.
    List(list::Args),
    /// Commit or abort prepared branches manually, when their coordinator cannot give the decision.
    Resolve(ResolveArgs),
    /// Make a participant forget a manual decision when no coordinator can tell it to, or dismiss a database's finding.
    #[command(after_help = "\
A participant keeps reporting a manually decided branch until its coordinator tells it to forget the branch
(`covenant heuristic forget`). A coordinator that lost its log never does that. After the participant has
joined the replacement coordinator, use this command to forget the branch at the participant. The branch's
effect does not change.

Compare the ledgers first, because nothing will report a mismatch afterwards.

Without --participant-endpoint, the command goes through the coordinator to the databases' agents. It deletes the
proof of a branch that is UNEXPLAINED, MISMATCH or LOST, so that the branch is no longer reported. The data does
not change, so check and correct it first.

Exit codes:
  0   done
  1   you did not confirm
  3   the participant has no such open branch
  6   its coordinator can still send FORGET, or the branch was not decided manually (with several branches: at
      least one was refused)
  7   no answer: the command may have taken effect

Examples:
  covenant branch forget T100 --participant-endpoint http://127.0.0.1:7411 --reason 'the old log is lost, the books agree'
  covenant branch forget --all --participant-endpoint http://127.0.0.1:7411 --reason 'the old log is lost, the books agree'
  covenant branch forget --all --database orders --reason 'the rows are right'")]
    Forget {
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(clap::Args)]
#[command(group(ArgGroup::new("decision").required(true).args(["commit", "abort", "as_peers"])), after_help = "\
The participant asks the coordinator first, even in a dry run. If the coordinator answers COMMIT or ABORT, the
participant applies that decision instead of yours. If it answers PENDING, nothing is done. Your decision
applies only if the coordinator answers UNKNOWN or does not answer within 5 s.

If your decision differs from the coordinator's, that is a heuristic mismatch. It raises an alarm when the
coordinator learns of it, and stays listed until you run `covenant heuristic forget`.

When you select several branches, name every other ledger with --peer. The command then never aborts a branch
that a peer committed, and never commits one that the peers aborted or do not know. Each branch gets its own
result, and each decision gets an entry in the participant's audit log. It is safe to run the same command
again.

Without --participant-endpoint, the command decides branches in databases. It goes through the coordinator, which
refuses it if it knows the decision or can still make it, and writes it to its audit log. A transaction id selects
that transaction's branches in every database, and --all selects those that are UNDECIDED. The command first asks
every database for a proof or a key of the transaction, and shows what they know. It refuses to abort a transaction
that has committed, and warns where the evidence cannot tell. A branch that a called service prepared may have been
left out of the commit, so you must name it by its XA id to commit it, or to abort it against the evidence. A
committed branch may then be listed as UNEXPLAINED until you run `covenant branch forget`.

Exit codes:
  0   done
  1   you did not confirm
  3   the participant has no such open branch
  6   the coordinator answered, or the branch is not PREPARED (with several branches: at least one was not
      decided, and its RESULT says why)
  7   no answer, or interrupted: the command may have taken effect

Examples:
  covenant branch resolve T100 --abort --participant-endpoint http://127.0.0.1:7411 --reason 'the coordinator is lost'
  covenant branch resolve --all --as-peers --peer http://127.0.0.1:7410 --participant-endpoint http://127.0.0.1:7411 --reason lost --dry-run
  covenant branch resolve --from-file ids.txt --commit --peer http://127.0.0.1:7410 --participant-endpoint http://127.0.0.1:7411 --reason lost
  covenant branch resolve 7f3a9c0e5b1d4e68a2c4f6081b3d5e79 --commit --reason 'its key is in orders'")]
pub(crate) struct ResolveArgs {
    #[command(flatten)]
    selection: Selection,
    /// Commit the branches.
    #[arg(long)]
    commit: bool,
    /// Abort the branches.
    #[arg(long)]
    abort: bool,
    /// Give each branch the outcome that it had at the peers. Skip branches that are in doubt there too, or that no
    /// peer knows.
    #[arg(long, requires = "peer", conflicts_with = "unchecked")]
    as_peers: bool,
    /// With --as-peers: abort the branches that would be skipped. Before you use this, commit those whose caller was
    /// told COMMITTED.
    #[arg(long, requires = "as_peers", conflicts_with_all = ["commit", "abort"])]
    else_abort: bool,
    /// The address of another ledger in these transactions, as http://HOST:PORT. Repeat it for each ledger.
    #[arg(long, value_name = "URL", value_delimiter = ',', requires = "participant_endpoint", conflicts_with_all = ["databases", "all_databases"])]
    peer: Vec<String>,
    /// Decide several branches without asking any peer. Use it only if you have checked the outcome of each one
    /// yourself.
    #[arg(long, conflicts_with = "peer")]
    unchecked: bool,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn run(verb: Verb) -> Result<Exit, Failure> {
    let else_abort = matches!(&verb, Verb::Resolve(args) if args.else_abort);
    let (selection, target, action, peers) = match verb {
        Verb::List(args) => return list::run(args).await,
        Verb::Forget { selection, target } => (selection, target, Some(Action::Forget), Vec::new()),
        Verb::Resolve(args) => {
            if args.selection.single().is_none() && args.peer.is_empty() && !args.unchecked {
                let why = match args.target.participant_endpoint {
                    Some(_) => {
                        "some of these branches may have a different outcome at another ledger: name every \
                        other ledger with --peer URL, or give --unchecked if you have checked each yourself"
                    }
                    None => {
                        "some of these transactions may have a different outcome than others: decide one at a \
                        time, or give --unchecked if you have checked each yourself"
                    }
                };
                return Err(Failure::usage("PEERS", why));
            }
            let action = args.commit.then_some(Action::Commit);
            let action = action.or(args.abort.then_some(Action::Abort));
            (args.selection, args.target, action, args.peer)
        }
    };
    match (target.participant_endpoint.as_deref(), selection.single(), action) {
        (Some(url), Some(name), Some(action)) if peers.is_empty() => one(&target, url, name, action).await,
        (Some(url), ..) => many::run(&target, url, &selection, action, &peers, else_abort).await,
        (None, _, Some(action)) => database::run(&target, &selection, action).await,
        (None, _, None) => Err(Failure::usage(
            "PEERS",
            "--as-peers needs --participant-endpoint URL",
        )),
    }
}

async fn one(target: &Target, url: &str, name: &str, action: Action) -> Result<Exit, Failure> {
    let link = participant_link(url)?;
    let open = participant_client::find(&link, |_| true).await?;
    let branch = select::Index::of(&open).find(name)?;
    let id = &branch.transaction_id;
    let question = match action {
        Action::Forget => format!("forget that {id} was decided manually"),
        _ => format!(
            "{} {id} manually, even if the coordinator decided otherwise",
            action.word()
        ),
    };
    if !target.confirm(&question, Some(action))? {
        say("nothing was done");
        return Ok(Exit::Negative);
    }
    let what = admin::answered(&target.look(), target.send(&link, &branch, action)).await?;
    let shown = request::view(&branch, Some(action), !target.admin.confirm.dry_run, &what);
    let tables = |wide| vec![Table::of(COLUMNS, [&shown], wide)];
    target.output.one(&shown, tables).map(|()| Exit::Done)
}
