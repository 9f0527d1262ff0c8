//! Converts *partners*, the other databases with which one has shared commits, to and from their messages. It does the
//! same for the answer that says which proofs of commits a database may delete.

use covenant_agent::progress::{Fate, Partner, Partners, Release};
use covenant_codec::ids;
use covenant_proto::v1;

/// The messages of these partners.
#[must_use]
pub fn write(partners: &Partners) -> Vec<v1::Partner> {
    let write = |(pair, one): (&u64, &Partner)| v1::Partner {
        pair: *pair,
        mark: Some(ids::floor(one.mark)),
        created_ms: one.created,
        decided_ms: one.decided.0,
        decided_seq: one.decided.1,
    };
    partners.iter().map(write).collect()
}

/// The partners in these messages.
#[must_use]
pub fn read(partners: &[v1::Partner]) -> Partners {
    let read = |one: &v1::Partner| Partner {
        mark: one.mark.map(ids::from_floor).unwrap_or_default(),
        created: one.created_ms,
        decided: (one.decided_ms, one.decided_seq),
    };
    partners.iter().map(|one| (one.pair, read(one))).collect()
}

/// The message of an answer.
#[must_use]
pub fn write_release(release: &Release) -> v1::ReleaseProofsResponse {
    let places = |wanted| {
        let found = (0..).zip(&release.fates).filter(|(_, fate)| **fate == wanted);
        found.map(|(at, _)| at).collect()
    };
    v1::ReleaseProofsResponse {
        released: places(Fate::Delete),
        unknown: places(Fate::Unknown),
        partners: write(&release.partners),
    }
}

/// The answer to a question about `count` proofs. A proof that it does not mention is kept.
#[must_use]
pub fn read_release(answer: &v1::ReleaseProofsResponse, count: usize) -> Release {
    let mut fates = vec![Fate::Keep; count];
    for (places, fate) in [(&answer.released, Fate::Delete), (&answer.unknown, Fate::Unknown)] {
        for at in places.iter().map(|at| *at as usize).filter(|at| *at < count) {
            fates[at] = fate;
        }
    }
    Release {
        fates,
        partners: read(&answer.partners),
    }
}
