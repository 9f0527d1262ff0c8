//! Moves a log from a plain directory to etcd, or back. Coordinators can never start on both; a rerun finishes a move.
//!
//! In: create a closed log on etcd, turn the directory into its replica, upload, open the log.
//! Out: bring a replica up to date, close the log with that directory's claim, make the directory a plain one.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use covenant_journal::{Image, ImageError, Journal, Key, Options, Space, add_to_chain, open_store, set_role};
use prost::Message;

use crate::log::{Log, Mark, State, UNFINISHED};
use crate::replica::{Position, decode};
use crate::{Error, REPLICA_ROLE, Replica, Settings};

const PLAIN_ROLE: &str = "coordinator";

/// Holds a directory's claim: a random id that `state:closed` repeats, so only this replica can become the plain log.
const CLAIM_FILE: &str = "copy-id";

const POLL_PERIOD: Duration = Duration::from_millis(100);

/// Copies to or from one log on etcd. Every method blocks.
///
/// `audit` gets a text that identifies the move, and returns an audit entry that contains it. `progress` gets the bytes so far.
pub struct Copier {
    log: Log,
    settings: Settings,
}

impl Copier {
    /// # Errors
    /// [`Error::Settings`].
    pub fn new(settings: Settings) -> Result<Self, Error> {
        Log::new(&settings).map(|log| Self { log, settings })
    }

    /// The address of the coordinator that owned the log last.
    ///
    /// # Errors
    /// If etcd cannot be read.
    pub fn last_owner(&self) -> Result<Option<String>, Error> {
        Ok(self.wait(self.log.read(None))?.owner.map(|owner| owner.address))
    }

    /// Makes a stopped, verified directory the first replica of a new log. Returns whether etcd holds all of it, which it does
    /// up to `keep_bytes`; otherwise the other members copy this replica.
    ///
    /// # Errors
    /// [`Error::OtherLog`] if etcd has a log already, or the directory is the replica of another.
    pub fn move_in(
        &self,
        directory: &Path,
        audit: impl Fn(&str) -> Vec<u8>,
        progress: impl FnMut(u64),
    ) -> Result<bool, Error> {
        let mut state = self.wait(self.log.read(None))?;
        let is_plain = !crate::is_replica(directory);
        let role = if is_plain { PLAIN_ROLE } else { REPLICA_ROLE };
        let replica = Replica::on(open_store(directory, &Options::new(role))?)?;
        if is_plain && state.head.is_none() {
            // The claim of an earlier move must not reach other replicas that are copied from this directory.
            let _ = std::fs::remove_file(directory.join(CLAIM_FILE));
            // Store the log's id first, so that a repeated command recognises the log. A plain coordinator ignores it.
            let beginning = Mark::beginning(crate::random()?);
            place(&replica, beginning)?;
            state = self.wait(self.log.begin_copy(beginning))?;
        }
        let ours = replica
            .mark()
            .filter(|mark| state.head.is_some_and(|head| head.log == mark.log));
        let mark = match (ours, state.closed.as_deref()) {
            (Some(mark), Some(UNFINISHED)) => mark,
            (Some(_), None) if !is_plain => return Ok(state.start == 0),
            _ if is_plain => return Err(self.refusal("already has a log; give another /PREFIX")),
            _ => return Err(self.not_continued()),
        };
        set_role(directory, REPLICA_ROLE)?;
        // Audit only before the first batch: later the values must not change, so a rerun makes the same batches.
        if state.end() == 0 && mark.offset == 0 {
            audit_once(&*replica.image, &format!("(copy {:016x})", mark.log), audit)?;
        }
        let beginning = Mark::beginning(mark.log);
        let end = each_batch(&replica, beginning, |_, _| Ok(()))?;
        if mark != beginning && mark != end {
            // The replica has been served since the move, so etcd was restored from an old copy.
            return Err(self.not_continued());
        }
        let fits = state.end() > 0 || end.offset <= self.settings.keep_bytes;
        if fits {
            self.upload(&replica, beginning, progress)?;
        }
        place(&replica, end)?;
        let uploaded = if fits { end } else { beginning };
        let state = self.wait(self.log.finish_copy(uploaded, end))?;
        state.closed.map_or(Ok(fits), |why| Err(Error::Closed(why)))
    }

