//! Decides when an agent may vote on an *attestation*, a library's word that its branch is prepared (A26). Otherwise it
//! *looks*: it queries the database for the branch, and reads its own row there to see that the database was not
//! restored.
//!
//! The round trip that prepares a branch also reads what that query would find. The library sends a digest of that, and
//! the agent computes the one that its own server would give. Whatever is not accepted here only leads to the look, and
//! never to a NO.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use covenant_rules::{Floor, Incarnation, Lsn, Millis, ToCoordinator, UnixMillis, Xid};

use crate::branch::BranchId;
use crate::progress::Stored;
use crate::xa::{self, Tag};

/// The header with the OID of the agent's role. An agent that accepts attestations sends it with GetLog, and the
/// coordinator repeats it in its answers to GetDatabase.
pub const ROLE_HEADER: &str = "covenant-attest-role";

/// The highest limit on an attestation's age, in milliseconds.
pub const MAX_AGE_MS: Millis = 1_000;

/// How long a COMMIT may stay without its acknowledgement before the agent doubts its database.
const MAX_UNCONFIRMED_MS: Millis = 250;

/// Both sides round the coordinator's time down twice.
const ROUNDING_MS: Millis = 2;

/// Begins an attestation in a list of branches. It stands right before the wish for an early answer.
const WORD: &str = " attest:";

/// What a library has read right after it prepared a branch.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Attestation {
    /// The coordinator's time before the prepare was sent, so the reading is no older than this.
    asked: UnixMillis,
    digest: Tag,
}

impl Attestation {
    /// `asked` is the coordinator's time before the prepare was sent. `role` is the OID of the agent's role, which the
    /// library has found able to finish the branch. `row` is what it has read, in the form of [`row`].
    #[must_use]
    pub fn new(asked: UnixMillis, role: u32, row: &str) -> Self {
        let digest = Tag::of(&format!("{role} {row}"));
        Self { asked, digest }
    }

    /// Adds it to a list of branches that asks for an early answer. Any other list is returned unchanged.
    #[must_use]
    pub fn add_to(self, list: &str) -> String {
        let add = |list| format!("{list}{WORD}{}.{}{}", self.asked, self.digest, xa::EARLY_WORD);
        list.strip_suffix(xa::EARLY_WORD).map_or_else(|| list.into(), add)
    }

    /// The one at the end of a list, if it has a valid one.
    #[must_use]
    pub fn read(operation: &[u8]) -> Option<Self> {
        let list = str::from_utf8(operation).ok()?.strip_suffix(xa::EARLY_WORD)?;
        let (asked, digest) = list.rsplit_once(WORD)?.1.split_once('.')?;
        Some(Self {
            asked: xa::millis(asked)?,
            digest: Tag::parse(digest)?,
        })
    }
}

/// The text that a library reads if the agent's row has these values. `server` names the server's start and the
/// database.
#[must_use]
pub fn row(incarnation: Incarnation, position: Lsn, low_water: Floor, server: &str) -> String {
    let (Incarnation { counter, bits }, low) = (incarnation, low_water);
    format!("{counter} {bits} {position} {} {} {server}", low.counter, low.seq)
}

/// Why the agent looks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Doubt {
    /// The list has no attestation, or has a branch of a called service.
    Missing,
    /// It is too old, or its time lies ahead.
    Stale,
    /// It is of another server, database, role or session, or the marks have changed.
    Different,
    /// One of the agent's own commits is lost, or takes long.
    Unconfirmed,
}

/// Judges the attestations of one session. Its times are by a clock that never steps.
#[derive(Clone, Debug)]
pub struct Judge {
    max_age: Millis,
    role: u32,
    server: String,
    /// A reading of the coordinator's clock, and the agent's time when it asked for it. The reading was taken later
    /// than that, so an age that is computed from the pair is never too low.
    clock: Option<(UnixMillis, Millis)>,
    /// For each COMMIT that is not acknowledged, the time from which it makes the agent look: the database may have
    /// gone back.
    unconfirmed: BTreeMap<Xid, Millis>,
}

impl Judge {
    /// `role` is the agent's, and `server` is as for [`row`].
    #[must_use]
    pub fn new(max_age: Millis, role: u32, server: String) -> Self {
        Self {
            max_age,
            role,
            server,
            clock: None,
            unconfirmed: BTreeMap::new(),
        }
    }

    /// The role about which libraries must ask.
    #[must_use]
    pub fn role(&self) -> u32 {
        self.role
    }

    /// Notes the coordinator's answer to a question that was sent at `asked`.
    pub fn note_clock(&mut self, coordinator: UnixMillis, asked: Millis) {
        self.clock = Some((coordinator, asked));
    }

    /// Notes that a COMMIT has arrived.
    pub fn note_commit(&mut self, xid: Xid, now: Millis) {
        self.unconfirmed.entry(xid).or_insert(now + MAX_UNCONFIRMED_MS);
    }

    /// Notes a message to the coordinator. An acknowledgement ends the doubt about its commit, and LOST_STATE begins it
    /// at once.
    pub fn note_sent(&mut self, message: &ToCoordinator) {
        match message {
            ToCoordinator::Ack(xid) | ToCoordinator::ForgetAck(xid) => drop(self.unconfirmed.remove(xid)),
            ToCoordinator::LostState(xid) => drop(self.unconfirmed.insert(*xid, 0)),
            _ => {}
        }
    }

