//! `covenant database` runs the agents of databases in a process of their own, checks a database, queries several, and makes
//! a quiet point.

mod access;
mod agents;
mod query;
pub(crate) mod quiet;
mod running;

use covenant_client::{Link, Role};
use covenant_database::{Database, Error, Problem, Route};
use covenant_kit::secrets;
use serde_json::json;

use crate::exit::{Exit, Failure};
use crate::logging::LogArgs;
use crate::output::{Output, write};
use crate::servers;
use crate::settings::AgentArgs;
use crate::stop::{StopArgs, on_hangup, unless_stopped};
pub(crate) use agents::{FileArgs, open_all};
pub(crate) use running::{Change, Running};

#[derive(clap::Subcommand)]
pub(crate) enum Verb {
    Run(RunArgs),
    Check(CheckArgs),
    Query(query::Args),
    Quiet(quiet::Args),
}

/// Run the agents of databases, apart from the coordinator.
#[derive(clap::Args)]
#[command(after_help = "\
An agent commits or rolls back the branches that applications prepare in its database. `covenant serve
--database` runs the same agents inside the coordinator. Use this command if the coordinator must not have the
databases' credentials. With TLS, it needs the role participant under each database's name.

When it is ready, it prints one line on stdout: {\"ready\":true,\"databases\":{\"orders\":\"joined\"}}. If the
coordinator or a database is down, it keeps trying. A second process for the same name stands by, and takes over
when the first stops. SIGTERM and SIGINT stop it. On SIGHUP it adds and removes the databases that were added
to its --config file or removed from it.

Exit codes:
  0   stopped
  2   an argument is wrong

Examples:
  covenant database run orders=postgres://shop@db1/orders stock=mysql://shop@db2/stock?password-file=stock.secret
  COVENANT_DATABASES='orders=postgres://shop:secret@db1/orders' covenant database run")]
pub(crate) struct RunArgs {
    /// The databases. Default: the variable COVENANT_DATABASES, with white space between them.
    #[arg(value_name = "NAME=URL")]
    databases: Vec<String>,
    /// The coordinator to join, as http://HOST:PORT or https://HOST:PORT. For a cluster, separate several addresses
    /// with commas.
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:7400")]
    coordinator: String,
    #[command(flatten)]
    file: FileArgs,
    #[command(flatten)]
    agents: AgentArgs,
    #[command(flatten)]
    log: LogArgs,
    #[command(flatten)]
    stop: StopArgs,
}

/// Say what a database lacks for transactions, with the SQL that fixes it.
#[derive(clap::Args)]
#[command(after_help = "\
It checks the server's version and settings, and the privileges of the URL's login. It changes nothing.

Exit codes:
  0   an agent can use the database; there may be warnings
  1   an agent would refuse the database
  2   the URL is wrong
  4   the server was not reached, or refused the login

Examples:
  covenant database check postgres://shop@db1/orders
  covenant database check 'mysql://shop@db2/stock?password-file=stock.secret&ssl-ca=ca.crt'")]
pub(crate) struct CheckArgs {
    /// The database, as `postgres://USER@HOST:PORT/DATABASE` or `mysql://USER@HOST:PORT/DATABASE`.
    #[arg(value_name = "URL")]
    url: String,
    #[command(flatten)]
    output: Output,
}

pub(crate) async fn run(verb: Verb) -> Result<Exit, Failure> {
    match verb {
        Verb::Run(args) => run_agents(args).await,
        Verb::Check(args) => check(args).await,
        Verb::Query(args) => query::run(args).await,
        Verb::Quiet(args) => quiet::run(args).await,
    }
}

async fn run_agents(args: RunArgs) -> Result<Exit, Failure> {
    args.log.start()?;
    let (addresses, mut agents) = args.file.addresses(&args.databases)?;
    args.agents.apply(&mut agents);
    if addresses.is_empty() {
        let why = "no database is named; give NAME=URL, such as orders=postgres://USER@HOST/DATABASE";
        return Err(Failure::usage("DATABASE_URL", why));
    }
    let link = Link::new(&args.coordinator).map_err(|error| match error {
        covenant_client::Error::Refused(_) => error.into(),
        _ => Failure::usage("COORDINATOR", format!("--coordinator: {error}")),
    })?;
    let route = Route::Remote(link.expecting(Role::Coordinator).into());
    let running = Running::new(route, agents.clone(), false);
    let (change, stop) = (running.plan(addresses.into_iter().collect())?, args.stop.start()?);
    running.apply(change);
    let reloading = running.clone();
    on_hangup(move || {
        let (addresses, mut read) = args.file.addresses(&args.databases)?;
        reloading.reload(reloading.plan(addresses.into_iter().collect())?);
        args.agents.apply(&mut read);
        if read != agents {
            tracing::warn!(
                "only the list of databases was reloaded; the changed keys of [agents] need a restart"
            );
        }
        Ok(())
    })?;
    if let Some(databases) = unless_stopped(stop.clone(), running.settled()).await {
        servers::print_ready(json!({ "databases": databases }))?;
    }
    stop.wait().await;
    Ok(Exit::Done)
}

async fn check(args: CheckArgs) -> Result<Exit, Failure> {
    let failure = |error| match error {
        Error::Address(why) => Failure::usage("DATABASE_URL", why),
        other => Failure::new(Exit::NeverSent, "DATABASE_UNAVAILABLE", other.to_string()),
    };
    // People paste the argument of --database.
    let named = args
        .url
        .split_once('=')
        .filter(|(name, _)| !name.contains(['/', ':', '@']));
    let database = Database::new(named.map_or(&args.url, |(_, url)| url)).map_err(failure)?;
    let checked = database.check().await.map_err(failure)?;
    let usable = !checked.problems.iter().any(|problem| problem.refused);
    let severity = |problem: &Problem| if problem.refused { "error" } else { "warning" };
    if args.output.is_for_programs() {
        let view = |one: &Problem| json!({ "code": one.code, "severity": severity(one), "what": one.what, "why": one.why, "fix": one.fix });
        let problems = Vec::from_iter(checked.problems.iter().map(view));
        let view = json!({ "server": checked.server, "usable": usable, "problems": problems });
        args.output.one(&view, |_| Vec::new())?;
        return Ok(Exit::done_if(usable));
    }
    let mut text = String::new();
    for one in &checked.problems {
        let lines = [
            format!("{}: {}", severity(one), one.what),
            format!("  why: {}", one.why),
            format!("  fix: {}", one.fix),
        ];
        text.extend(lines.map(|line| line.replace(char::is_control, "?") + "\n"));
    }
    let server = if checked.server.is_empty() {
        "the server"
    } else {
        &checked.server
    };
    text += &match usable {
        true => format!("{server} is ready for Covenant\n"),
        false => format!("{server} is not ready for Covenant; fix the errors, and check again\n"),
    };
    write(&secrets::mask(&text))?;
    Ok(Exit::done_if(usable))
}
