//! `covenant bench`: measures throughput and latency with `covenant-loadtest`. Its child processes run as
//! `bench-child`.

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use covenant_client::{Client, Link};
use covenant_loadtest::{Many, Options};

use crate::args::READ_TIMEOUT;
use crate::exit::{Exit, Failure};
use crate::output::{Output, say};
use crate::participant_client::check_name;
use crate::stop::{Stop, StopArgs, unless_stopped};

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("sql").args(["databases", "many_databases"]))]
#[command(after_help = "\
Without --rate, each caller waits for the answer to one transfer before it sends the next (closed loop). With
--rate, transfers start at a fixed rate (open loop), and latency is measured from the planned start of each
transfer.

With --endpoint, use ledgers that you can throw away. The benchmark opens the accounts bench-0, bench-1 and so
on, and leaves large balances in them. It compares the totals before and after, so nobody else may move money
at these ledgers while it runs. Over https it needs an operator's credentials.

Exit codes:
  0   the run finished, and the money adds up
  1   the money does not add up, nothing was decided, or the run was interrupted
  2   an argument is wrong
  4   a server was not reached
  6   there is no directory on a disk
  7   a server did not answer after the load
  70  the benchmark could not finish

Examples:
  covenant bench
  covenant bench --concurrency 256 --duration 30s -o json
  covenant bench --rate 2000 --aborts 5 --read-only 20
  covenant bench --accounts 1                                  one hot account on each side
  covenant bench --compare -o json                             needs PostgreSQL 15 or later on this machine
  covenant bench --presumptions --accounts 100                 presumed abort and presumed commit
  covenant bench --databases                                   your own SQL; needs PostgreSQL 13 or later
  covenant bench --many-databases 500 --duration 20s           idle databases beside two busy ones
  covenant bench --endpoint http://127.0.0.1:7400 --ledger ledger-a=http://127.0.0.1:7410 \\
                 --ledger ledger-b=http://127.0.0.1:7411")]
