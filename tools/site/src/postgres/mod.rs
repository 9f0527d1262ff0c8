//! Holds what a site's backup and restore do only for PostgreSQL, whose dumps are archives that `pg_restore` reads.

mod archive;

use covenant_database::snapshot::{Reader, Server};
use covenant_kit::exit::Failure;
use covenant_kit::output::say;

use crate::databases::failed;
use crate::load::{run, send};
use crate::missing::Missing;
use crate::outline::Outline;
use crate::programs::{Product, Program, Running};
use crate::target::{Target, read_output};
use archive::{Archive, Messages};

/// From this version on, `pg_restore` sets `transaction_timeout`, which earlier servers refuse.
const TRANSACTION_TIMEOUT: u32 = 17;

/// The options that decide what a dump contains.
pub(crate) async fn dump_options(reader: &mut Reader) -> Result<String, Failure> {
    // A restored subscription would name the original's replication slot. The backup has its own copy of the log.
    Ok(match reader.has_log().await.map_err(failed)? {
        true => "--no-subscriptions --exclude-schema=covenant_log".into(),
        false => "--no-subscriptions".into(),
    })
}

pub(crate) fn warn_if_newer(name: &str, pg_dump: &Program, server: &Server) {
    if pg_dump.release() > Product::Postgres.release(&server.version) {
        let version = &pg_dump.version;
        say(&format!(
            "warning: {name}: pg_dump {version} is newer than the server, so a restore may need a server of that version"
        ));
    }
}

/// Says why this `pg_restore` cannot load into this server.
pub(crate) fn obstacle(pg_restore: &Program, server: &Server) -> Option<String> {
    let (own, other, first) = (&pg_restore.version, &server.version, vec![TRANSACTION_TIMEOUT]);
    let why = format!("pg_restore {own} cannot load into PostgreSQL {other}; use the same version of both");
    (Product::Postgres.release(other) < first && pg_restore.release() >= first).then_some(why)
}

/// The outline of the script that this program prints.
pub(crate) async fn outline(target: &Target<'_>, running: Running) -> Result<Outline, Failure> {
    let mut archive = Archive::default();
    read_output(running, |line| archive.read(line)).await?;
    Ok(archive.finish(&target.server.database))
}

/// Returns what the database lacks afterwards. It fails unless the server got the whole dump.
pub(crate) async fn load(target: &Target<'_>, program: &Program) -> Result<Vec<Missing>, Failure> {
    let (name, mut messages) = (&target.dumped.name, Messages::default());
    let feed = async |mut input| send(target, &mut input, |_, _| {}).await;
    let ended = run(target, program, "--verbose", feed, |line| messages.read(line)).await?;
    let missing = |(object, error)| Missing::new(name, &object, error);
    match ended.status.success() || ended.status.code() == Some(1) && messages.has_reached_end() {
        true => Ok(messages.failures().map(missing).collect()),
        false => Err(ended.failure(None)),
    }
}
