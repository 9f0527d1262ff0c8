//! `covenant log copy` moves a coordinator's log between a directory, PostgreSQL and etcd, or writes it to a backup.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use covenant_cluster::{Copier, Error};
use covenant_kit::secrets;
use covenant_kit::table::column;
use covenant_site::log_file::NewFile;
use serde_json::json;

use crate::admin::agrees;
use crate::commands::backup_file::{AuditArgs, Summary, copy_stopped, download};
use crate::commands::offline::{DirectoryArgs, INTERRUPTED, Report, Scratch};
use crate::exit::{Exit, Failure};
use crate::output::{Output, Table, say};
use crate::parse::option;
use crate::progress::mebibytes;
use crate::servers::cluster_failure;
use crate::settings::ConfigArgs;
use crate::stop::{Stop, unless_stopped};

/// Move a coordinator's log between a directory, PostgreSQL and etcd, or copy a shared log to a backup.
#[derive(clap::Args)]
#[command(after_help = "\
Stop all coordinators before a move. A move verifies the log, keeps its lineage and unfinished work, and is
recorded in the audit log. If it is interrupted, run it again. Coordinators can never start on both the old
and the new log.

When you move a log to PostgreSQL or etcd, the directory becomes the first replica.

When you move a log out of either, it is closed there permanently. Give a coordinator's replica as --to. A
new directory also works, unless etcd has only the end of the log.

A copy to a backup changes nothing, and coordinators can keep running.

Exit codes:
  0   done
  1   you did not confirm, or the log is corrupt
  2   --from or --to is wrong
  4   the store was not reached
  6   the log is in use, is closed, or is a different log
  7   the copy was interrupted

Examples:
  covenant log copy --from data/c1 --to postgres://covenant@db1/covenant
  covenant log copy --from etcd://a,b,c/bank --to postgres://covenant@db1/covenant --via data/c1
  covenant log copy --from etcd://a,b,c/bank --to data/c1
  covenant log copy --from etcd://a,b,c/bank --to c1.backup")]
pub(crate) struct Args {
    /// A data directory, postgres://USER@HOST/DATABASE, or etcd://HOST:PORT,HOST:PORT/PREFIX.
    #[arg(long, value_name = "PLACE")]
    from: String,
    /// The destination. From a directory, give a URL. From a URL, give another, a directory, or a new file whose name
    /// ends in .backup.
    #[arg(long, value_name = "PLACE")]
    to: String,
    /// Between two URLs: a coordinator's data directory, which becomes the first replica of the new log.
    #[arg(long, value_name = "DIR")]
    via: Option<String>,
    /// The coordinator's configuration file, for its table `cluster` or `etcd`. Environment variables apply too.
    #[arg(long, value_name = "FILE", env = "COVENANT_CONFIG")]
    config: Option<PathBuf>,
    /// Where to put temporary copies of the log. Default: the system's temporary directory, or the backup's
    /// directory.
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
    /// Only check that the store answers, and say what would happen.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short = 'y')]
    yes: bool,
    #[command(flatten)]
    by: AuditArgs,
    #[command(flatten)]
    output: Output,
}

/// One direction of a move.
struct Leg {
    copier: Arc<Copier>,
    is_inward: bool,
}

pub(super) async fn run(mut args: Args) -> Result<Exit, Failure> {
    let local = directory(&args)?;
    args.by.check()?;
    let mut legs = Vec::new();
    for (place, is_inward) in [(&mut args.from, false), (&mut args.to, true)] {
        if place.contains("://") {
            secrets::hide(place);
            let copier = Copier::new(ConfigArgs::cluster(args.config.clone(), place)?);
            let copier = Arc::new(copier.map_err(|error| cluster_failure(&error))?);
            // From here on it is only shown and audited, so it must have no password.
            copier.url().clone_into(place);
            legs.push(Leg { copier, is_inward });
        }
    }
    let (from, to, is_inward) = (&args.from, &args.to, args.to.contains("://"));
    let serve = format!("covenant serve {}", option("--data-dir", &local));
    let is_backup = !is_inward && to.ends_with(".backup");
    if !is_inward && !is_backup {
        check_is_directory(to.as_ref())?;
    }
    let closed = format!("{from} is closed permanently, and {to} takes its place");
    let log = option("--log", if to.starts_with("etcd") { to } else { "URL" });
    let (what, next) = match (is_inward, is_backup) {
        (true, _) if legs.len() > 1 => (closed, Some(format!("{serve} {log}"))),
        (true, _) => (
            format!("{local} becomes a replica of {to}"),
            Some(format!("{serve} {log}")),
        ),
        (_, true) => (format!("{local} becomes a backup of {from}"), None),
        _ => (closed, Some(serve)),
    };
    if !(args.dry_run || args.yes || is_backup || agrees(&what)?) {
        return Ok(Exit::Negative);
    }
    let mut owner = None;
    for leg in &legs {
        owner = step(&leg.copier, Copier::last_owner)
            .await?
            .map_err(|error| cluster_failure(&error))?;
    }
    if args.dry_run {
        say(&format!(
            "nothing was done, and only the connection was checked; if the checks of a real run pass: {what}"
        ));
    } else if is_backup {
        return back_up(&args, &legs[0].copier, owner).await;
    } else {
        for leg in remaining(&legs, local.as_ref()).await? {
            relocate(&args, &leg.copier, local.clone().into(), leg.is_inward).await?;
        }
        say(&format!("done: {what}"));
    }
    let shown =
        json!({"from": from, "to": to, "dry_run": args.dry_run, "next": next.filter(|_| !args.dry_run)});
    let columns = [column("FROM", "from"), column("TO", "to"), column("NEXT", "next")];
    args.output
        .one(&shown, |wide| vec![Table::of(&columns, [&shown], wide)])?;
    Ok(Exit::Done)
}

