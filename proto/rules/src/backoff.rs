//! Capped exponential backoff with jitter, for the state machines and for every retry loop around them.

use core::time::Duration;

use crate::{Millis, Xid};

/// A schedule of pauses between retries. Each pause is twice as long as the one before, up to a cap.
///
/// Jitter shortens a pause, so that peers that failed together do not retry together. Retries count from 0.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Backoff {
    /// The first pause.
    pub base_ms: Millis,
    /// The longest pause.
    pub cap_ms: Millis,
}

impl Backoff {
    /// The pause without jitter: `base_ms * 2^retry`, at most `cap_ms` and at least 1 ms.
    #[must_use]
    pub fn full_pause(&self, retry: u32) -> Millis {
        let doubled = self.base_ms.saturating_mul(1 << retry.min(32));
        doubled.clamp(1, self.cap_ms.max(1))
    }

    /// The pause after delivery number `delivery` of a message about `xid` to `whom`, shortened by up to a quarter.
    ///
    /// The jitter is a hash of the arguments, so that the same run of a state machine gives the same times.
    #[must_use]
    pub fn pause(&self, xid: Xid, whom: &str, delivery: u32) -> Millis {
        self.jittered(delivery, 4, jitter_hash(xid, whom, delivery))
    }

    /// The pause shortened by up to half. The caller supplies a `random` number, because this crate has none.
    #[must_use]
    pub fn random_pause(&self, retry: u32, random: u64) -> Duration {
        Duration::from_millis(self.jittered(retry, 2, random))
    }

    /// The full pause, minus up to `1 / divisor` of it.
    fn jittered(&self, retry: u32, divisor: u64, random: u64) -> Millis {
        let full = self.full_pause(retry);
        full - random % (full / divisor + 1)
    }
}

/// Hashes the arguments, 64 bits at a time. The result is well spread, and the same on every platform.
fn jitter_hash(xid: Xid, whom: &str, delivery: u32) -> u64 {
    let mix = |hash: u64, word: u64| {
        let hash = (hash ^ word).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        hash ^ (hash >> 29)
    };
    let (of_log, of_start) = (xid.lineage.0, xid.incarnation);
    let (words, rest) = whom.as_bytes().as_chunks::<8>();
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    let about = [
        (of_log >> 64) as u64,
        of_log as u64,
        of_start.counter,
        of_start.bits,
        xid.seq,
    ];
    let whom = words.iter().chain([&last]).copied().map(u64::from_le_bytes);
    let hash = about.into_iter().chain(whom).fold(0, mix);
    mix(hash, u64::from(delivery)) >> 11
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;
    use crate::{Incarnation, Lineage};

    const XID: Xid = Xid {
        lineage: Lineage(7),
        incarnation: Incarnation { counter: 1, bits: 2 },
        seq: 3,
    };

    #[test]
    fn pauses_grow_to_the_cap_and_never_reach_zero() {
        let backoff = Backoff {
            base_ms: 200,
            cap_ms: 10_000,
        };
        for delivery in 0..80 {
            let pause = backoff.pause(XID, "ledger-a", delivery);
            let full = 200u64.saturating_mul(1 << delivery.min(32)).min(10_000);
            assert!(pause <= full && pause >= full - full / 4, "{delivery}: {pause}");
        }
    }

    #[test]
    fn a_random_pause_takes_every_value_from_half_of_the_full_pause_to_all_of_it() {
        let backoff = Backoff {
            base_ms: 25,
            cap_ms: 1_000,
        };
        for (retry, full) in [(0, 25), (2, 100), (5, 800), (6, 1_000), (u32::MAX, 1_000)] {
            assert_eq!(backoff.full_pause(retry), full);
            let randoms = (0..2_000).chain([u64::MAX]);
            let pauses = randoms.map(|random| backoff.random_pause(retry, random));
            let expected = (full.div_ceil(2)..=full).map(Duration::from_millis);
            assert_eq!(BTreeSet::from_iter(pauses), BTreeSet::from_iter(expected));
        }
    }

    #[test]
    fn jitter_differs_by_branch_and_delivery() {
        let backoff = Backoff {
            base_ms: 100_000,
            cap_ms: 100_000,
        };
        let pauses: BTreeSet<_> = (0..50)
            .map(|delivery| backoff.pause(XID, "a", delivery))
            .collect();
        assert!(pauses.len() > 45, "{pauses:?}");
        assert_ne!(backoff.pause(XID, "a", 0), backoff.pause(XID, "b", 0));
    }
}