    fn upload(
        &self,
        replica: &Replica,
        beginning: Mark,
        mut progress: impl FnMut(u64),
    ) -> Result<Mark, Error> {
        each_batch(replica, beginning, |[from, to], batch| {
            self.wait(self.log.append_copy([from, to], batch.into()))?;
            let stored = self.wait(self.log.read(Some(from.offset)))?.batches;
            if stored.first().map(|batch| from.after(batch)) != Some(to) {
                return Err(self.not_continued());
            }
            progress(to.offset);
            Ok(())
        })
    }

    /// Brings a stopped replica, or a new directory, to the log's present end.
    ///
    /// # Errors
    /// [`Error::NoPeer`] if etcd has deleted batches that the replica lacks; [`Error::OtherLog`] if etcd's log does not
    /// continue the replica. If that proves that etcd has lost data, the log is closed.
    pub fn catch_up(&self, directory: &Path, mut progress: impl FnMut(u64)) -> Result<(), Error> {
        let state = self.wait(self.log.read(None))?;
        let head = state.head.filter(|_| state.closed.as_deref() != Some(UNFINISHED));
        let head = head.ok_or_else(|| {
            self.refusal(
                "has no complete log; check its /PREFIX, or see docs/operating/runbook.md, LOG_CLOSED",
            )
        })?;
        if is_closed_for(&state, directory) {
            return Ok(());
        }
        let replica = Replica::open(directory, &Options::new(REPLICA_ROLE))?;
        let mut mark = replica.mark().unwrap_or(Mark::beginning(head.log));
        if replica.mark().is_none() && state.start == 0 {
            replica.clear()?;
            let whole_at = head.offset;
            replica.set_position(Some(Position { mark, whole_at }))?;
        }
        while mark != head {
            let state = self.wait(self.log.read(Some(mark.offset)))?;
            if mark.log == head.log && mark.offset < state.start {
                return Err(Error::NoPeer(format!("it begins at offset {}", state.start)));
            }
            // The replica's coordinator may have gone past `head` before it stopped.
            if state.head == Some(mark) {
                break;
            }
            // Closing the log (H8) is permanent, so rule out a stale read first.
            if state.end() < mark.offset && state.end() < self.wait(self.log.read_by_writing())?.end() {
                continue;
            }
            if state.batches.is_empty() {
                return Err(self.close_lost(head, &replica));
            }
            for batch in state.batches {
                let (changes, next) = (decode(&batch)?, mark.after(&batch));
                if changes.previous_digest != mark.digest {
                    return Err(self.close_lost(head, &replica));
                }
                replica.advance([mark, next], &changes)?;
                mark = next;
                if mark == head {
                    break;
                }
            }
            replica.force()?;
            progress(mark.offset);
        }
        Ok(())
    }

    /// Closes the log for good, and makes a verified replica at its end a plain directory.
    ///
    /// # Errors
    /// [`Error::InUse`] while a coordinator runs; [`Error::Closed`] if the log was closed, but not for this directory.
    pub fn move_out(&self, directory: &Path, audit: impl Fn(&str) -> Vec<u8>) -> Result<(), Error> {
        let mut state = self.wait(self.log.read(None))?;
        if is_closed_for(&state, directory) && !crate::is_replica(directory) {
            return Ok(());
        }
        let replica = Replica::open(directory, &Options::new(REPLICA_ROLE))?;
        let end = replica
            .mark()
            .filter(|mark| state.head.is_some_and(|head| head.log == mark.log));
        let end = end.ok_or_else(|| self.not_continued())?;
        if state.closed.is_none() {
            self.wait_for_lease(&state)?;
            let why = format!(
                "it was moved to the directory {} {}; start one coordinator there, without --log",
                directory.display(),
                claim(directory)?
            );
            state = self.wait(self.log.close_at(&state, end, &why))?;
        }
        if !is_closed_for(&state, directory) || state.head != Some(end) {
            return Err(state.closed.map_or(Error::InUse, Error::Closed));
        }
        // A plain directory needs this note of its end to detect a lost tail. A replica does not keep one.
        let journal = Journal::open_image(Arc::clone(&replica.image), Options::new(PLAIN_ROLE))?.journal;
        replica.image.note_end(journal.durable_lsn())?;
        journal.close()?;
        audit_once(&*replica.image, &claim(directory)?, audit)?;
        Ok(set_role(directory, PLAIN_ROLE)?)
    }