    /// Succeeds if the agent may take these branches as prepared, in a database that has not gone back, by a role for
    /// which it may finish them. `stored` is what the agent has last written into its row.
    ///
    /// # Errors
    /// If only a look can tell.
    pub fn accept(
        &self,
        attestation: Option<Attestation>,
        branches: &[BranchId],
        stored: Stored,
        now: Millis,
    ) -> Result<(), Doubt> {
        let is_own = matches!(branches, [only] if xa::is_of_root(only));
        let attestation = attestation.filter(|_| is_own).ok_or(Doubt::Missing)?;
        let (then, asked) = self.clock.ok_or(Doubt::Stale)?;
        let age = (then + now.saturating_sub(asked) + ROUNDING_MS).checked_sub(attestation.asked);
        age.filter(|age| *age <= self.max_age).ok_or(Doubt::Stale)?;
        let own = row(
            stored.incarnation,
            stored.position,
            stored.low_water,
            &self.server,
        );
        if attestation != Attestation::new(attestation.asked, self.role, &own) {
            return Err(Doubt::Different);
        }
        match self.unconfirmed.values().any(|from| *from <= now) {
            true => Err(Doubt::Unconfirmed),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use covenant_rules::Lineage;

    use super::*;
    use crate::xa::tests::{id, vector};

    const NOW: UnixMillis = 1_798_279_200_123;
    const SERVER: &str = "1798270000.123456 orders";
    const STORED: Stored = Stored {
        identity: Lineage(1),
        incarnation: Incarnation { counter: 3, bits: 77 },
        position: 900,
        low_water: Floor { counter: 2, seq: 41 },
    };

    /// A judge whose own clock shows 1,000 at [`NOW`].
    fn judge() -> Judge {
        let mut judge = Judge::new(100, 16_384, SERVER.into());
        judge.note_clock(NOW - 1_000, 0);
        judge
    }

    fn attested() -> Option<Attestation> {
        Attestation::read(vector("attested_list").as_bytes())
    }

    fn root() -> [BranchId; 1] {
        let number = xa::ROOT_BITS;
        [BranchId {
            number,
            ..id().branch
        }]
    }

    #[test]
    fn the_word_is_the_shared_vector_and_changes_nothing_else() {
        let role = vector("attest_role").parse().unwrap();
        let attestation = Attestation::new(NOW, role, vector("attest_row"));
        assert_eq!(attestation.add_to(vector("early_list")), vector("attested_list"));
        assert_eq!(attested(), Some(attestation));
        assert_eq!(attestation.add_to(vector("list")), vector("list"));
        let before = xa::with_early(&xa::with_key(&xa::with_tree(vector("list"), b"tree"), "key"));
        let read = |list: &str| {
            let (id, list) = (vector("transaction_id"), list.as_bytes());
            let parts = (xa::read_list(id, list), xa::read_tree(list), xa::read_key(list));
            (parts, xa::is_early(list))
        };
        assert_eq!(read(&attestation.add_to(&before)), read(&before));
        assert_eq!(Attestation::read(before.as_bytes()), None);
    }

    #[test]
    fn only_a_fresh_one_for_the_only_branch_of_the_root_counts() {
        let at = |now| judge().accept(attested(), &root(), STORED, now);
        assert_eq!([at(998), at(1_098)], [Ok(()); 2]);
        assert_eq!([at(997), at(1_099)], [Err(Doubt::Stale); 2]);
        let without_clock = Judge::new(100, 16_384, SERVER.into());
        assert_eq!(
            without_clock.accept(attested(), &root(), STORED, 1_000),
            Err(Doubt::Stale)
        );
        let ([own], called) = (root(), id().branch);
        for list in [&[own, called.clone()][..], &[called]] {
            assert_eq!(
                judge().accept(attested(), list, STORED, 1_000),
                Err(Doubt::Missing)
            );
        }
    }

    #[test]
    fn every_part_must_be_the_agents_own() {
        let (role, row) = (16_384, vector("attest_row"));
        let mut others = alloc::vec![Attestation::new(NOW, role + 1, row)];
        for part in row.split(' ') {
            others.push(Attestation::new(NOW, role, &row.replacen(part, "1", 1)));
        }
        for other in others {
            assert_eq!(
                judge().accept(Some(other), &root(), STORED, 1_000),
                Err(Doubt::Different)
            );
        }
    }

    #[test]
    fn a_slow_or_lost_commit_casts_doubt_until_it_has_ended() {
        let (lineage, incarnation) = (STORED.identity, STORED.incarnation);
        let xid = Xid {
            lineage,
            incarnation,
            seq: 1,
        };
        let (mut judge, doubt) = (judge(), Err(Doubt::Unconfirmed));
        let at = |judge: &Judge, now| judge.accept(attested(), &root(), STORED, now);
        judge.note_commit(xid, 800);
        judge.note_commit(xid, 1_000);
        assert_eq!([at(&judge, 1_049), at(&judge, 1_050)], [Ok(()), doubt]);
        judge.note_sent(&ToCoordinator::Ack(xid));
        assert_eq!(at(&judge, 1_050), Ok(()));
        judge.note_commit(xid, 1_050);
        judge.note_sent(&ToCoordinator::LostState(xid));
        assert_eq!(at(&judge, 1_050), doubt);
        judge.note_sent(&ToCoordinator::ForgetAck(xid));
        assert_eq!(at(&judge, 1_050), Ok(()));
    }
}
