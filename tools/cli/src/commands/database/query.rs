//! `covenant database query`: runs one read-only query in each of several databases, at one moment.

use std::iter::once;

use covenant_base::text_file;
use covenant_database::snapshot::{Reader, Rows};
use covenant_kit::csv::{self, Cell};
use covenant_site::databases::failed;
use futures_util::future::{join_all, try_join_all};
use serde::Serialize;

use super::FileArgs;
use crate::args::EndpointArgs;
use crate::exit::{Exit, Failure};
use crate::holds::HoldArgs;
use crate::output::{Output, Table, say, write};
use crate::parse::time_text;
use crate::progress::Progress;
use crate::stop::DelayedExit;

/// The largest file with a query.
const MAX_SQL_BYTES: usize = 1 << 20;

/// Run one read-only query in each of several databases, all at the same moment.
#[derive(clap::Args)]
#[command(after_help = "\
Each transaction of the coordinator is in all the results or in none. Commits wait while the snapshots are opened,
but not while the queries run. With TLS, the command needs the role operator.

Values are text as the database prints it, also in JSON. Nothing is printed unless all queries succeed.
Ctrl-C cancels them in the servers. See docs/guides/snapshots.md.

Exit codes:
  0   the results were printed
  1   a database refused its query
  2   an argument is wrong, or a URL does not lead to the agent's database
  4   the coordinator, a database or its agent is not available
  5   permission was denied
  6   the snapshot would not be whole, or three holds did not last

Examples:
  export COVENANT_DATABASES='orders=postgres://shop@db1/orders stock=mysql://shop@db2/stock?password-file=stock.secret'
  covenant database query orders='SELECT count(*) FROM orders' stock='SELECT sum(n) FROM stock'
  covenant database query orders=@sold.sql stock=@left.sql --csv")]
pub(crate) struct Args {
    /// A database's name and its query. NAME=@FILE reads the query from a file.
    #[arg(value_name = "NAME=SQL", required = true)]
    queries: Vec<String>,
    /// The address of a database; repeat it for each. Default: the variable COVENANT_DATABASES, with white space between them.
    #[arg(long = "database", value_name = "NAME=URL")]
    databases: Vec<String>,
    #[command(flatten)]
    file: FileArgs,
    /// Print one CSV table. Its first column names the database, and columns with the same name are merged.
    #[arg(long, conflicts_with = "output")]
    csv: bool,
    #[command(flatten)]
    hold: HoldArgs,
    #[command(flatten)]
    endpoint: EndpointArgs,
    #[command(flatten)]
    output: Output,
}

#[derive(Serialize)]
struct Snapshot {
    moment: String,
    results: Vec<Answer>,
}

#[derive(Serialize)]
struct Answer {
    database: String,
    columns: Vec<String>,
    rows: Vec<Vec<Option<String>>>,
}

pub(super) async fn run(args: Args) -> Result<Exit, Failure> {
    let (databases, mut readers, mut queries) =
        (args.file.databases(&args.databases)?, Vec::new(), Vec::new());
    for argument in &args.queries {
        let (name, sql) = read_query(argument)?;
        readers.push(Reader::connect(name, databases.get(name)?));
        queries.push(sql);
    }
    let holder = args.hold.holder(&args.endpoint, "database query")?;
    let mut readers = covenant_database::try_visit(readers).await.map_err(failed)?;
    let moment = time_text(holder.open(&mut readers).await.map_err(failed)?);
    let progress = Progress::default();
    progress.show(&format!("reading the snapshot of {moment}"));
    let ask = async |(reader, sql): (&mut Reader, &String)| {
        let Rows { columns, rows, .. } = reader.query(sql).await?;
        let database = reader.name().to_owned();
        Ok(Answer {
            database,
            columns,
            rows,
        })
    };
    let mut cancellers = Vec::new();
    for reader in &mut readers {
        let database = databases.get(reader.name())?;
        cancellers.push(reader.canceller(database).await.map_err(failed)?);
    }
    let mut delay = DelayedExit::start()?;
    let results = tokio::select! {
        results = try_join_all(readers.iter_mut().zip(&queries).map(ask)) => Some(results),
        () = delay.signalled() => None,
    };
    if !matches!(results, Some(Ok(_))) {
        for error in join_all(cancellers).await.into_iter().filter_map(Result::err) {
            say(&format!("warning: a query may still be running: {error}"));
        }
    }
    let results = delay.end(results).await.map_err(failed)?;
    join_all(readers.into_iter().map(Reader::close)).await;
    drop(progress);
    let snapshot = Snapshot { moment, results };
    let print = move || match args.csv {
        true => write(&csv(&snapshot.results)).map(drop),
        false => args
            .output
            .one(&snapshot, |_| snapshot.results.iter().map(table).collect()),
    };
    // A slow reader must not block the thread that listens for Ctrl-C.
    let printed = tokio::task::spawn_blocking(print).await;
    printed.map_err(|error| Failure::internal("OUTPUT", error.to_string()))??;
    Ok(Exit::Done)
}

