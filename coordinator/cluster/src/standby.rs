//! Follows the log, replaces a replica for which the store has no batches, and takes over when the owner is gone.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use covenant_journal::{Image, ImageError, Space};
use covenant_net::{Dialer, Role};
use covenant_proto::v1::CopyReplicaRequest;
use covenant_proto::v1::cluster_service_client::ClusterServiceClient;

use crate::channel::{channel, describe};
use crate::fitness::Fitness;
use crate::log::{Closure, Cursor, Owner, READ_BYTES, State, WENT_BACK};
use crate::member::Task;
use crate::replica::{Position, decode};
use crate::view::Seen;
use crate::witness::Event;
use crate::{Error, Member, Tenure, doubt, fold, lock, upkeep};

/// How often an up-to-date standby polls for new batches.
const POLL_PERIOD: Duration = Duration::from_millis(50);

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// How long other members wait for the successor that a release names, or for a standby that lacks fewer databases.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(1);

/// A copy logs its progress after this many pieces.
const PROGRESS_PIECES: u64 = 64;

/// Reading the store does so after this many bytes.
const PROGRESS_BYTES: u64 = 16 << 20;

/// Callbacks with which a standby maintains in-memory state, so that a takeover need not read history.
pub trait Follower {
    /// The replica is consistent and at the log's end. Called after every such poll.
    fn caught_up(&mut self, _image: &Arc<dyn Image>) {}

    /// A new checkpoint has taken effect. The data that it supersedes is not yet deleted.
    fn checkpointed(&mut self, _image: &Arc<dyn Image>) {}

    /// The replica is about to be replaced.
    fn reset(&mut self) {}

    /// The standby could take over, but the log has an owner. Called after every such poll.
    fn waiting(&mut self) {}
}

impl Follower for () {}

impl Member {
    /// Follows the log, and blocks until this member owns it. Returns `None` after [`Member::leave`].
    ///
    /// # Errors
    /// Only permanent errors; temporary ones are retried.
    pub fn stand_by(self: &Arc<Self>, follower: &mut dyn Follower) -> Result<Option<Arc<Tenure>>, Error> {
        assert!(self.tenure().is_none(), "the owner does not stand by");
        self.note(Task::Fold, None);
        while !self.has_left.load(Ordering::Acquire) {
            let looked = self.look(follower);
            match looked {
                Err(error) if error.is_transient() => {
                    self.note(Task::Log, Some(&error));
                    lock(&self.witness).step(Event::LostSight);
                    if matches!(error, Error::Moved(_) | Error::WentBack(_)) {
                        self.set_progress(false, 0);
                        follower.waiting();
                    }
                    std::thread::sleep(RETRY_PAUSE);
                }
                Ok(None) => self.note(Task::Log, None),
                _ => return looked,
            }
        }
        Ok(None)
    }

    pub(crate) fn wait<T>(&self, call: impl Future<Output = T>) -> T {
        self.log.runtime.block_on(call)
    }

    fn look(self: &Arc<Self>, follower: &mut dyn Follower) -> Result<Option<Arc<Tenure>>, Error> {
        if self.replica.is_gone() {
            return Err(
                ImageError::new("looking for the data directory", "it was deleted or replaced").into(),
            );
        }
        let cursor = self.replica.cursor();
        let state = self.read_from(cursor)?;
        // Closing the log (H8) is permanent, so rule out a stale read first.
        let known = self
            .replica
            .position()
            .map(|at| at.whole_at.max(at.cursor.offset));
        let is_short = |state: &State| state.head.map(|head| head.offset) < known;
        if is_short(&state) && !is_short(&self.wait(self.log.read_by_writing())?) {
            return Ok(None);
        }
        let Some(head) = self.check(&state, cursor)? else {
            return self.create().map(|()| None);
        };
        let pulse_silence = self.wait(self.log.pulse_silence(&state))?;
        lock(&self.view).update(&state, pulse_silence);
        lock(&self.witness).step(Event::Read(&state));
        self.replica.note_source(&state);
        let is_at_end = match state.closure() {
            Some(Closure::Rewriting) => Ok(true),
            _ => self.catch_up(&state, head, follower),
        };
        if state.has_gone_back() && matches!(is_at_end, Ok(true) | Err(Error::WentBack(_))) {
            follower.reset();
            if is_at_end.is_err() && self.replica.offset().is_none() {
                // The rest of a half-loaded replica is lost, so it must load what the log still has.
                self.replica.clear()?;
            }
            return self.rewrite_if_accepted(&state).map(|()| None);
        }
        if !is_at_end? {
            return Ok(None);
        }
        self.is_new.store(false, Ordering::Relaxed);
        follower.caught_up(&self.replica.image);
        lock(&self.witness).step(Event::CaughtUp(Instant::now(), &state));
        let may_take = self.may_take_here(&state)?;
        self.set_progress(true, self.progress().1);
        if may_take && self.is_free(&state) && !self.has_left.load(Ordering::Acquire) {
            return self.take(&state, head);
        }
        follower.waiting();
        std::thread::sleep(POLL_PERIOD);
        Ok(None)
    }

