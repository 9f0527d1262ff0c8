//! Capped exponential back-off whose jitter is a hash, so that the same run gives the same times.

use crate::{Millis, Xid};

/// A schedule of pauses: `base * 2^delivery`, at most `cap`, minus a jitter of up to a quarter.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Backoff {
    /// The first pause.
    pub base_ms: Millis,
    /// The longest pause.
    pub cap_ms: Millis,
}

impl Backoff {
    /// The pause after delivery number `delivery` (from 0) of a message about `xid` to `whom`. At least 1 ms.
    #[must_use]
    pub fn pause(&self, xid: Xid, whom: &str, delivery: u32) -> Millis {
        let full = self
            .base_ms
            .saturating_mul(1 << delivery.min(32))
            .clamp(1, self.cap_ms.max(1));
        full - spread(xid, whom, delivery) % (full / 4 + 1)
    }
}

/// Hashes the arguments, 64 bits at a time. The result is well spread, and the same on every platform.
fn spread(xid: Xid, whom: &str, delivery: u32) -> u64 {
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
    fn jitter_differs_by_branch_and_delivery() {
        let backoff = Backoff {
            base_ms: 100_000,
            cap_ms: 100_000,
        };
        let pauses: alloc::collections::BTreeSet<_> = (0..50)
            .map(|delivery| backoff.pause(XID, "a", delivery))
            .collect();
        assert!(pauses.len() > 45, "{pauses:?}");
        assert_ne!(backoff.pause(XID, "a", 0), backoff.pause(XID, "b", 0));
    }
}
