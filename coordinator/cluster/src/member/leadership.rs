//! Writes the journal's batches to the store while this member owns the log, and detects when that ownership ends.
//!
//! The leadership is a part of its member, and each gives access to the other: [`Member::tenure`] and [`Tenure::member`].

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use covenant_journal::{Batch, Image, ImageError, Key, Scan, Space};
use covenant_proto::log::v1::{ImageChange, ImageChanges};
use prost::Message;
use tokio::sync::watch;

use super::{LEAVE_TIMEOUT, Member, Task};
use crate::log::{Cursor, DoubtedEnd, Owner, State, Unchecked};
use crate::replica::{audit_once, stored, without_position};
use crate::{Error, lock};

/// Above this size, changes are committed without waiting for `sync`. etcd accepts 1.5 MiB; a round adds far less.
const MAX_PENDING_BYTES: usize = 512 * 1024;

const RETRY_PAUSE: Duration = Duration::from_millis(50);

const TOO_FEW_COPIES: &str = "etcd holds eight times cluster.keep_bytes of the log, because fewer than \
     cluster.copies coordinators have it on their disks. New work is refused. Start a standby, or lower cluster.copies";

/// One period of owning the log. Once it has ended, it never resumes.
///
/// As an `Image`, it shows a change only after `sync`: the replica must not get what the store may never commit.
pub struct Tenure {
    pub(crate) member: Arc<Member>,
    pub(crate) owner: Owner,
    this: Weak<Self>,
    until: Mutex<Instant>,
    is_over: watch::Sender<bool>,
    pub(crate) is_full: AtomicBool,
    unchecked: Mutex<Option<Unchecked>>,
    began_unchecked: bool,
    /// [`Unchecked::end`], for as long as the store has it.
    doubted_end: Mutex<Option<u64>>,
    format: AtomicU32,
    pending: Mutex<Pending>,
    reads_begun: AtomicU64,
    /// The number of the last read that confirmed this leadership. Locked during a read.
    read_confirmed: tokio::sync::Mutex<u64>,
}

struct Pending {
    after: Cursor,
    changes: Vec<ImageChange>,
    bytes: usize,
}

impl Tenure {
    pub(crate) fn begin(
        member: &Arc<Member>,
        owner: Owner,
        end: Cursor,
        sent: Instant,
        unchecked: Option<Unchecked>,
    ) -> Arc<Self> {
        let leadership = Arc::new_cyclic(|this| Self {
            member: Arc::clone(member),
            owner,
            this: Weak::clone(this),
            until: Mutex::new(sent),
            is_over: watch::Sender::new(false),
            is_full: AtomicBool::new(false),
            began_unchecked: unchecked.is_some(),
            unchecked: unchecked.into(),
            doubted_end: Mutex::default(),
            format: member.replica.image.format().into(),
            pending: Mutex::new(Pending {
                after: end,
                changes: Vec::new(),
                bytes: 0,
            }),
            reads_begun: AtomicU64::new(0),
            read_confirmed: tokio::sync::Mutex::new(0),
        });
        leadership.extend(sent);
        leadership
    }

    /// H5: counts from `sent`, the earliest a standby can have seen the heartbeat. A tenth is left for clock drift.
    pub(crate) fn extend(&self, sent: Instant) {
        *lock(&self.until) = sent + self.member.settings.lease() * 9 / 10;
    }

    /// Whether the leadership is still valid, by this process's clock.
    pub fn lasts(&self) -> bool {
        if Instant::now() >= *lock(&self.until) {
            self.end("the store did not confirm its ownership within the lease");
        }
        !*self.is_over.borrow()
    }

    /// H6: whether the leadership was valid at some moment after this call began. It asks the store, and relies on no clock.
    ///
    /// Calls that arrive during one read share the next, so that they cannot crowd out the heartbeats.
    pub async fn confirm(&self) -> bool {
        let begun_before = self.reads_begun.load(Ordering::SeqCst);
        let mut confirmed = self.read_confirmed.lock().await;
        if *confirmed <= begun_before {
            let number = self.reads_begun.fetch_add(1, Ordering::SeqCst) + 1;
            if self.insist(|| self.member.log.confirmed_state()).await.is_none() {
                return false;
            }
            *confirmed = number;
        }
        self.lasts()
    }

    /// Waits until the leadership has ended.
    pub async fn over(&self) {
        let mut changes = self.is_over.subscribe();
        while self.lasts() {
            let until = *lock(&self.until);
            let _ = tokio::time::timeout_at(until.into(), changes.changed()).await;
        }
    }

