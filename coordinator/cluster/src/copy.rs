//! Moves a log from a plain directory to a store, or back. Coordinators can never start on both; a rerun finishes a move.
//!
//! In: create a closed log in the store, turn the directory into its replica, upload, open the log.
//! Out: bring a replica up to date, close the log with that directory's claim, make the directory a plain one.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use covenant_journal::{ImageError, Journal, Options, open_store, set_role};

use crate::log::{Closure, Cursor, DoubtedEnd, Log, State, Unchecked, WENT_BACK, moved_to};
use crate::replica::{Position, audit_once, decode, each_batch, place};
use crate::store::Change;
use crate::{Error, REPLICA_ROLE, Replica, Settings, end, fold};

const PLAIN_ROLE: &str = "coordinator";

/// Holds a directory's claim: a random id that `state:closed` repeats, so only this replica can become the plain log.
const CLAIM_FILE: &str = "copy-id";

const POLL_PERIOD: Duration = Duration::from_millis(100);

/// Copies to or from one shared log. Every method blocks.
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
    /// If the store cannot be read.
    pub fn last_owner(&self) -> Result<Option<String>, Error> {
        Ok(self.wait(self.log.read(None))?.owner.map(|owner| owner.address))
    }

    /// The log's URL, without a password.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.log.url
    }

    /// Whether a move from this log to `target` through the directory has ended its first half.
    ///
    /// # Errors
    /// [`Error::OtherLog`] if the target has another log, and whatever else would keep it from taking this one.
    pub fn has_left_for(&self, target: &Self, directory: &Path) -> Result<bool, Error> {
        let is_closed = self.wait(self.log.state())?.has_moved_to(directory);
        let role = covenant_journal::owner(directory).ok().flatten();
        self.wait(target.log.store.check_settings())?;
        let Some(head) = self.wait(target.log.state())?.head else {
            self.wait(target.log.store.check_may_create())?;
            return Ok(is_closed && role.is_some_and(|role| role == PLAIN_ROLE));
        };
        let role = role
            .filter(|_| is_closed)
            .ok_or_else(|| target.has_log_already())?;
        let own = Replica::on(open_store(directory, &Options::new(&role))?)?.cursor();
        let is_moving_in = own.is_some_and(|own| own.log == head.log);
        is_moving_in
            .then_some(true)
            .ok_or_else(|| target.has_log_already())
    }

    /// Makes a stopped, verified directory the first replica of a new log. Returns whether the store holds all of it, which etcd does
    /// up to `keep_bytes`; otherwise the other members copy this replica.
    ///
    /// # Errors
    /// [`Error::OtherLog`] if the store has a log already, or the directory is the replica of another.
    pub fn move_in(
        &self,
        directory: &Path,
        audit: impl Fn(&str) -> Vec<u8>,
        progress: impl FnMut(u64),
    ) -> Result<bool, Error> {
        let mut state = self.wait(self.log.read(None))?;
        self.wait(self.log.store.check_settings())?;
        if state.head.is_none() {
            self.wait(self.log.store.check_may_create())?;
        }
        let is_plain = !crate::is_replica(directory);
        let role = if is_plain { PLAIN_ROLE } else { REPLICA_ROLE };
        let replica = Replica::on(open_store(directory, &Options::new(role))?)?;
        if is_plain && state.head.is_none() {
            // The claim of an earlier move must not reach other replicas that are copied from this directory.
            let _ = std::fs::remove_file(directory.join(CLAIM_FILE));
            // Store the log's id first, so that a repeated command recognises the log. A plain coordinator ignores it.
            let beginning = Cursor::beginning(crate::random()?);
            place(&replica, beginning)?;
            state = self.wait(self.log.begin_copy(beginning))?;
        }
        let ours = replica
            .cursor()
            .filter(|cursor| state.head.is_some_and(|head| head.log == cursor.log));
        let cursor = match (ours, state.closure()) {
            (Some(cursor), Some(Closure::Unfinished)) => cursor,
            (Some(_), None) if !is_plain => return Ok(state.start == 0 || self.log.store.keeps_history()),
            _ if is_plain => return Err(self.has_log_already()),
            _ => return Err(self.not_continued()),
        };
        set_role(directory, REPLICA_ROLE)?;
        // Audit only before the first batch: later the values must not change, so a rerun makes the same batches.
        if state.end() == 0 && cursor.offset == 0 {
            let id = format!("(copy {:016x})", cursor.log);
            audit_once(&*replica.image, id.as_bytes(), &audit(&id))?;
        }
        let beginning = Cursor::beginning(cursor.log);
        let end = each_batch(&replica, beginning, |_, _| Ok(()))?;
        if cursor != beginning && cursor != end {
            // The replica has been served since the move, so the store was restored from an old copy.
            return Err(self.not_continued());
        }
        let fits =
            self.log.store.keeps_history() || state.end() > 0 || end.offset <= self.settings.keep_bytes;
        if fits {
            self.upload(&replica, beginning, progress)?;
        }
        place(&replica, end)?;
        let uploaded = if fits { end } else { beginning };
        let unchecked = end::read(directory)?.map(|end| Unchecked {
            end: Some(end),
            ..Unchecked::default()
        });
        let state = self.wait(self.log.finish_copy(uploaded, end, unchecked))?;
        state.closed.map_or(Ok(fits), |why| Err(Error::Closed(why)))
    }

    fn upload(
        &self,
        replica: &Replica,
        beginning: Cursor,
        mut progress: impl FnMut(u64),
    ) -> Result<Cursor, Error> {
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
        let head = state
            .head
            .filter(|_| !matches!(state.closure(), Some(Closure::Unfinished | Closure::Rewriting)));
        let head = head.ok_or_else(|| {
            self.refusal("has no complete log; check the URL, or see docs/operating/runbook.md, LOG_CLOSED")
        })?;
        if is_closed_for(&state, directory) {
            return Ok(());
        }
        let replica = Replica::open(directory, &Options::new(REPLICA_ROLE))?;
        replica.note_source(&state);
        let mut cursor = replica.cursor().unwrap_or(Cursor::beginning(head.log));
        let is_behind = replica
            .cursor()
            .is_none_or(|own| own.log == head.log && own.offset < state.start);
        if self.log.store.keeps_history() && is_behind {
            fold::load(&self.log, &replica, &state, |bytes| {
                progress(bytes);
                true
            })?;
            let moved_on = || Error::NoPeer("its start has moved meanwhile".to_owned());
            cursor = replica.cursor().ok_or_else(moved_on)?;
            let whole_at = head.offset;
            replica.set_position(Some(Position { cursor, whole_at }))?;
        } else if replica.cursor().is_none() && state.start == 0 {
            replica.clear()?;
            let whole_at = head.offset;
            replica.set_position(Some(Position { cursor, whole_at }))?;
        }
        while cursor != head {
            let state = self.wait(self.log.read(Some(cursor.offset)))?;
            if cursor.log == head.log && cursor.offset < state.start {
                return Err(Error::NoPeer(format!("it begins at offset {}", state.start)));
            }
            // The replica's coordinator may have gone past `head` before it stopped.
            if state.head == Some(cursor) {
                break;
            }
            // Closing the log (H8) is permanent, so rule out a stale read first.
            if state.end() < cursor.offset && state.end() < self.wait(self.log.read_by_writing())?.end() {
                continue;
            }
            if state.batches.is_empty() {
                return Err(self.close_lost(&state, head, &replica));
            }
            for batch in &state.batches {
                let (changes, next) = (decode(batch)?, cursor.after(batch));
                if changes.previous_digest != cursor.digest {
                    return Err(self.close_lost(&state, head, &replica));
                }
                replica.advance([cursor, next], &changes)?;
                cursor = next;
                if cursor == head {
                    break;
                }
            }
            replica.force()?;
            progress(cursor.offset);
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
            .cursor()
            .filter(|cursor| state.head.is_some_and(|head| head.log == cursor.log));
        let end = end.ok_or_else(|| self.not_continued())?;
        let recorded = state.owner.as_ref().and_then(|owner| owner.place.as_ref());
        if let (Some(Change::Hosts), Some(place), None) = (state.change(), recorded, &state.closed) {
            let hosts = place.hosts.join(",");
            return Err(self.refusal(&format!(
                "may lack decisions, because its coordinators know it as {hosts}; use their URL"
            )));
        }
        // Only a coordinator on this store can act on these.
        let is_accepted = (state.unchecked.as_ref()).is_some_and(|one| one.has_lost || one.audit.is_some());
        if state.has_gone_back() || (state.closed.is_none() && (state.change().is_some() || is_accepted)) {
            return Err(
                self.refusal("may lack decisions; start a coordinator on it, and follow `covenant status`")
            );
        }
        if state.closed.is_none() {
            self.wait_for_lease(&state)?;
            let why = format!(
                "{}{}; start one coordinator there, without --log",
                moved_to(directory),
                claim(directory)?
            );
            state = self.wait(self.log.close_at(&state, end, &why))?;
        }
        if !is_closed_for(&state, directory) || state.head != Some(end) {
            return Err(state.closed.map_or(Error::InUse, Error::Closed));
        }
        // A plain directory needs this note of its end to detect a lost tail. A replica does not keep one.
        let journal = Journal::open_image(Arc::clone(&replica.image), Options::new(PLAIN_ROLE))?.journal;
        let last = journal.durable_lsn();
        replica.image.note_end(last)?;
        journal.close()?;
        // No coordinator runs, so nobody knows whether PostgreSQL was put back from a snapshot (H13).
        let is_unchecked = self.log.store.can_go_back() || state.unchecked.is_some();
        let doubted = state.unchecked.and_then(|one| one.end);
        let doubted = doubted.unwrap_or(DoubtedEnd::renewed(None, last, [0; 2]));
        end::write(directory, is_unchecked.then_some(doubted))?;
        let id = claim(directory)?;
        audit_once(&*replica.image, id.as_bytes(), &audit(&id))?;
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
        self.log.runtime.block_on(call)
    }

    fn has_log_already(&self) -> Error {
        self.refusal(&format!("already has a log; {}", self.log.store.way_to_room()))
    }

    fn refusal(&self, why: &str) -> Error {
        Error::OtherLog(format!("{} {why}", self.log.url))
    }

    /// Closes a log that has lost data (H8), or a rerun with an empty directory would move the shortened log out.
    fn close_lost(&self, seen: &State, head: Cursor, replica: &Replica) -> Error {
        let Some(Position { cursor, whole_at }) = replica.position().filter(|at| at.cursor.log == head.log)
        else {
            return self.not_continued();
        };
        // An incomplete replica has only found a deleted batch. The coordinators have applied it, and need not stop.
        if cursor.offset < whole_at && whole_at <= head.offset {
            return Error::NoPeer(format!("its batch at offset {} was deleted", cursor.offset));
        }
        let why = "it lacks what a replica has, so etcd has lost data; follow docs/operating/runbook.md, LOG_CLOSED";
        let why = if self.log.store.can_go_back() {
            WENT_BACK
        } else {
            why
        };
        let failed = self.wait(self.log.close(seen, why)).err();
        failed.unwrap_or_else(|| self.not_continued())
    }

    fn not_continued(&self) -> Error {
        self.refusal(
            "does not continue the replica in the directory; check both names. If the store has lost data, the replica may lack \
             decisions too, and must be restored: docs/operating/runbook.md, LOG_CLOSED",
        )
    }
}

fn read_claim(directory: &Path) -> Option<String> {
    let text = std::fs::read_to_string(directory.join(CLAIM_FILE)).ok();
    text.filter(|text| text.ends_with(')'))
}

fn is_closed_for(state: &State, directory: &Path) -> bool {
    let both = state.closed.as_ref().zip(read_claim(directory));
    both.is_some_and(|(why, claim)| why.contains(&claim))
}

/// The directory's durable claim. It is never replaced, because a killed command's request may still reach the store.
fn claim(directory: &Path) -> Result<String, Error> {
    let path = directory.join(CLAIM_FILE);
    let new = format!("(copy {:016x})", crate::random()?);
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