fn read_query(argument: &str) -> Result<(&str, String), Failure> {
    let wrong = |why| Failure::usage("INVALID_ARGUMENT", why);
    match argument
        .split_once('=')
        .map(|(name, sql)| (name.trim(), sql.trim()))
    {
        Some((name, sql)) if !name.contains(char::is_whitespace) => match sql.strip_prefix('@') {
            Some(path) => match text_file::read(path.as_ref(), MAX_SQL_BYTES) {
                Ok(sql) => Ok((name, sql)),
                Err(why) => Err(wrong(format!("{path}: {why}"))),
            },
            // The server's error would quote the URL, and log its password.
            None if sql
                .split_once("://")
                .is_some_and(|(scheme, _)| scheme.chars().all(char::is_alphabetic)) =>
            {
                Err(wrong(format!(
                    "the query of {name} is a URL; give that with --database"
                )))
            }
            None => Ok((name, sql.to_owned())),
        },
        _ => Err(wrong(
            "a query has no database; give NAME=SQL, such as orders='SELECT count(*) FROM orders'".into(),
        )),
    }
}

fn table(answer: &Answer) -> Table {
    let titles = ["DATABASE"]
        .into_iter()
        .chain(answer.columns.iter().map(String::as_str));
    let mut table = Table::new(&Vec::from_iter(titles));
    for row in &answer.rows {
        let values = row.iter().map(|value| value.as_deref().unwrap_or("NULL"));
        let cells = [&*answer.database].into_iter().chain(values);
        table.row(cells.map(str::to_owned).collect());
    }
    table
}

fn csv(answers: &[Answer]) -> String {
    // A name that one result has twice gets two columns.
    let keys = |answer: &Answer| {
        let key = |(at, name): (usize, &String)| {
            (
                name.clone(),
                answer.columns[..at].iter().filter(|one| *one == name).count(),
            )
        };
        Vec::from_iter(answer.columns.iter().enumerate().map(key))
    };
    let mut all = Vec::new();
    for key in answers.iter().flat_map(keys) {
        if !all.contains(&key) {
            all.push(key);
        }
    }
    fn cell(value: Option<&String>) -> Cell<'_> {
        match value {
            None => Cell::Null,
            Some(text) if !text.starts_with('+') && text.parse().is_ok_and(f64::is_finite) => {
                Cell::Number(text)
            }
            Some(text) => Cell::Text(text),
        }
    }
    let header = once(Cell::Text("database")).chain(all.iter().map(|(name, _)| cell(Some(name))));
    let rows = answers.iter().flat_map(|answer| {
        let own = keys(answer);
        let places = Vec::from_iter(all.iter().map(|key| own.iter().position(|one| one == key)));
        answer.rows.iter().map(move |row| {
            let cells = places.iter().map(|at| cell(at.and_then(|at| row[at].as_ref())));
            once(Cell::Text(&answer.database)).chain(cells).collect()
        })
    });
    csv::write(once(header.collect()).chain(rows))
}
