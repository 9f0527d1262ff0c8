//! Hashes the content of a transaction, to tell a retry from a reused id (section 7).

use covenant_rules::{Fingerprint, Name};
use sha2::{Digest, Sha256};

/// The first 16 bytes of SHA-256 over the sorted list of (participant, operation).
///
/// The number of branches, and each name's and operation's length, are hashed too, as 8 big-endian bytes. So different
/// lists never give the same input.
#[must_use]
pub fn fingerprint<'a>(branches: impl IntoIterator<Item = (&'a Name, &'a [u8])>) -> Fingerprint {
    let mut branches: Vec<_> = branches.into_iter().collect();
    branches.sort_unstable();

    let mut hash = Sha256::new();
    hash.update((branches.len() as u64).to_be_bytes());
    for (participant, operation) in branches {
        for part in [participant.as_str().as_bytes(), operation] {
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        }
    }
    finish(hash)
}

/// Extends the branches' fingerprint with these encoded events, in order. Without events it is unchanged.
#[must_use]
pub fn fingerprint_with_events(branches: Fingerprint, events: &[impl AsRef<[u8]>]) -> Fingerprint {
    if events.is_empty() {
        return branches;
    }
    let mut hash = Sha256::new_with_prefix(branches.0);
    for event in events {
        hash.update((event.as_ref().len() as u64).to_be_bytes());
        hash.update(event);
    }
    finish(hash)
}

fn finish(hash: Sha256) -> Fingerprint {
    let mut first = [0; 16];
    first.copy_from_slice(&hash.finalize()[..16]);
    Fingerprint(first)
}
