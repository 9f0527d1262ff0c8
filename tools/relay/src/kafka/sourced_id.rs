//! Joins an event's id and source into one id, because in CloudEvents only both together are unique.

use covenant_proto::events::MAX_EVENT_ID_BYTES;
use sha2::{Digest, Sha256};

use crate::cloudevents::FEED_SOURCE;

const DIGEST_CHARS: usize = 16;

/// Reads and writes ids of the form `ID@DIGEST`, where the digest stands for the event's source.
pub struct SourcedId;

impl SourcedId {
    /// The id of an event from this source. With the feed's default source it is the event's own.
    pub(super) fn of(id: &str, source: &str) -> String {
        match source {
            FEED_SOURCE => id.to_owned(),
            _ => Self::join(id, &digest(source)),
        }
    }

    /// Appends a digest. The end of an id that leaves no room for it is replaced by a digest of the whole id.
    #[must_use]
    pub fn join(id: &str, source_digest: &str) -> String {
        let room = MAX_EVENT_ID_BYTES - DIGEST_CHARS - 1;
        if id.len() > room {
            return format!("{id:.*}{}@{source_digest}", room - DIGEST_CHARS, digest(id));
        }
        format!("{id}@{source_digest}")
    }

    /// The event's own id, and the digest of its source.
    #[must_use]
    pub fn split(id: &str) -> (&str, String) {
        let is_digest =
            |text: &str| text.len() == DIGEST_CHARS && text.bytes().all(|one| one.is_ascii_hexdigit());
        match id.rsplit_once('@') {
            Some((id, source)) if is_digest(source) => (id, source.to_owned()),
            _ => (id, digest(FEED_SOURCE)),
        }
    }
}

fn digest(text: &str) -> String {
    let hash = Sha256::digest(text);
    hash[..DIGEST_CHARS / 2]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}
