//! `covenant branch`: decides branches manually at their participant, and forgets such decisions there.

mod many;
mod request;
mod select;

use clap::{ArgGroup, Subcommand};
use covenant_kit::table::{Column, Table, column};
use covenant_operator::branches::Action;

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
    /// Commit or abort prepared branches manually, when their coordinator cannot give the decision.
    Resolve(ResolveArgs),
    /// Make a participant forget a manual decision, when no coordinator can tell it to.
    #[command(after_help = "\
A participant keeps reporting a manually decided branch until its coordinator tells it to forget the branch
(`covenant heuristic forget`). A coordinator that lost its log never does that. After the participant has
joined the replacement coordinator, use this command to forget the branch at the participant. The branch's
effect does not change.

Compare the ledgers first, because nothing will report a mismatch afterwards.

Exit codes:
  0   done
  1   you did not confirm
  3   the participant has no such open branch
  6   its coordinator can still send FORGET, or the branch was not decided manually (with several branches: at
      least one was refused)
  7   no answer: the command may have taken effect

Examples:
  covenant branch forget T100 --participant-endpoint http://127.0.0.1:7411 --reason 'the old log is lost, the books agree'
  covenant branch forget --all --participant-endpoint http://127.0.0.1:7411 --reason 'the old log is lost, the books agree'")]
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
  covenant branch resolve --from-file ids.txt --commit --peer http://127.0.0.1:7410 --participant-endpoint http://127.0.0.1:7411 --reason lost")]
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
    #[arg(long, value_name = "URL")]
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
        Verb::Forget { selection, target } => (selection, target, Some(Action::Forget), Vec::new()),
        Verb::Resolve(args) => {
            if args.selection.single().is_none() && args.peer.is_empty() && !args.unchecked {
                let why = "some of these branches may have a different outcome at another ledger: name every \
                    other ledger with --peer URL, or give --unchecked if you have checked each yourself";
                return Err(Failure::usage("PEERS", why));
            }
            let action = args.commit.then_some(Action::Commit);
            let action = action.or(args.abort.then_some(Action::Abort));
            (args.selection, args.target, action, args.peer)
        }
    };
    match (selection.single(), action) {
        (Some(name), Some(action)) if peers.is_empty() => one(&target, name, action).await,
        _ => many::run(&target, &selection, action, &peers, else_abort).await,
    }
}

async fn one(target: &Target, name: &str, action: Action) -> Result<Exit, Failure> {
    let link = target.participant.link()?;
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
