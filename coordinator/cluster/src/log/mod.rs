//! Defines every request on a log, for both stores. The rules H1 to H14 are in protocol.md, section 14.
//!
//! Each request ends by reading the state. Only that shows what happened: a repeated success fails its conditions.

mod state;

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use tokio::runtime::Handle;

use crate::store::{self, Fold, Request, Store};
use crate::{Error, Identities, Settings};
pub(crate) use state::{
    Closure, Cursor, DoubtedEnd, Folded, Owner, Presence, State, Unchecked, WENT_BACK, json, moved_to,
};
use state::{DATABASES, Start, UNFINISHED};

/// How much of the log one read asks for.
pub(crate) const READ_BYTES: u64 = 1 << 20;

pub(crate) struct Log {
    pub(crate) runtime: &'static Handle,
    pub(crate) store: Store,
    /// Its URL, without a password.
    pub(crate) url: String,
}

impl Request {
    fn is(mut self, name: &'static str, value: &impl Serialize) -> Self {
        self.values.push((name, json(value)));
        self
    }

    fn without(mut self, name: &'static str) -> Self {
        self.revisions.push((name, 0));
        self
    }

    fn put(mut self, name: &str, value: &impl Serialize) -> Self {
        self.changes.push((name.to_owned(), Some(json(value))));
        self
    }

    fn delete(mut self, name: &str) -> Self {
        self.changes.push((name.to_owned(), None));
        self
    }

    fn doubting(self, unchecked: Option<Unchecked>) -> Self {
        (unchecked.iter()).fold(self, |it, value| it.put("state:unchecked", value))
    }

    /// For the steps that replace a log that has gone back. `uploaded` is how far the last step has come.
    fn rewriting(seen: &State, uploaded: Option<Cursor>) -> Self {
        let request = Self {
            at: seen.place.clone(),
            ..Self::default()
        };
        let request = request
            .is("state:closed", &seen.closed)
            .is("state:head", &seen.head);
        match uploaded {
            Some(cursor) => request.is("state:rewrite", &cursor),
            None => request.without("state:rewrite"),
        }
    }

    fn with_members(mut self) -> Self {
        self.read_members = true;
        self
    }

    fn appending(mut self, [end, next]: [Cursor; 2], batch: Bytes) -> Self {
        self.batch = Some((end.offset, batch));
        self.is("state:head", &end).put("state:head", &next)
    }

    fn creating(head: Cursor) -> Self {
        let request = Self {
            creates: true,
            ..Self::default()
        };
        request.without("state:head").put("state:head", &head)
    }

    fn as_owner(owner: &Owner) -> Self {
        let request = Self {
            at: owner.place.clone(),
            ..Self::default()
        };
        request.is("state:owner", owner).without("state:closed")
    }

    fn if_unchanged(seen: &State, end: Cursor) -> Self {
        let request = Self {
            at: seen.place.clone(),
            revisions: vec![("state:owner", seen.owner_revision)],
            ..Self::default()
        };
        request.is("state:head", &end).without("state:closed")
    }
}

impl Log {
    pub(crate) fn new(settings: &Settings) -> Result<Self, Error> {
        let runtime = store::runtime()?;
        let (store, url) = Store::new(settings, runtime)?;
        Ok(Self { runtime, store, url })
    }

    async fn run(&self, request: Request) -> Result<State, Error> {
        self.store.run(request).await?.try_into()
    }

    /// The state alone.
    pub(crate) async fn state(&self) -> Result<State, Error> {
        self.run(Request::default()).await
    }

    /// H6: the state, for the check before each call. A PostgreSQL that was replaced still answers reads, but no
    /// synchronous standby confirms its writes.
    pub(crate) async fn confirmed_state(&self) -> Result<State, Error> {
        match self.store.can_go_back() {
            false => self.state().await,
            true => self.read_by_writing().await,
        }
    }

    /// The state and the members, with the batches that begin at `from` or a little later.
    pub(crate) async fn read(&self, from: Option<u64>) -> Result<State, Error> {
        let request = Request {
            read_batches: from.map(|from| from..from + READ_BYTES),
            ..Request::default()
        };
        self.run(request.with_members()).await
    }

