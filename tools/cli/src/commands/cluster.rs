//! `covenant cluster` lists the coordinators that share a log, and hands the log from one to another.

use std::time::{Duration, Instant};

use covenant_client::{Error, Link, Refusal, bounded};
use covenant_kit::object::Object;
use covenant_kit::table::column;
use covenant_operator::orders::next_owner;
use covenant_proto::v1::cluster_service_client::ClusterServiceClient;
use covenant_proto::v1::standby_service_client::StandbyServiceClient;
use covenant_proto::v1::{
    ClusterMember, ClusterView, ForceHandOverRequest, GetClusterRequest, HandOverRequest, LackedDatabase,
    ListLackedDatabasesRequest, MemberRole,
};
use tonic::transport::Channel;

use crate::admin::{AdminCommandArgs, COMMAND_TIMEOUT, answered, with_next_step};
use crate::args::{EndpointArgs, READ_TIMEOUT};
use crate::exit::{Exit, Failure};
use crate::output::{Output, Table, say};
use crate::view::status::{MEMBERS, cluster, store};

#[derive(clap::Subcommand)]
pub(crate) enum Verb {
    /// Show which coordinator owns the log, how far behind each standby is, and which databases it lacks. This also
    /// works when there is no owner.
    #[command(after_help = "Exit codes:
  0   there is an owner
  1   there is none
  4   the server was not reached
  6   the log is in a directory")]
    List {
        #[command(flatten)]
        endpoint: EndpointArgs,
        #[command(flatten)]
        output: Output,
    },
    /// Hand the log over to a standby, and wait until that standby is serving. The old owner becomes a standby.
    #[command(after_help = "\
The etag is the term that `covenant cluster list` shows.

Exit codes:
  0   done
  1   you did not confirm, or another coordinator took the log
  6   the standby does not exist, cannot take over, or lacks a database
  7   no answer: the command may have taken effect")]
    HandOver {
        /// The standby's name or address. Default: the one that lacks the fewest databases, and is most up to date.
        #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        to: Option<String>,
        /// Hand over even if the standby lacks a database that the owner reaches. Transactions in it then abort.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        args: AdminCommandArgs,
    },
}

pub(crate) async fn run(verb: Verb) -> Result<Exit, Failure> {
    let (endpoint, output) = match verb {
        Verb::HandOver { to, force, args } => return hand_over(to, force, &args).await,
        Verb::List { endpoint, output } => (endpoint, output),
    };
    let client = endpoint.client()?;
    let (seen, lacked) = (view(client.link()).await?, lacked(client.link()).await?);
    let is_whole = lacked.is_empty();
    let shown = cluster(&seen).with_list("lacked_databases", lacked);
    let lacks = [
        column("STANDBY", "standby"),
        column("LACKS-DATABASE", "database"),
        column("WHY", "problem"),
    ];
    let summary = [
        column("LOG", "log"),
        column("TERM", "term").right(),
        column("KEPT-BYTES", "kept_bytes").right(),
        column("MAX-KEPT-BYTES", "max_kept_bytes").right(),
        column("ANSWERED-BY", "answered_by"),
        column("PROBLEM", "problem"),
    ];
    output.one(&shown, |wide| {
        let mut tables = vec![
            Table::of(MEMBERS, shown.list("members"), wide),
            Table::of(&summary, [&shown], wide),
            Table::of(store(&seen), [&shown], wide),
        ];
        tables.extend((!is_whole).then(|| Table::of(&lacks, shown.list("lacked_databases"), wide)));
        tables
    })?;
    let has_owner = seen.members.iter().any(|one| one.role() == MemberRole::Owner);
    if !has_owner {
        say("no owner is known; if this continues, see docs/operating/runbook.md, CovenantNoOwner");
    }
    Ok(Exit::done_if(has_owner))
}

async fn view(link: &Link) -> Result<ClusterView, Error> {
    let call = |channel, until| async move {
        ClusterServiceClient::new(channel)
            .get_cluster(bounded(GetClusterRequest {}, until))
            .await
    };
    let answer = link.ask(READ_TIMEOUT, call).await?;
    Ok(answer.into_inner().cluster.unwrap_or_default())
}