    /// The member that holds this leadership.
    pub fn member(&self) -> &Arc<Member> {
        &self.member
    }

    /// Whether new work must wait, because etcd holds too much of the log or is close to its quota.
    pub fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Why new work must wait, and how to end that; `None` unless [`Tenure::is_full`].
    pub fn why_full(&self) -> Option<String> {
        self.is_full().then(|| {
            let space = self.member.space();
            if self
                .member
                .settings
                .keeps_too_much(lock(&self.member.view).kept_bytes())
                && !space.is_full()
            {
                return TOO_FEW_COPIES.to_owned();
            }
            let gone = || "etcd was full a moment ago; try again".to_owned();
            space.size_problem().map_or_else(gone, |(_, why)| why)
        })
    }

    pub(crate) fn unchecked(&self) -> Option<Unchecked> {
        lock(&self.unchecked).clone()
    }

    pub(crate) fn is_unchecked(&self) -> bool {
        lock(&self.unchecked).is_some()
    }

    pub(crate) fn doubted_end(&self) -> Option<u64> {
        *lock(&self.doubted_end)
    }

    /// Ends the doubt, also for the successors. Until the store has it, they would only check again.
    pub(crate) fn mark_checked(self: &Arc<Self>) {
        if lock(&self.unchecked).take().is_some() {
            let this = Arc::clone(self);
            let store = async move {
                this.insist(|| this.member.log.mark_checked(&this.owner)).await?;
                lock(&this.doubted_end).take()
            };
            self.member.log.runtime.spawn(store);
        }
    }

    /// Stores where the journal of an unchecked log ends. See [`DoubtedEnd::renewed`]. Blocks.
    pub(crate) fn note_end(&self, last: u64, starts: [u64; 2]) {
        if let Some(old) = self.unchecked() {
            let end = DoubtedEnd::renewed(old.end, last, starts);
            self.replace_unchecked(
                &old,
                Unchecked {
                    end: Some(end),
                    ..old.clone()
                },
            );
            *lock(&self.doubted_end) = Some(end.position);
        }
    }

    /// Moves an operator's acceptance from the store to the audit log, before anything is decided. Blocks.
    pub(crate) fn audit_acceptance(&self) -> Result<(), Error> {
        if let Some(old) = self.unchecked()
            && let Some(entry) = &old.audit
        {
            audit_once(self, entry, entry)?;
            self.replace_unchecked(
                &old,
                Unchecked {
                    audit: None,
                    ..old.clone()
                },
            );
        }
        Ok(())
    }

    /// If the store does not take it, the leadership has ended.
    fn replace_unchecked(&self, old: &Unchecked, new: Unchecked) {
        let store = || self.member.log.replace_unchecked(&self.owner, [old, &new]);
        self.member.wait(self.insist(store));
        *lock(&self.unchecked) = Some(new);
    }

    /// Releases the log, so that no standby waits for the lease. `successor` is an address, or empty for any member.
    pub async fn release(&self, successor: &str) {
        // Stop serving first, before another member can begin.
        if !self.is_over.send_replace(true) {
            let released = Owner {
                released_to: Some(successor.to_owned()),
                ..self.owner.clone()
            };
            let release = async {
                // The write of `mark_checked` ends with the leadership, so it may not have happened.
                if self.began_unchecked && !self.is_unchecked() {
                    self.member.log.mark_checked(&self.owner).await?;
                }
                self.member.log.renew(&self.owner, &released).await
            };
            match tokio::time::timeout(LEAVE_TIMEOUT, release).await {
                Ok(Ok(_)) => tracing::info!(successor, "this coordinator has released the log"),
                _ => tracing::warn!(
                    "the store did not confirm the release; a standby may have to wait for the lease"
                ),
            }
        }
    }

    fn end(&self, why: &str) {
        if self
            .is_over
            .send_if_modified(|is_over| !std::mem::replace(is_over, true))
        {
            tracing::error!(
                code = "DEPOSED",
                term = self.owner.term,
                "this coordinator no longer owns the log: {why}"
            );
        }
    }