/// The one place that is no URL.
fn directory(args: &Args) -> Result<String, Failure> {
    let places = [&args.from, &args.to].into_iter().chain(&args.via);
    let (urls, paths): (Vec<_>, Vec<_>) = places.partition(|place| place.contains("://"));
    let is_known = |url: &&String| {
        ["etcd://", "postgres://", "postgresql://"]
            .iter()
            .any(|one| url.starts_with(one))
    };
    match &paths[..] {
        [path]
            if !path.is_empty()
                && urls.iter().all(is_known)
                && args.via.as_ref().is_none_or(|via| via == *path) =>
        {
            Ok((*path).clone())
        }
        _ => Err(Failure::usage(
            "INVALID_ARGUMENT",
            "one of --from and --to must be postgres://USER@HOST/DATABASE or etcd://HOST:PORT/PREFIX, and the other a path; \
             two URLs need --via DIR. Between two directories, use `covenant move` or `covenant backup`",
        )),
    }
}

/// What is left of a move between two stores. It fails before the old log is closed if the new store would refuse it.
async fn remaining<'a>(legs: &'a [Leg], directory: &Path) -> Result<&'a [Leg], Failure> {
    let [out, inward] = legs else { return Ok(legs) };
    let (source, directory) = (Arc::clone(&out.copier), directory.to_owned());
    let is_out = step(&inward.copier, move |target| {
        source.has_left_for(target, &directory)
    });
    Ok(&legs[usize::from(is_out.await?.map_err(|error| cluster_failure(&error))?)..])
}

/// A mistyped backup name must not be taken for a directory: a move closes the shared log for good.
fn check_is_directory(to: &Path) -> Result<(), Failure> {
    if to.extension().is_some() && !to.is_dir() {
        let why = "--to looks like a file. A backup's name must end in .backup; to move the log, make that directory first";
        return Err(Failure::usage("INVALID_ARGUMENT", why));
    }
    Ok(())
}

async fn relocate(
    args: &Args,
    copier: &Arc<Copier>,
    directory: PathBuf,
    is_inward: bool,
) -> Result<(), Failure> {
    if !is_inward {
        catch_up(copier, &directory).await?.map_err(failure)?;
    }
    let stopped = DirectoryArgs {
        data_dir: directory.clone(),
        scratch: args.scratch.clone(),
        role: None,
    };
    if !stopped.read(Report::of).await?.may_be_copied() {
        let why = "the log is corrupt, and was not moved";
        let mut failure = Failure::new(Exit::Negative, "DATA_DIRECTORY", why);
        failure.next = vec![format!(
            "covenant log verify {}",
            option("--data-dir", &directory.to_string_lossy())
        )];
        return Err(failure);
    }
    let (by, from, to) = (args.by.clone(), args.from.clone(), args.to.clone());
    let audit = move |id: &str| by.clone().encode("CopyLog", &from, &format!("{to} {id}"));
    let moved = step(copier, move |copier| {
        if !is_inward {
            copier.move_out(&directory, audit)?;
        } else if !copier.move_in(&directory, audit, mebibytes("uploaded"))? {
            say(
                "the log is larger than cluster.keep_bytes, so only this directory has its history: \
                 start its coordinator first, and the others will copy the log from it",
            );
        }
        Ok(())
    });
    moved.await?.map_err(failure)
}

async fn back_up(args: &Args, copier: &Arc<Copier>, owner: Option<String>) -> Result<Exit, Failure> {
    let file = NewFile::create(args.to.as_ref())?;
    let replica = Scratch::within(args.scratch.as_deref().unwrap_or(file.folder))?;
    let directory = replica.path().join("replica");
    let backup = match (catch_up(copier, &directory).await?, owner) {
        (Ok(()), _) => copy_stopped(&file, &directory, false).await?,
        (Err(Error::NoPeer(_)), Some(owner)) => {
            say(&format!(
                "the store did not give the log's history, so {owner} is asked; if it has stopped, use `covenant backup --data-dir`"
            ));
            download(&file, &owner, "coordinator").await?
        }
        (Err(error), _) => return Err(failure(error)),
    };
    file.publish()?;
    Summary::of(args.to.as_ref(), &backup).show(args.output)
}

async fn catch_up(copier: &Arc<Copier>, directory: &Path) -> Result<Result<(), Error>, Failure> {
    let directory = directory.to_owned();
    step(copier, move |copier| {
        copier.catch_up(&directory, mebibytes("read"))
    })
    .await
}

/// Runs blocking work on another thread, and stops waiting for it on a signal.
async fn step<T: Send + 'static>(
    copier: &Arc<Copier>,
    work: impl FnOnce(&Copier) -> T + Send + 'static,
) -> Result<T, Failure> {
    let copier = Arc::clone(copier);
    let ended = unless_stopped(
        Stop::on_signal()?,
        tokio::task::spawn_blocking(move || work(&copier)),
    )
    .await;
    ended.and_then(Result::ok).ok_or_else(|| {
        let why = "the copy was interrupted; run the same command again";
        Failure::new(Exit::Unknown, INTERRUPTED, why)
    })
}

fn failure(error: Error) -> Failure {
    let mut failure = cluster_failure(&error);
    match error {
        // A write may have happened.
        Error::Unavailable(_) | Error::Database(_) | Error::Quota => {
            failure.exit = Exit::Unknown;
            failure.message += ". Then run the same command again";
        }
        Error::NoPeer(why) => {
            failure.message = format!(
                "the store did not give the whole log ({why}); give the last owner's data directory as --to, or to `covenant backup --data-dir`"
            );
        }
        _ => {}
    }
    failure
}