async fn lacked(link: &Link) -> Result<Vec<Object>, Error> {
    let call = |channel, until| async move {
        StandbyServiceClient::new(channel)
            .list_lacked_databases(bounded(ListLackedDatabasesRequest {}, until))
            .await
            .map(|answer| answer.into_inner().databases)
    };
    let shown = |one: &LackedDatabase| {
        Object::default()
            .with("standby", &one.standby)
            .with("address", &one.address)
            .with("database", &one.database)
            .with("problem", &one.problem)
            .with("owner_reaches", one.owner_reaches)
    };
    Ok(link.ask(READ_TIMEOUT, call).await?.iter().map(shown).collect())
}

/// Sends the command, and returns the successor. It is forced only after a refusal.
async fn send(
    channel: Channel,
    request: HandOverRequest,
    force: bool,
    until: tokio::time::Instant,
) -> tonic::Result<Option<ClusterMember>> {
    let lacks =
        |status: &_| Refusal::from_status(status).is_some_and(|why| why.reason == "STANDBY_LACKS_DATABASE");
    let mut cluster = ClusterServiceClient::new(channel.clone());
    match cluster.hand_over(bounded(request.clone(), until)).await {
        Err(status) if force && lacks(&status) => {
            let hand_over = Some(request);
            let forced = bounded(ForceHandOverRequest { hand_over }, until);
            let answer = StandbyServiceClient::new(channel).force_hand_over(forced).await?;
            Ok(answer.into_inner().successor)
        }
        answer => Ok(answer?.into_inner().successor),
    }
}

/// The term for which an admin command is meant.
pub(super) async fn term(link: &Link, args: &AdminCommandArgs) -> Result<u64, Failure> {
    let Some(etag) = &args.admin.confirm.etag else {
        return Ok(view(link).await?.term);
    };
    let look = format!("covenant cluster list{}", args.endpoint.to_option());
    let wrong = |_| {
        Failure::usage(
            "INVALID_ARGUMENT",
            format!("--etag is {etag:?}; give the TERM of `{look}`"),
        )
    };
    etag.parse().map_err(wrong)
}

async fn hand_over(to: Option<String>, force: bool, args: &AdminCommandArgs) -> Result<Exit, Failure> {
    let (link, confirm) = (args.endpoint.client()?.link().clone(), &args.admin.confirm);
    let look = format!("covenant cluster list{}", args.endpoint.to_option());
    let term = term(&link, args).await?;
    let call = |to: String, validate_only| {
        let request = HandOverRequest {
            actor: confirm.actor(),
            reason: args.admin.reason.clone(),
            to,
            term,
            validate_only,
        };
        move |channel, until| send(channel, request.clone(), force, until)
    };
    let planned = link.ask(READ_TIMEOUT, call(to.unwrap_or_default(), true)).await;
    let planned = planned.map_err(|error| with_next_step(error.into(), &look))?;
    let successor = planned.unwrap_or_default();
    if confirm.dry_run {
        say("nothing was done; this coordinator would become the owner");
        return show(args.output, &successor, term + 1, None).map(|()| Exit::Done);
    }
    let ClusterMember { name, address, .. } = &successor;
    if !confirm.agrees(&format!("{name} at {address} takes over, and clients reconnect"))? {
        say("nothing was done");
        return Ok(Exit::Negative);
    }
    let began = Instant::now();
    let order = link.order(COMMAND_TIMEOUT, call(successor.address.clone(), false));
    let now = answered(&look, next_owner(&link, term, order))
        .await?
        .map_err(|failure| with_next_step(failure, &look))?;
    if now.answered_by != successor.address {
        say(&format!("{address} did not take the log in time; see its log"));
    }
    let owner = now.members.into_iter().find(|one| one.address == now.answered_by);
    let took = Some(began.elapsed());
    show(args.output, &owner.unwrap_or_default(), now.term, took)?;
    Ok(Exit::done_if(now.answered_by == successor.address))
}

fn show(output: Output, owner: &ClusterMember, term: u64, took: Option<Duration>) -> Result<(), Failure> {
    let shown = Object::default()
        .with("owner", &owner.name)
        .with("address", &owner.address)
        .with("term", term)
        .with("took_ms", took.map(|took| took.as_millis() as u64))
        .with("dry_run", took.is_none());
    let columns = [
        column("OWNER", "owner"),
        column("ADDRESS", "address"),
        column("TERM", "term").right(),
        column("TOOK-MS", "took_ms").right(),
    ];
    output.one(&shown, |wide| vec![Table::of(&columns, [&shown], wide)])
}