    /// Reads the log after the replica's end. Until that has worked once, it also checks the store.
    fn read_from(&self, cursor: Option<Cursor>) -> Result<State, Error> {
        let is_checked = self.limits_fit.load(Ordering::Relaxed);
        if !is_checked {
            self.wait(self.log.store.update())?;
        }
        let state = self.wait(self.log.read(cursor.map(|cursor| cursor.offset)))?;
        if !is_checked {
            self.wait(self.log.store.check_settings())?;
            self.limits_fit.store(true, Ordering::Relaxed);
        }
        Ok(state)
    }

    /// Creates the log that the store lacks, if this member may.
    fn create(&self) -> Result<(), Error> {
        self.wait(self.log.store.check_standbys())?;
        if !self.settings.create {
            return Err(Error::NoLog(self.log.url.clone()));
        }
        self.wait(self.log.create()).map(drop)
    }

    /// Brings the replica closer to `head`, and returns whether it is there.
    fn catch_up(&self, state: &State, head: Cursor, follower: &mut dyn Follower) -> Result<bool, Error> {
        let Some(cursor) = self
            .replica
            .cursor()
            .filter(|cursor| cursor.offset >= state.start)
        else {
            self.set_progress(false, head.offset);
            follower.reset();
            lock(&self.witness).step(Event::FellBehind);
            return self.replace_replica(state, head).map(|()| false);
        };
        let (was_ready, behind) = (self.progress().0, head.offset.saturating_sub(cursor.offset));
        self.set_progress(was_ready && behind < 8 * READ_BYTES, behind);
        let end = self.follow(state, cursor, follower)?;
        if !was_ready && end.offset / PROGRESS_BYTES > cursor.offset / PROGRESS_BYTES {
            tracing::info!(
                bytes_left = head.offset - end.offset,
                "reading the recent part of the log"
            );
        }
        Ok(end == head)
    }

    fn set_progress(&self, can_take_over: bool, behind_bytes: u64) {
        let mut presence = lock(&self.presence);
        presence.behind_bytes = behind_bytes;
        if std::mem::replace(&mut presence.can_take_over, can_take_over) != can_take_over {
            self.changed.notify_one();
        }
    }

    /// The log's end, if it is the replica's log.
    fn check(&self, state: &State, cursor: Option<Cursor>) -> Result<Option<Cursor>, Error> {
        if let Some(why) = state.closed.as_ref().filter(|_| !state.has_gone_back()) {
            return Err(Error::Closed(why.clone()));
        }
        if cursor.is_some_and(|cursor| state.head.is_none_or(|head| head.log != cursor.log)) {
            let (url, found) = (&self.log.url, state.head.map_or("no log", |_| "another log"));
            return Err(Error::OtherLog(format!(
                "the data directory is a replica, and {url} has {found}; correct --log or --data-dir. If the store has lost its data, keep \
                 this directory and follow docs/operating/runbook.md, LOG_CLOSED"
            )));
        }
        Ok(state.head)
    }

    /// Applies the batches that were read, and returns the replica's new end.
    fn follow(
        &self,
        state: &State,
        mut cursor: Cursor,
        follower: &mut dyn Follower,
    ) -> Result<Cursor, Error> {
        let whole_at = self.replica.position().map_or(0, |position| position.whole_at);
        if whole_at > state.end() && state.place.is_some() {
            return Err(self.close_lost(state, cursor));
        }
        if whole_at > state.end() || (state.batches.is_empty() && state.head != Some(cursor)) {
            return self.not_continued(state, cursor);
        }
        for batch in &state.batches {
            let (changes, next) = (decode(batch)?, cursor.after(batch));
            if changes.previous_digest != cursor.digest {
                return self.not_continued(state, cursor);
            }
            self.replica.advance([cursor, next], &changes)?;
            if changes
                .changes
                .iter()
                .any(|change| change.space == Space::Meta as u32)
            {
                follower.checkpointed(&self.replica.image);
            }
            cursor = next;
        }
        self.replica.force().map(|()| cursor)
    }

