//! Runs a [`Request`] as one transaction on the keys below the log's prefix.

use std::ops::Range;

use bytes::Bytes;

use super::Etcd;
use super::wire::{Compare, Operation, Transaction};
use crate::Error;
use crate::store::{Answer, Request};

/// The size of the request that probes etcd's limits. It is larger than any batch that an owner writes.
const PROBE_BYTES: usize = 768 << 10;

impl Etcd {
    fn key(&self, name: &str) -> Bytes {
        format!("{}{name}", self.prefix).into()
    }

    fn batch_key(&self, offset: u64) -> Bytes {
        self.key(&format!("batch:{offset:020}"))
    }

    /// Reads all keys of one kind. Prefixes cannot contain a colon, so the range never includes another log's keys.
    fn all(&self, kind: &str) -> Operation {
        Operation::range(self.key(&format!("{kind}:")), self.key(&format!("{kind};")))
    }

    /// Fails if etcd would refuse our largest transaction. It is a no-op write, because etcd limits only writes.
    pub(crate) async fn check_limits(&self) -> Result<(), Error> {
        let request = Request {
            values: vec![("unused:", vec![0; PROBE_BYTES / 3].into()); 3],
            confirms: true,
            ..Request::default()
        };
        self.run(request).await.map(drop)
    }

    /// Its reads are linearizable. etcd may run it more than once, even after this has returned.
    pub(crate) async fn run(&self, request: Request) -> Result<Answer, Error> {
        let transaction = self.transaction(request);
        let answered: super::wire::Transacted = self.call("/etcdserverpb.KV/Txn", &transaction).await?;
        let mut answer = Answer {
            revision: answered.header.map_or(0, |header| header.revision),
            ..Answer::default()
        };
        let ranges = answered.outcomes.into_iter().filter_map(|outcome| outcome.ranged);
        for found in ranges.flat_map(|ranged| ranged.values) {
            match found.key.get(self.prefix.len()..).unwrap_or_default() {
                name if name.starts_with(b"batch:") => answer.batches.push(found.value),
                name => {
                    let name = String::from_utf8_lossy(name).into();
                    answer.keys.push((name, found.mod_revision, found.value));
                }
            }
        }
        Ok(answer)
    }

    fn transaction(&self, request: Request) -> Transaction {
        let has_value = |(name, value)| Compare::has_value(self.key(name), value);
        let has_revision = |(name, revision)| Compare::has_revision(self.key(name), revision);
        let revisions = request.revisions.into_iter().map(has_revision);
        let compare = Vec::from_iter(request.values.into_iter().map(has_value).chain(revisions));
        let delete = |name: &str| Operation::delete(self.key(name), Bytes::new());
        let change = |(name, value): (String, Option<Bytes>)| match value {
            Some(value) => Operation::put(self.key(&name), value),
            None => delete(&name),
        };
        let keys = |offsets: Range<u64>| (self.batch_key(offsets.start), self.batch_key(offsets.end));
        let mut success = Vec::from_iter(request.changes.into_iter().map(change));
        success.extend((request.batch).map(|(offset, batch)| Operation::put(self.batch_key(offset), batch)));
        let trimmed = request.trim.map(keys);
        success.extend(trimmed.map(|(from, to)| Operation::delete(from, to)));
        success.extend(request.confirms.then(|| delete("unused:")));
        success.extend((request.read_batches.map(keys)).map(|(from, to)| Operation::range(from, to)));
        success.extend(request.read_members.then(|| self.all("member")));
        success.push(self.all("state"));
        Transaction {
            compare,
            success,
            failure: vec![self.all("state")],
        }
    }
}
