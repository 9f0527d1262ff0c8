//! Keeps the whole log in PostgreSQL without keeping every batch, and builds a replica from that (H11).
//!
//! The owner replaces the oldest batches by the present values of the keys that they changed. Those values may be newer
//! than the batches. That does no harm, for the same reason that a replica can be copied while it changes.

use std::collections::BTreeSet;

use covenant_proto::log::v1::ImageChanges;

use crate::log::{Folded, Log, State};
use crate::replica::{Position, decode};
use crate::store::Fold;
use crate::{Error, Replica};

/// What takes the place of the state's first batches, which begin below `needless`. Blocks.
pub(crate) fn first_batches(
    replica: &Replica,
    state: &State,
    needless: u64,
) -> Result<(u64, Folded, Fold), Error> {
    let (mut cursor, mut keys) = (state.beginning(), BTreeSet::new());
    let needless = needless.min(replica.cursor().map_or(0, |applied| applied.offset));
    let mut batches = state.batches.iter();
    while cursor.offset < needless {
        let Some(batch) = batches.next() else { break };
        let changes = decode(batch)?;
        if changes.previous_digest != cursor.digest {
            break;
        }
        let changed = changes.changes.into_iter();
        keys.extend(changed.map(|change| (change.space, change.key)));
        cursor = cursor.after(batch);
    }
    if cursor.offset == state.start && cursor.offset < needless {
        return Err(Error::Database(format!(
            "its batch at offset {} was deleted or changed, so only the replicas have the whole log; move the log out \
             and in again with `covenant log copy`",
            cursor.offset
        )));
    }
    let mut fold = Fold::default();
    for (space, key) in keys {
        let value = replica.get(space, &key)?;
        fold.values.push(([&[space as u8], &key[..]].concat(), value));
    }
    fold.whole_at = replica.settled_offset();
    let folded = Folded {
        digest: cursor.digest,
        whole_at: fold.whole_at,
        format: replica.image.format(),
    };
    Ok((cursor.offset, folded, fold))
}

/// Replaces a replica by the folded values, and gives `progress` the bytes so far. Blocks.
///
/// The replica is left without a position if the log's start or its place changes meanwhile.
pub(crate) fn load(
    log: &Log,
    replica: &Replica,
    before: &State,
    mut progress: impl FnMut(u64) -> bool,
) -> Result<(), Error> {
    replica.clear()?;
    let cursor = before.beginning();
    let page = |after: Vec<u8>| log.runtime.spawn(log.store.values_after(after));
    let (mut next, mut bytes) = (page(Vec::new()), 0);
    let format = before.folded.map_or(0, |folded| folded.format);
    loop {
        let changes = log
            .runtime
            .block_on(next)
            .map_err(|error| Error::Database(error.to_string()))??;
        let now = log.runtime.block_on(log.state())?;
        if (now.beginning(), &now.place) != (cursor, &before.place) || !progress(bytes) {
            return Ok(());
        }
        let Some(last) = changes.last() else { break };
        // The server reads the next page while this one is written.
        next = page([&[last.space as u8], &last.key[..]].concat());
        let values = changes.iter().flat_map(|one| &one.value);
        bytes += values.map(|value| value.len() as u64).sum::<u64>();
        replica.write(&ImageChanges {
            changes,
            format,
            previous_digest: 0,
        })?;
        replica.force()?;
    }
    replica.image.raise_format(format)?;
    let whole_at = before.folded.map_or(0, |folded| folded.whole_at);
    replica.set_position(Some(Position { cursor, whole_at }))?;
    replica.force()
}