    /// Reads the state with a no-op write. Some versions of etcd give stale reads after their process was paused.
    pub(crate) async fn read_by_writing(&self) -> Result<State, Error> {
        let request = Request {
            confirms: true,
            ..Request::default()
        };
        self.run(request).await
    }

    /// Makes an empty log, unless there is one.
    pub(crate) async fn create(&self) -> Result<State, Error> {
        let request = Request::creating(Cursor::beginning(crate::random()?));
        self.run(request.put("state:start", &Start::at(0, None))).await
    }

    /// H3: takes the log, if the owner's key is unchanged since `seen` and the log ends at the replica's `end`.
    pub(crate) async fn take(
        &self,
        seen: &State,
        end: Cursor,
        owner: &Owner,
        unchecked: Option<Unchecked>,
    ) -> Result<State, Error> {
        let request = Request::if_unchanged(seen, end).put("state:owner", owner);
        self.run(request.doubting(unchecked)).await
    }

    /// H13: replaces what is unchecked about the log's end. A late request must not bring back a doubt that has ended.
    pub(crate) async fn replace_unchecked(
        &self,
        owner: &Owner,
        [old, new]: [&Unchecked; 2],
    ) -> Result<State, Error> {
        let request = Request::as_owner(owner).is("state:unchecked", old);
        self.run(request.put("state:unchecked", new)).await
    }

    /// H13: ends the doubt.
    pub(crate) async fn mark_checked(&self, owner: &Owner) -> Result<State, Error> {
        self.run(Request::as_owner(owner).delete("state:unchecked")).await
    }

    /// H1: adds a batch between two cursors.
    pub(crate) async fn append(
        &self,
        owner: &Owner,
        cursors: [Cursor; 2],
        batch: Bytes,
    ) -> Result<State, Error> {
        self.run(Request::as_owner(owner).appending(cursors, batch)).await
    }

    /// Rewrites the owner's key: unchanged as a heartbeat, or changed to release the log.
    pub(crate) async fn renew(&self, owner: &Owner, next: &Owner) -> Result<State, Error> {
        self.run(Request::as_owner(owner).put("state:owner", next).with_members())
            .await
    }

    /// H5: says that the owner's pulse is its heartbeat, until it rewrites its key.
    pub(crate) async fn go_idle(&self, owner: &Owner) -> Result<State, Error> {
        self.run(Request::as_owner(owner).put("state:idle", &()).with_members())
            .await
    }

    /// H9: asks this owner to rewrite its key, unless it has lost or released the log.
    pub(crate) async fn doubt(&self, owner: &Owner) -> Result<State, Error> {
        self.run(Request::as_owner(owner).put("state:doubt", &())).await
    }

    /// The least time for which an idle owner has not renewed its pulse; `None` if it has none.
    pub(crate) async fn pulse_silence(&self, state: &State) -> Result<Option<Duration>, Error> {
        match state.owner_pulse() {
            Some(pulse) => self.store.silence(pulse).await,
            None => Ok(None),
        }
    }

    /// Runs a write that the owner can do without. If etcd is at its quota, it reads the state instead.
    pub(crate) async fn unless_full(
        &self,
        write: impl Future<Output = Result<State, Error>>,
    ) -> Result<State, Error> {
        match write.await {
            Err(Error::Quota) => self.read(None).await,
            answer => answer,
        }
    }

    /// H7, H11: deletes the batches that begin in this range. On PostgreSQL, `fold` takes their place, and `folded`
    /// describes the start before and after that.
    pub(crate) async fn trim(
        &self,
        owner: &Owner,
        offsets: Range<u64>,
        folded: [Option<Folded>; 2],
        fold: Option<Fold>,
    ) -> Result<State, Error> {
        let from = Start::at(offsets.start, folded[0]);
        let to = Start::at(offsets.end, folded[1]);
        let request = Request {
            trim: Some(offsets),
            fold,
            ..Request::as_owner(owner)
        };
        self.run(request.is("state:start", &from).put("state:start", &to))
            .await
    }

