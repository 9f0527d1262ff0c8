//! Opens the log of a stopped server in a scratch copy, and reads its records even if it is corrupt.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};

use covenant_cluster::{REPLICA_ROLE, Replica, is_replica};
use covenant_journal::{
    Journal, Opened, Options, Salvage, Stopped, copy_stopped, knows_its_end, open_copied_store, open_copy,
    owner,
};

use super::record::{Place, RecordView, Role};
use super::scratch::Scratch;
use crate::exit::{Exit, Failure};
use crate::servers::{journal_failure, one_line};
use crate::stop::{Stop, unless_stopped};

/// The failure code of a command that a signal interrupted.
pub(crate) const INTERRUPTED: &str = "INTERRUPTED";

/// Selects the log to read.
#[derive(clap::Args, Clone)]
pub(crate) struct DirectoryArgs {
    /// The data directory of a coordinator or of a ledger.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// Where to put a temporary copy of the directory. Default: the system's temporary directory.
    #[arg(long, value_name = "DIR")]
    pub(crate) scratch: Option<PathBuf>,
    /// The kind of server that wrote the log, if its `format` file is lost.
    #[arg(long, value_enum)]
    pub(crate) role: Option<Role>,
}

impl DirectoryArgs {
    /// The role from `--role`, or else from the directory.
    pub(crate) fn role(&self) -> Result<Role, Failure> {
        // Check before copying: a wrong path could be a whole disk.
        let records = self.data_dir.join("db");
        if self.data_dir.is_dir() && !records.is_file() {
            let why = format!("the directory has no log: there is no file {}", records.display());
            return Err(Failure::usage("NO_LOG", why));
        }
        let said = owner(&self.data_dir)?.as_deref().and_then(Role::named);
        self.role.or(said).ok_or_else(|| {
            let place = self.data_dir.display();
            Failure::usage(
                "ROLE",
                format!(
                    "cannot tell whether {place} belongs to a coordinator or a ledger (its `format` file \
                    does not say); give --role"
                ),
            )
        })
    }

    /// Runs `work` on a copy of the log, on a blocking thread. No server can start on the directory meanwhile.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(StoppedLog) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let (role, stop) = (self.role()?, Stop::on_signal()?);
        let scratch = Scratch::new(self.scratch.as_deref(), &self.data_dir)?;
        let _stopped = Stopped::hold(&self.data_dir)?;
        let original = self.data_dir.clone();
        let copy = scratch.path().to_path_buf();
        let opening = scratch.opening();
        let running = tokio::task::spawn_blocking(move || {
            copy_stopped(&original, &copy)?;
            // etcd knows where the log of a replica ends.
            let knows_its_end = is_replica(&copy) || knows_its_end(&copy)?;
            let opened = opening.within(&copy, || open(&copy, role));
            // Errors name the original directory instead of the copy.
            let reword = |error: Box<dyn std::error::Error>| {
                one_line(&*error).replace(&*copy.to_string_lossy(), &original.to_string_lossy())
            };
            let opened = opened.ok_or_else(interrupted)?.map_err(reword);
            work(StoppedLog {
                role,
                original,
                knows_its_end,
                replica_offset: opened.as_ref().ok().and_then(|(_, offset)| *offset),
                opened: opened.map(|(opened, _)| opened),
            })
        });
        let ran = unless_stopped(stop, running).await.ok_or_else(interrupted)?;
        ran.map_err(unreadable)?
    }
}

/// Opens a scratch copy. For a replica it also returns its offset.
fn open(copy: &Path, role: Role) -> Result<(Opened, Option<u64>), Box<dyn std::error::Error>> {
    let options = Options::new(role.name());
    if role != Role::Coordinator || !is_replica(copy) {
        return Ok((open_copy(copy, options)?, None));
    }
    let image = open_copied_store(copy, &Options::new(REPLICA_ROLE))?;
    let offset = Replica::on(image.clone())?.offset();
    let offset = offset.ok_or("this replica has not received a whole copy of the log; use another one")?;
    Ok((Journal::open_image(image, options)?, Some(offset)))
}

pub(crate) fn interrupted() -> Failure {
    let why = "the command was interrupted before it had read the whole log";
    Failure::new(Exit::Unknown, INTERRUPTED, why)
}

fn unreadable(error: impl ToString) -> Failure {
    Failure::internal("LOG", error.to_string())
}

/// The log of a stopped server.
pub(crate) struct StoppedLog {
    pub(crate) role: Role,
    /// Searches read the original, because opening the copy overwrites the data after a corrupt byte.
    pub(crate) original: PathBuf,
    /// False if records could be missing from the end undetected.
    pub(crate) knows_its_end: bool,
    /// A replica's offset in the log on etcd.
    pub(crate) replica_offset: Option<u64>,
    /// The opened copy, or why a server would not start on it.
    pub(crate) opened: Result<Opened, String>,
}

impl StoppedLog {
    /// Why the log does not open, or which of its last records are gone.
    pub(crate) fn corruption(&self) -> Option<String> {
        match &self.opened {
            Ok(opened) => opened.lost_tail.map(|lost| lost.to_string()),
            Err(why) => Some(why.clone()),
        }
    }

    /// The records that a start would replay. With `search`, other records found in the file's bytes follow.
    pub(crate) fn records(
        self,
        search: bool,
    ) -> Result<impl Iterator<Item = Result<RecordView, Failure>>, Failure> {
        let role = self.role;
        let replayed = self
            .opened
            .into_iter()
            .flat_map(|opened| opened.replay)
            .map(move |replayed| {
                let replayed = replayed.map_err(|error| journal_failure(&error))?;
                let place = replayed
                    .lsns
                    .map_or(Place::Checkpoint, |lsns| Place::Log(*lsns.start()));
                Ok(RecordView::of(role, place, &replayed.record))
            });
        let salvage = search.then(|| Salvage::of(&self.original)).transpose()?;
        let found = salvage.into_iter().flatten().map(move |found| {
            let found = found.map_err(unreadable)?;
            Ok(RecordView::of(role, Place::File(found.position), &found.record))
        });
        let mut seen = HashSet::new();
        Ok(replayed.chain(found).filter(move |record| match record {
            Ok(record) if record.is_salvaged() => !seen.contains(&record.content()),
            Ok(record) if search => {
                seen.insert(record.content());
                true
            }
            _ => true,
        }))
    }

    /// Returns the records that begin work with no matching end, and whether any record is corrupt.
    pub(crate) fn unfinished(self, search: bool) -> Result<(Vec<RecordView>, bool), Failure> {
        let (mut open, mut ended, mut is_corrupt) = (BTreeMap::new(), HashSet::new(), false);
        let (role, original) = (self.role, self.original.clone());
        for record in self.records(search)? {
            let record = record?;
            is_corrupt |= record.is_corrupt();
            if let Some(what) = record.ends() {
                open.remove(&what);
                // A search finds records in any order.
                ended.extend(search.then_some(what));
            } else if let Some(what) = record.begins()
                && !(record.is_salvaged() && ended.contains(&what))
                && open.get(&what).is_none_or(RecordView::is_corrupt)
            {
                open.insert(what, record);
            }
        }
        if search {
            // An old transaction's end record may be overwritten while its first record survives, so check the archive
            // too.
            let finish = |item: &[u8]| drop(role.archived(item).map(|what| open.remove(&what)));
            Salvage::of(&original)?.archive(finish).map_err(unreadable)?;
        }
        Ok((open.into_values().collect(), is_corrupt))
    }
}
