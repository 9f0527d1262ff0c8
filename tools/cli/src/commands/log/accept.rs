//! `covenant log accept` lets a cluster go on with a log in PostgreSQL whose end is in doubt.

use covenant_client::bounded;
use covenant_kit::object::Object;
use covenant_kit::table::column;
use covenant_operator::orders::next_owner;
use covenant_proto::v1::log_service_client::LogServiceClient;
use covenant_proto::v1::{AcceptLogRequest, LogDoubt};

use crate::admin::{AdminCommandArgs, COMMAND_TIMEOUT, answered, with_next_step};
use crate::args::READ_TIMEOUT;
use crate::commands::cluster::term;
use crate::exit::{Exit, Failure};
use crate::output::{Table, say};

/// Go on with a log in PostgreSQL after a failover, a restore or a new address that no coordinator can vouch for.
#[derive(clap::Args)]
#[command(after_help = "\
Run it only when `covenant status` says so, and never on a clone whose original is still in use. First start
every coordinator that still has its data directory, because those can tell whether decisions are missing.

After LOG_MOVED, a coordinator takes the log as it is, and asks the databases for commits that it lacks.
After LOG_WENT_BACK, the coordinator's replica replaces the log, which is then SUSPECT.

The etag is the term that `covenant cluster list` shows.

Exit codes:
  0   done, or there is nothing to accept
  1   you did not confirm
  6   another coordinator has more of the log, or this one is not ready
  7   no answer: the command may have taken effect

Examples:
  covenant log accept --reason 'the server was upgraded'")]
pub(crate) struct Args {
    /// End FENCES_WAIT instead, although some databases have not been asked. If one of them has a commit that the log
    /// has lost, the other branches of that transaction are rolled back.
    #[arg(long)]
    without_proofs: bool,
    #[command(flatten)]
    command: AdminCommandArgs,
}

fn consequence(doubt: LogDoubt) -> &'static str {
    match doubt {
        LogDoubt::Moved => "this database becomes the only log, and no other copy of it may be used again",
        LogDoubt::WentBack => {
            "this coordinator's replica replaces the log in the database and all other replicas, and is then SUSPECT"
        }
        LogDoubt::Unchecked => {
            "ids without an outcome are aborted again, although some databases have not been asked"
        }
        LogDoubt::None | LogDoubt::Unspecified => {
            "the log has neither moved nor gone back, or no fence waits. FENCES_WAIT needs --without-proofs"
        }
    }
}

pub(super) async fn run(
    Args {
        without_proofs,
        command: args,
    }: Args,
) -> Result<Exit, Failure> {
    let (link, confirm) = (args.endpoint.client()?.link().clone(), &args.admin.confirm);
    let look = format!("covenant status{}", args.endpoint.to_option());
    let term = match term(&link, &args).await {
        // A log that was moved into a directory has no terms.
        Err(failure) if without_proofs && failure.code == "NO_CLUSTER" => 0,
        term => term?,
    };
    let call = |validate_only| {
        let request = AcceptLogRequest {
            actor: confirm.actor(),
            reason: args.admin.reason.clone(),
            term,
            without_proofs,
            validate_only,
        };
        move |channel, until| {
            let request = bounded(request.clone(), until);
            async move { LogServiceClient::new(channel).accept_log(request).await }
        }
    };
    let planned = link.ask(READ_TIMEOUT, call(true)).await;
    let doubt = planned
        .map_err(|error| with_next_step(error.into(), &look))?
        .get_ref()
        .doubt();
    let (what, is_done) = (consequence(doubt), !confirm.dry_run && doubt != LogDoubt::None);
    if !is_done {
        say(&format!(
            "nothing was done{} {what}",
            if doubt == LogDoubt::None {
                ";"
            } else {
                "; after a real run,"
            }
        ));
    } else if !confirm.agrees(what)? {
        say("nothing was done");
        return Ok(Exit::Negative);
    } else if without_proofs {
        answered(&look, link.order(COMMAND_TIMEOUT, call(false))).await?;
    } else {
        say("waiting for the coordinator to take the log");
        let order = link.order(COMMAND_TIMEOUT, call(false));
        let owner = answered(&look, next_owner(&link, term, order)).await?;
        owner.map_err(|failure| with_next_step(failure, &look))?;
    }
    let shown = Object::default()
        .with("doubt", doubt.as_str_name().trim_start_matches("LOG_DOUBT_"))
        .with("accepted", is_done)
        .with("next", look);
    let columns = [
        column("DOUBT", "doubt"),
        column("ACCEPTED", "accepted"),
        column("NEXT", "next"),
    ];
    args.output
        .one(&shown, |wide| vec![Table::of(&columns, [&shown], wide)])?;
    Ok(Exit::Done)
}