    /// H4: repeats a transaction until the store answers. `None` if the leadership has ended; a write may then still happen.
    pub(crate) async fn insist<F: Future<Output = Result<State, Error>>>(
        &self,
        transaction: impl Fn() -> F,
    ) -> Option<State> {
        let known = self.member.replica.cursor().map_or(0, |cursor| cursor.offset);
        let began = Instant::now();
        let answered = async {
            loop {
                let answer = transaction().await;
                self.member.note(Task::Log, answer.as_ref().err());
                if let Err(Error::Settings(_)) = answer {
                    // Small heartbeats may still succeed, so the owner would otherwise keep a log that it cannot write.
                    self.member.limits_fit.store(false, Ordering::Relaxed);
                    self.end("etcd refuses its writes");
                }
                // Heartbeats go on without writing, but nothing can be decided behind a batch that etcd has no room for.
                if matches!(answer, Err(Error::Quota)) && began.elapsed() > self.member.settings.lease() {
                    self.end("etcd has no room for its batch");
                }
                match answer {
                    Ok(state) => return state,
                    Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
                }
            }
        };
        let state = tokio::select! {
            biased;
            () = self.over() => return None,
            state = answered => state,
        };
        if state.change().is_some() {
            self.end("the log's database has failed over, or was restored");
        } else if !state.is_owned_by(&self.owner) {
            self.end("another coordinator has taken over, or the log was closed");
        } else if state.end() < known {
            self.end("the store has lost data that it had committed");
        }
        self.lasts().then_some(state)
    }

    fn commit(&self, pending: &mut Pending) -> Result<(), ImageError> {
        let over = || {
            ImageError::new(
                "writing the shared log",
                "this coordinator no longer owns the log",
            )
        };
        let this = self.this.upgrade().filter(|this| this.lasts()).ok_or_else(over)?;
        let replica = &self.member.replica;
        if pending.changes.is_empty() && self.format() <= replica.image.format() {
            return Ok(());
        }
        let changes = ImageChanges {
            previous_digest: pending.after.digest,
            format: self.format(),
            changes: std::mem::take(&mut pending.changes),
        };
        let batch = Bytes::from(changes.encode_to_vec());
        let cursors = [pending.after, pending.after.after(&batch)];
        let append = async move {
            this.insist(|| this.member.log.append(&this.owner, cursors, batch.clone()))
                .await
        };
        let appended = self.member.log.runtime.spawn(append);
        // Force the previous batch to disk while the store commits this one.
        replica.force().map_err(on_disk)?;
        let state = self.member.wait(appended).ok().flatten();
        if state.and_then(|state| state.head) != Some(cursors[1]) {
            self.end("the log does not end with its batch");
            return Err(over());
        }
        (pending.after, pending.bytes) = (cursors[1], 0);
        replica.advance(cursors, &changes).map_err(on_disk)
    }
}

fn on_disk(error: Error) -> ImageError {
    ImageError::caused("writing the replica", error)
}

impl Image for Tenure {
    fn apply(&self, batch: &Batch<'_>) -> Result<(), ImageError> {
        let mut pending = lock(&self.pending);
        for (at, change) in batch.changes().iter().enumerate() {
            let change = stored(change.space, change.key, change.value.map(<[u8]>::to_vec), at > 0);
            pending.bytes += change.encoded_len();
            pending.changes.push(change);
        }
        if pending.bytes > MAX_PENDING_BYTES {
            self.commit(&mut pending)
        } else {
            Ok(())
        }
    }

    fn sync(&self) -> Result<(), ImageError> {
        self.commit(&mut lock(&self.pending))
    }

    fn force_end(&self) -> Result<(), ImageError> {
        self.member.replica.force().map_err(on_disk)
    }

    fn get(&self, space: Space, key: &Key) -> Result<Option<Vec<u8>>, ImageError> {
        self.member.replica.image.get(space, key)
    }

    fn scan(&self, space: Space, from: &Key) -> Scan {
        without_position(space, self.member.replica.image.scan(space, from))
    }

    fn scan_back(&self, space: Space, to: &Key) -> Scan {
        without_position(space, self.member.replica.image.scan_back(space, to))
    }

    fn format(&self) -> u32 {
        self.format.load(Ordering::Acquire)
    }

    /// The format is sent with the next batch, so no replica gets new values without it.
    fn raise_format(&self, format: u32) -> Result<(), ImageError> {
        self.format.fetch_max(format, Ordering::AcqRel);
        Ok(())
    }

    fn is_gone(&self) -> bool {
        self.member.replica.is_gone()
    }

    fn verify(&self) -> Result<(), ImageError> {
        self.member.replica.image.verify()
    }
}