    fn not_continued(&self, state: &State, cursor: Cursor) -> Result<Cursor, Error> {
        if self.is_new.load(Ordering::Relaxed) && cursor.offset < state.end() {
            // Somebody has deleted a batch. The others have applied it, and need not stop.
            return self.copy_replica(cursor.offset + 1, cursor.log).map(|()| cursor);
        }
        Err(self.close_lost(state, cursor))
    }

    /// H8: closes the log, because the store has lost batches that this replica has. Members further behind cannot know.
    fn close_lost(&self, state: &State, cursor: Cursor) -> Error {
        if state.place.is_some() {
            let why = format!("{WENT_BACK} that the replica of {} has", self.address);
            let failed = state
                .closed
                .is_none()
                .then(|| self.wait(self.log.close(state, &why)).err());
            return failed.flatten().unwrap_or(Error::WentBack(why));
        }
        let why = format!(
            "etcd's log, which ends at offset {}, does not continue the replica of {}, which ends at {}: etcd \
             was restored from an old copy, or keys were changed. Decisions may be missing there; keep every data \
             directory, and follow docs/operating/runbook.md, LOG_CLOSED",
            state.end(),
            self.address,
            cursor.offset
        );
        self.wait(self.log.close(state, &why))
            .err()
            .unwrap_or(Error::Closed(why))
    }

    fn is_free(&self, state: &State) -> bool {
        let Some(owner) = &state.owner else { return true };
        let silence = lock(&self.view).owner_silence();
        let is_of_other_site =
            owner.released_to.as_ref() != Some(&self.address) && self.has_other_databases(state);
        // An unfit member can still deliver decisions, so it takes the log if no other member does within two leases.
        if self.replica.is_full() || self.credentials.lapse().is_some() || is_of_other_site {
            return silence >= 2 * Duration::from_millis(owner.lease_ms);
        }
        let view = lock(&self.view);
        let is_better = |seen: &Seen| {
            let address = &seen.presence.address;
            let is_standby = seen.presence.can_take_over && *address != owner.address;
            is_standby && view.rank(address) < view.rank(&self.address)
        };
        let delay = SUCCESSOR_TIMEOUT * u32::from(view.live_beside(&self.address).any(is_better));
        match &owner.released_to {
            Some(successor) if successor.is_empty() => silence >= delay,
            Some(successor) => *successor == self.address || silence > SUCCESSOR_TIMEOUT + delay,
            // No need to wait for the lease if the token is this member's own: it knows that it has stopped serving.
            None => {
                Some(owner.token) == lock(&self.attempt).0
                    || silence >= Duration::from_millis(owner.lease_ms) + delay
                    || view.doubted_for() >= doubt::ANSWER_TIME + delay
            }
        }
    }

    pub(crate) fn next_owner(&self, seen: &State) -> Result<Owner, Error> {
        Ok(Owner {
            address: self.address.clone(),
            term: seen.owner.as_ref().map_or(0, |owner| owner.term) + 1,
            token: crate::random()?,
            lease_ms: self.settings.lease_ms,
            released_to: None,
            place: seen.place.clone(),
        })
    }

    fn take(self: &Arc<Self>, seen: &State, end: Cursor) -> Result<Option<Arc<Tenure>>, Error> {
        let owner = self.next_owner(seen)?;
        lock(&self.attempt).0 = Some(owner.token);
        let sent = Instant::now();
        let unchecked = lock(&self.witness).unchecked_at_take(seen);
        let state = self.wait(self.log.take(seen, end, &owner, unchecked))?;
        if !state.is_owned_by(&owner) {
            return Ok(None);
        }
        tracing::info!(
            term = owner.term,
            from = seen.owner.as_ref().map(|last| &last.address),
            after_doubt = seen.is_doubted(),
            "this coordinator owns the log"
        );
        if self.has_other_databases(seen) {
            tracing::warn!(
                "a URL leads to another database than the log's, which delays each takeover; `covenant config check` names it"
            );
        }
        lock(&self.witness).step(Event::Took(&owner));
        self.replica.note_source(&state);
        let (members, databases) = (seen.members.clone(), seen.databases.clone());
        let unchecked = state.unchecked.clone();
        lock(&self.view).update(
            &State {
                members,
                databases,
                ..state
            },
            None,
        );
        self.set_progress(true, 0);
        let leadership = Tenure::begin(self, owner, end, sent, unchecked);
        upkeep::start(&leadership, Fitness::after(seen));
        match leadership.audit_acceptance() {
            Err(_) if !leadership.lasts() => return Ok(None),
            audited => audited?,
        }
        self.note(Task::Log, None);
        lock(&self.attempt).1 = Arc::downgrade(&leadership);
        Ok(Some(leadership))
    }