pub(crate) struct Args {
    #[command(flatten)]
    options: Options,
    /// Compare Covenant with three references at 1, 64, 256 and 1,024 concurrent transfers.
    ///
    /// The first is a baseline that sends the same messages and fsyncs the same bytes, but has no protocol logic
    /// (`floor` in the JSON output). The second is that baseline with a plain file as its log. The third is
    /// PostgreSQL's own two-phase commit.
    #[arg(long, conflicts_with_all = ["endpoint", "rate", "concurrency", "branches", "aborts", "read_only"])]
    compare: bool,
    /// Compare transfers with and without an event, in eight rounds of --duration, and measure how fast the feed
    /// delivers.
    #[arg(long, conflicts_with_all = ["endpoint", "rate", "compare"])]
    events: bool,
    /// Compare plain transfers with five-step sagas, in eight rounds of --duration, and measure the cost of waiting
    /// sagas.
    #[arg(long, conflicts_with_all = ["endpoint", "rate", "compare", "events", "branches", "aborts", "read_only"])]
    sagas: bool,
    /// Compare clear text with mutual TLS, in eight rounds of --duration. The benchmark creates its own certificates.
    #[arg(long, conflicts_with_all = ["endpoint", "rate", "compare", "events", "sagas"])]
    tls: bool,
    /// Compare a log on disk with a log on this etcd (etcd://HOST:PORT,...), in eight rounds of --duration. Use an
    /// etcd that you can throw away: the benchmark leaves its keys there and compacts etcd's history.
    #[arg(long, value_name = "URL", conflicts_with_all = ["endpoint", "rate", "compare", "events", "sagas", "tls"])]
    etcd: Option<String>,
    /// Compare an UPDATE in each of two PostgreSQL databases through Covenant with bare PREPARE TRANSACTION and
    /// COMMIT PREPARED, at 1 and at 64 at a time, or at --concurrency (at most 256).
    ///
    /// There are three sides: Covenant, an ordinary application without a coordinator (`bare`), and one that sends
    /// BEGIN, the UPDATE and PREPARE TRANSACTION in one message. Each runs for --duration, divided into six rounds.
    /// The report also counts each side's statements and round trips.
    #[arg(long, conflicts_with_all = ["endpoint", "rate", "compare", "events", "sagas", "tls", "etcd", "branches", "aborts", "read_only", "skew", "seed", "caller_processes"])]
    databases: bool,
    /// Measure what this many idle databases cost their PostgreSQL server and the coordinator, how fast orders are in
    /// two of them, and how soon those go on after the coordinator is killed. With --etcd, a standby takes over.
    ///
    /// It compares with 2 databases and with a tenth. Four callers, or --concurrency, run for --duration in each of
    /// eight turns. It takes ten minutes or more, and each PostgreSQL database needs 8 MB of disk.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(2..=2_048), conflicts_with_all = ["endpoint", "rate", "compare", "events", "sagas", "tls", "http", "deadlocks", "presumptions", "branches", "aborts", "read_only", "skew", "seed", "caller_processes"])]
    many_databases: Option<u32>,
    /// With --many-databases: the coordinator's option of this name.
    #[arg(long, value_name = "DURATION", requires = "many_databases", default_value = "5s", value_parser = crate::settings::idle_check_period)]
    idle_check_period: u64,
    /// With --databases: put the second database in MariaDB, or in the MySQL that MYSQL_BINDIR names. With
    /// --many-databases: put all there.
    #[arg(long, requires = "sql")]
    mariadb: bool,
    /// With --databases: compare Covenant with and without one snapshot of both databases a second, at 16 at a time.
    /// It does so again with ten times the accounts.
    #[arg(long, requires = "databases")]
    snapshots: bool,
    /// Compare transfers over HTTP/1.1 and JSON with unary gRPC calls, in eight rounds of --duration.
    #[arg(long, conflicts_with_all = ["endpoint", "rate", "compare", "events", "sagas", "tls", "etcd", "databases"])]
    http: bool,
    /// Compare deadlock detection with a lock timeout of 5 s alone, each for --duration. Eight callers, or --concurrency,
    /// make transfers in opposite directions between ten rows of two PostgreSQL databases.
    #[arg(long, conflicts_with_all = ["endpoint", "rate", "compare", "events", "sagas", "tls", "etcd", "databases", "http", "branches", "aborts", "read_only", "skew", "accounts", "warm_up", "caller_processes"])]
    deadlocks: bool,
    /// Compare presumed abort with presumed commit at 2, 8 and 64 branches, without aborts and with 10 percent of
    /// them. Each of the twelve rows runs for --duration, divided into two rounds.
    #[arg(long, conflicts_with_all = ["endpoint", "compare", "events", "sagas", "tls", "etcd", "databases", "http", "deadlocks", "branches", "aborts", "read_only"])]
    presumptions: bool,
    /// With --sagas: how many sagas to leave waiting for a service to complete a step.
    #[arg(long, value_name = "N", requires = "sagas", default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=200_000))]
    waiting: u32,
    /// Also write the result of --compare as an SVG plot.
    #[arg(long, value_name = "FILE", requires = "compare")]
    plot: Option<PathBuf>,
    #[command(flatten)]
    output: Output,
}

#[derive(clap::Args)]
pub(crate) struct ChildArgs {
    /// What to do, as JSON.
    job: String,
    /// A name that is unique among the bench's processes.
    #[arg(long)]
    run: String,
    #[command(flatten)]
    stop: StopArgs,
}

pub(crate) async fn run_child(args: ChildArgs) -> Result<Exit, Failure> {
    let work = covenant_loadtest::run_child(&args.run, &args.job);
    unless_stopped(args.stop.start()?, work).await.transpose()?;
    Ok(Exit::Done)
}

