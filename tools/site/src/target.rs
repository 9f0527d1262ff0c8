//! Describes a database that a restore is about to fill, or that an operator has loaded already.

use std::fs::File;
use std::path::PathBuf;

use covenant_database::Database;
use covenant_database::snapshot::Server;
use covenant_kit::exit::{Exit, Failure};
use covenant_kit::progress::mebibytes;
use covenant_rules::Lineage;

use crate::manifest::{Dumped, unreadable};
use crate::missing::Missing;
use crate::outline::Outline;
use crate::programs::{Program, Running, each_line};

/// A database, and the dump for it.
pub(crate) struct Target<'a> {
    pub(crate) dumped: &'a Dumped,
    pub(crate) database: &'a Database,
    pub(crate) path: PathBuf,
    /// The identity that it will have.
    pub(crate) identity: Lineage,
    pub(crate) place: Vec<String>,
    pub(crate) outline: Outline,
    /// The program that will load the dump, unless it is loaded already.
    pub(crate) loader: Option<Program>,
    /// Whether the current rows of system-versioned tables need another end on this server.
    pub(crate) moves_row_ends: bool,
    /// What the checks have found.
    pub(crate) missing: Vec<Missing>,
    pub(crate) server: Server,
    pub(crate) stamp: i64,
    pub(crate) seed: u128,
}

pub(crate) fn unsuitable(name: &str, why: &str) -> Failure {
    let why = format!("{name}: {why}; nothing was changed");
    Failure::new(Exit::WrongState, "RESTORE_TARGET", why)
}

impl Target<'_> {
    pub(crate) fn open(&self) -> Result<File, Failure> {
        File::open(&self.path).map_err(|error| unreadable(&self.path, &error))
    }
}

pub(crate) fn with_progress(mut take: impl FnMut(&mut [u8])) -> impl FnMut(&mut [u8]) {
    let (mut progress, mut bytes) = (mebibytes("read"), 0);
    move |line| {
        bytes += line.len() as u64;
        progress(bytes);
        take(line);
    }
}

pub(crate) async fn read_output(mut running: Running, take: impl FnMut(&mut [u8])) -> Result<(), Failure> {
    let read = each_line(running.child.stdout.take(), with_progress(take)).await;
    read.map_err(|why| running.failed(why))?;
    running.ended().await
}
