//! `covenant branch`: decides branches by hand at their participant, and forgets such decisions there.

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
    /// Commit or abort prepared branches by hand, when their coordinator cannot give the decision.
    Resolve(ResolveArgs),
    /// Forget a decision by hand, when no coordinator can send FORGET.
    #[command(after_help = "\
A branch that was decided by hand is reported to its coordinator until that says FORGET (`covenant heuristic forget`). A coordinator
that lost its log never says it. Once the participant has joined the coordinator that replaces it, the branch may be forgotten here; its effect
stays as it is. Compare the books first, because nobody else will.

Exit codes: 0 done; 1 not confirmed; 3 no such branch waits here; 6 its coordinator may still forget it, or it was not decided by hand
(of many: at least one was refused); 7 it may have been done.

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
The coordinator is asked first, also in a dry run. If it answers COMMIT or ABORT, that is carried out instead; with PENDING nothing is
done. You decide only if it says UNKNOWN, or nothing for 5 s. A decision that differs from the coordinator's is damage: it raises an
alarm when the two meet, and stays until `covenant heuristic forget`.

For a list or a filter, name every other ledger with --peer. A branch that a peer committed is then never aborted, and one that the
peers aborted or do not know is never committed. Each branch gets a result and, if it is decided, an entry in the participant's audit.
Running the same command again is safe.

Exit codes: 0 done; 1 not confirmed; 3 no such branch waits here; 6 the coordinator answered, or the branch is not PREPARED (of many:
at least one was not decided, see its RESULT); 7 it may have been done, also when it is interrupted.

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
    /// End each branch as it ended at the peers. Skip those that are in doubt there too, or that no peer has a trace
    /// of.
    #[arg(long, requires = "peer", conflicts_with = "unchecked")]
    as_peers: bool,
    /// With --as-peers: abort the branches that it would skip. First commit those whose caller was told COMMITTED.
    #[arg(long, requires = "as_peers", conflicts_with_all = ["commit", "abort"])]
    else_abort: bool,
    /// Another ledger of these transactions, as http://HOST:PORT; give it once for each.
    #[arg(long, value_name = "URL")]
    peer: Vec<String>,
    /// Decide many without asking any peer, because you have checked how each ended elsewhere.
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
                let why = "some of these branches may have ended the other way elsewhere: name every other ledger with \
                           --peer URL, or give --unchecked if you have checked each yourself";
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
        Action::Forget => format!("forget that {id} was decided by hand"),
        _ => format!(
            "{} of {id} by hand, whatever the decision is or was",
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