    /// Waits as a standby does (H3): an owner that has not released the log may serve until its lease ends.
    fn wait_for_lease(&self, seen: &State) -> Result<(), Error> {
        let holder = seen.owner.as_ref().filter(|owner| owner.released_to.is_none());
        let lease = Duration::from_millis(holder.map_or(0, |owner| owner.lease_ms));
        let until = Instant::now() + lease;
        let mut silence = None;
        while Instant::now() < until {
            std::thread::sleep(POLL_PERIOD);
            let state = self.wait(self.log.read(None))?;
            if state.owner_revision != seen.owner_revision {
                return Err(Error::InUse);
            }
            silence = self.wait(self.log.pulse_silence(&state))?;
        }
        // A pulse shows only whole seconds.
        if silence.is_some_and(|silence| silence.as_secs() < lease.as_secs()) {
            return Err(Error::InUse);
        }
        Ok(())
    }

    fn wait<T>(&self, call: impl Future<Output = T>) -> T {
        self.log.etcd.runtime.block_on(call)
    }

    fn refusal(&self, why: &str) -> Error {
        Error::OtherLog(format!("{} {why}", self.settings.url))
    }

    /// Closes a log that has lost data (H8), or a rerun with an empty directory would move the shortened log out.
    fn close_lost(&self, head: Mark, replica: &Replica) -> Error {
        let Some(Position { mark, whole_at }) = replica.position().filter(|at| at.mark.log == head.log)
        else {
            return self.not_continued();
        };
        // An incomplete replica has only found a deleted batch. The coordinators have applied it, and need not stop.
        if mark.offset < whole_at && whole_at <= head.offset {
            return Error::NoPeer(format!("its batch at offset {} was deleted", mark.offset));
        }
        let why = "it lacks what a replica has, so etcd has lost data; follow docs/operating/runbook.md, LOG_CLOSED";
        let failed = self.wait(self.log.close(why)).err();
        failed.unwrap_or_else(|| self.not_continued())
    }

    fn not_continued(&self) -> Error {
        self.refusal(
            "does not continue the replica in the directory; check both names. If etcd has lost data, the replica may lack \
             decisions too, and must be restored: docs/operating/runbook.md, LOG_CLOSED",
        )
    }
}

fn place(replica: &Replica, mark: Mark) -> Result<(), Error> {
    replica.set_position(Some(Position { mark, whole_at: 0 }))?;
    replica.force()
}

/// Packs all values into batches, passes each to `take` with the marks before and after it, and returns the last mark.
fn each_batch(
    replica: &Replica,
    mut mark: Mark,
    mut take: impl FnMut([Mark; 2], Vec<u8>) -> Result<(), Error>,
) -> Result<Mark, Error> {
    replica.each_piece(|mut piece| {
        piece.previous_digest = mark.digest;
        let (from, batch) = (mark, piece.encode_to_vec());
        mark = from.after(&batch);
        take([from, mark], batch)
    })?;
    Ok(mark)
}

fn audit_once(image: &dyn Image, id: &str, audit: impl Fn(&str) -> Vec<u8>) -> Result<(), Error> {
    let top = Key::new(&[0xff; 9]).expect("it is short");
    let last = image.scan_back(Space::Chain, &top).next().transpose()?;
    if !last.is_some_and(|(_, link)| String::from_utf8_lossy(&link).contains(id)) {
        add_to_chain(image, &audit(id))?;
    }
    Ok(())
}

fn read_claim(directory: &Path) -> Option<String> {
    let text = std::fs::read_to_string(directory.join(CLAIM_FILE)).ok();
    text.filter(|text| text.ends_with(')'))
}

fn is_closed_for(state: &State, directory: &Path) -> bool {
    let both = state.closed.as_ref().zip(read_claim(directory));
    both.is_some_and(|(why, claim)| why.contains(&claim))
}

/// The directory's durable claim. It is never replaced, because a killed command's request may still reach etcd.
fn claim(directory: &Path) -> Result<String, Error> {
    let (path, new) = (
        directory.join(CLAIM_FILE),
        format!("(copy {:016x})", crate::random()?),
    );
    let store = || {
        if read_claim(directory).is_none() {
            std::fs::write(&path, new)?;
        }
        File::open(&path)?.sync_all()?;
        File::open(directory)?.sync_all()?;
        std::fs::read_to_string(&path)
    };
    Ok(store().map_err(|error| ImageError::caused("writing the file copy-id", error))?)
}