    fn replace_replica(&self, state: &State, head: Cursor) -> Result<(), Error> {
        if self.log.store.keeps_history() && state.start > 0 {
            let mut logged = None;
            return fold::load(&self.log, &self.replica, state, |bytes| {
                if logged.replace(bytes / PROGRESS_BYTES) != Some(bytes / PROGRESS_BYTES) {
                    tracing::info!(
                        bytes,
                        tables_bytes = self.space().bytes,
                        "loading the log from its database"
                    );
                }
                !self.has_left.load(Ordering::Acquire)
            });
        }
        if state.start == 0 {
            self.replica.clear()?;
            self.replica.set_position(Some(Position {
                cursor: Cursor::beginning(head.log),
                whole_at: 0,
            }))?;
            return self.replica.force();
        }
        self.copy_replica(state.start, head.log)
    }

    /// Copies the replica of a member that has this log at least up to `offset`.
    fn copy_replica(&self, offset: u64, log: u64) -> Result<(), Error> {
        let view = lock(&self.view);
        let is_owner = |address: &String| view.owner().is_some_and(|owner| owner.address == *address);
        // An owner whose directory was deleted reports nothing durable, but can still read its open file.
        let has_it = |seen: &&Seen| match seen.presence.durable {
            Some(_) => view.durable(seen) >= offset,
            None => is_owner(&seen.presence.address),
        };
        let others = view.live_beside(&self.address);
        let mut peers = Vec::from_iter(others.filter(has_it).map(|seen| seen.presence.address.clone()));
        // Ask standbys first, because they are less busy than the owner.
        peers.sort_by_key(is_owner);
        drop(view);
        let mut last = "no other member has been seen yet".to_owned();
        for peer in peers {
            match self.copy_from(&peer, log) {
                Err(Error::NoPeer(why)) => last = format!("{peer}: {why}"),
                done => return done,
            }
        }
        Err(Error::NoPeer(last))
    }

    fn copy_from(&self, peer: &str, log: u64) -> Result<(), Error> {
        let failed = |status: tonic::Status| Error::NoPeer(describe(&status));
        let uri: http::Uri = peer
            .parse()
            .map_err(|_| Error::NoPeer("its address is not a URL".to_owned()))?;
        let dialer =
            Dialer::new(&uri, Some(&self.credentials)).map_err(|why| Error::NoPeer(why.to_string()))?;
        let asked = async {
            let channel = channel(uri, dialer.expecting(Role::Coordinator));
            ClusterServiceClient::new(channel)
                .copy_replica(CopyReplicaRequest {})
                .await
        };
        let (mut pieces, mut bytes) = (self.wait(asked).map_err(failed)?.into_inner(), 0);
        for count in 0_u64.. {
            let Some(piece) = self.wait(pieces.message()).map_err(failed)? else {
                break;
            };
            // An old replica is better than none, so clear it only once the copy begins to arrive.
            if count == 0 {
                if decode(&piece.changes)?.previous_digest != log {
                    return Err(Error::NoPeer(
                        "it has another log; check its --advertise".to_owned(),
                    ));
                }
                if self.replica.cursor().is_some() {
                    tracing::warn!(
                        "etcd has already deleted batches that this replica lacks; if this repeats, raise \
                         cluster.keep_bytes"
                    );
                }
                self.replica.clear()?;
            }
            if count.is_multiple_of(PROGRESS_PIECES) {
                tracing::info!(peer, bytes, "copying a replica");
            }
            self.replica.receive(&piece)?;
            bytes += piece.changes.len();
        }
        Ok(())
    }
}