    /// H8: closes the log that was `seen`, which stops every member. An earlier reason is kept.
    pub(crate) async fn close(&self, seen: &State, why: &str) -> Result<State, Error> {
        let mut request = Request::default().without("state:closed");
        if seen.place.is_some() {
            // A late request must close neither another server's log nor one that has been written again.
            request = request.is("state:start", &Start::at(seen.start, seen.folded));
            request.at.clone_from(&seen.place);
        }
        self.run(request.put("state:closed", &why)).await
    }

    /// Closes the log under the conditions on which [`Log::take`] takes it.
    pub(crate) async fn close_at(&self, seen: &State, end: Cursor, why: &str) -> Result<State, Error> {
        self.run(Request::if_unchanged(seen, end).put("state:closed", &why))
            .await
    }

    /// Makes a log that is closed until [`Log::finish_copy`], unless there is one.
    pub(crate) async fn begin_copy(&self, head: Cursor) -> Result<State, Error> {
        self.run(Request::creating(head).put("state:closed", &UNFINISHED))
            .await
    }

    pub(crate) async fn append_copy(&self, cursors: [Cursor; 2], batch: Bytes) -> Result<State, Error> {
        let request = Request::default().is("state:closed", &UNFINISHED);
        self.run(request.appending(cursors, batch)).await
    }

    /// Opens the log at `end`. Either all batches were `uploaded` or none.
    pub(crate) async fn finish_copy(
        &self,
        uploaded: Cursor,
        end: Cursor,
        unchecked: Option<Unchecked>,
    ) -> Result<State, Error> {
        let request = Request::default()
            .is("state:closed", &UNFINISHED)
            .is("state:head", &uploaded);
        let request = request
            .put("state:head", &end)
            .put("state:start", &Start::at(end.offset - uploaded.offset, None));
        self.run(request.doubting(unchecked).delete("state:closed")).await
    }

    /// H14: begins a second log at this cursor, beyond the one that has gone back. That one stays as it is.
    pub(crate) async fn begin_rewrite(&self, seen: &State, beginning: Cursor) -> Result<State, Error> {
        self.run(Request::rewriting(seen, seen.rewrite).put("state:rewrite", &beginning))
            .await
    }

    pub(crate) async fn append_rewrite(
        &self,
        seen: &State,
        [end, next]: [Cursor; 2],
        batch: Bytes,
    ) -> Result<State, Error> {
        let request = Request {
            batch: Some((end.offset, batch)),
            ..Request::rewriting(seen, Some(end))
        };
        self.run(request.put("state:rewrite", &next)).await
    }

    /// Lets the second log, which lies between these cursors, take the place of the first.
    pub(crate) async fn finish_rewrite(
        &self,
        seen: &State,
        [beginning, end]: [Cursor; 2],
        released: &Owner,
        unchecked: Unchecked,
    ) -> Result<State, Error> {
        let folded = Folded {
            digest: beginning.digest,
            whole_at: end.offset,
            format: 0,
        };
        let request = Request {
            clears: true,
            ..Request::rewriting(seen, Some(end))
        };
        let request = request
            .put("state:start", &Start::at(beginning.offset, Some(folded)))
            .put("state:head", &end)
            .put("state:owner", released)
            .doubting(Some(unchecked));
        self.run(request.delete("state:rewrite").delete("state:closed"))
            .await
    }

    /// H10: replaces the list of the log's databases.
    pub(crate) async fn set_databases(&self, databases: &Identities) -> Result<State, Error> {
        self.run(Request::default().put(DATABASES, databases)).await
    }

    pub(crate) async fn announce(&self, presence: &Presence) -> Result<State, Error> {
        self.run(Request::default().put(&format!("member:{}", presence.address), presence))
            .await
    }

    pub(crate) async fn forget(&self, address: &str) -> Result<State, Error> {
        self.run(Request::default().delete(&format!("member:{address}")))
            .await
    }
}