pub(crate) async fn run(args: Args) -> Result<Exit, Failure> {
    args.options.check()?;
    let ended = if args.compare {
        unless_stopped(Stop::on_signal()?, compare(args)).await
    } else if args.databases || args.many_databases.is_some() {
        unless_stopped(Stop::on_signal()?, databases(args)).await
    } else if args.events
        || args.sagas
        || args.tls
        || args.http
        || args.deadlocks
        || args.presumptions
        || args.etcd.is_some()
    {
        unless_stopped(Stop::on_signal()?, in_turns(args)).await
    } else {
        unless_stopped(Stop::on_signal()?, measure(args)).await
    };
    ended.ok_or_else(|| Failure::new(Exit::Negative, "INTERRUPTED", "the bench was interrupted"))?
}

async fn measure(Args { options, output, .. }: Args) -> Result<Exit, Failure> {
    // Wrong addresses must be found before any money moves.
    if let Some(endpoint) = &options.endpoint {
        Client::new(endpoint)?.figures(READ_TIMEOUT).await?;
    }
    for ledger in &options.ledger {
        let link = Link::new(&ledger.url)?.expecting(covenant_net::Role::Participant);
        check_name(&link, &ledger.name, &ledger.url).await?;
    }
    let report = covenant_loadtest::measure(&options).await?;
    output.one(&report, |_| report.tables())?;
    if report.decided() == 0 {
        say("covenant: nothing was decided, so nothing was measured; the reasons are counted above");
    } else if !report.adds_up() && options.endpoint.is_some() {
        say("covenant: check whether anybody else moved money at these ledgers during the run");
    }
    Ok(Exit::done_if(report.decided() > 0 && report.adds_up()))
}

async fn in_turns(args: Args) -> Result<Exit, Failure> {
    let (report, table) = if args.sagas {
        covenant_loadtest::measure_sagas(&args.options, args.waiting).await?
    } else if let Some(url) = &args.etcd {
        covenant_loadtest::measure_etcd(&args.options, url).await?
    } else if args.http {
        covenant_loadtest::measure_http(&args.options).await?
    } else if args.deadlocks {
        covenant_loadtest::measure_deadlocks(&args.options).await?
    } else if args.presumptions {
        covenant_loadtest::measure_presumptions(&args.options).await?
    } else if args.tls {
        covenant_loadtest::measure_tls(&args.options).await?
    } else {
        covenant_loadtest::measure_events(&args.options).await?
    };
    args.output.one(&report, |_| vec![table])?;
    Ok(Exit::Done)
}

async fn databases(args: Args) -> Result<Exit, Failure> {
    let (report, tables) = match args.mariadb {
        is_mariadb if args.many_databases.is_some() => {
            let many = Many {
                count: args.many_databases.unwrap_or_default(),
                is_mariadb,
                etcd: args.etcd.as_deref(),
                idle_check_period: Duration::from_millis(args.idle_check_period),
            };
            covenant_loadtest::measure_many_databases(&args.options, &many).await?
        }
        mariadb if args.snapshots => covenant_loadtest::measure_snapshots(&args.options, mariadb).await?,
        true => covenant_loadtest::measure_with_mariadb(&args.options).await?,
        false => covenant_loadtest::measure_databases(&args.options).await?,
    };
    args.output.one(&report, |_| tables)?;
    Ok(Exit::Done)
}

async fn compare(args: Args) -> Result<Exit, Failure> {
    let shown = args.plot.clone().unwrap_or_default().display().to_string();
    let unwritable = |error| Failure::usage("PLOT", format!("--plot {shown} cannot be written: {error}"));
    if let Some(path) = &args.plot {
        // Fail before the minutes of measuring, but keep the old plot until there is a new one.
        let opened = File::options().append(true).create(true).open(path);
        opened.map_err(unwritable)?;
    }
    let compared = covenant_loadtest::compare(&args.options).await?;
    if let Some(path) = &args.plot {
        std::fs::write(path, compared.plot()).map_err(unwritable)?;
    }
    args.output.one(&compared, |_| compared.tables())?;
    Ok(Exit::Done)
}
