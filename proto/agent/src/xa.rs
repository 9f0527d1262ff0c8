//! Writes and reads a branch's XA id, and the list of branches that is an agent's operation.
//!
//! Libraries in every language write the same text; `docs/reference/sql-branches.md` specifies it.

mod list;

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
pub use covenant_rules::is_resource_list;
use covenant_rules::{Lineage, TransactionId};
use sha2::{Digest, Sha256};

use crate::branch::BranchId;
pub(crate) use list::EARLY_WORD;
pub use list::{
    MAX_LISTED_BRANCHES, MAX_LISTS_BYTES, MAX_TREE_BYTES, MAX_WRITTEN_DATABASES, is_early, read_key,
    read_list, read_tree, with_early, with_key, with_tree, write_list, write_resource_list,
};

/// The format id of every XA id of Covenant: "Cove" in ASCII.
pub(crate) const FORMAT_ID: i32 = 0x436f_7665;

/// The header with which a coordinator tells a joining agent that it gives early answers.
pub const EARLY_HEADER: &str = "covenant-early-answers";

/// The header of GetLog's response with the milliseconds of silence after which an agent may be replaced (A25).
pub const LEASE_HEADER: &str = "covenant-lease-ms";

/// The header of GetLog's response with the tags of absent agents that a transaction waits for, with spaces between them.
pub const AWAITED_HEADER: &str = "covenant-awaited";

/// The header of TakeLookup with the milliseconds for which it may wait for a lookup.
pub const WAIT_HEADER: &str = "covenant-wait";

/// The longest such wait.
pub const MAX_WAIT_MS: u64 = 600_000;

/// What lists of databases show as the server of an XA resource. Released tools compare it, so it must not be reworded.
pub const RESOURCE_SERVER: &str = "XA resource, not proven";

/// Begins an entry of a lookup that asks for a key's row. It is no XA id.
pub const KEY_QUESTION: &str = "key:";

/// The most bytes of a business key.
pub const MAX_KEY_BYTES: usize = 255;

/// The bits that are set in the number of a branch that the *root*, the application that began the transaction, has
/// prepared.
pub const ROOT_BITS: u64 = 0xffff_ff00_0000;

/// The longest time from a transaction's begin to its deadline, in milliseconds. It is below the shortest retention.
pub const MAX_DURATION_MS: u64 = 60_000;

/// Branch numbers have 48 bits.
pub const MAX_NUMBER: u64 = (1 << 48) - 1;

/// The first 48 bits of the SHA-256 of an agent's name. It keeps agents that share a server apart.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Tag(u64);

impl Tag {
    /// The tag of the agent with this name.
    #[must_use]
    pub fn of(name: &str) -> Self {
        let hash = Sha256::digest(name);
        Self(hash[..6].iter().fold(0, |tag, byte| tag << 8 | u64::from(*byte)))
    }

    /// Reads what `Display` gives.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        hex(text, 12)?.try_into().ok().map(Self)
    }

    /// The key under which the database `own` sums up its commits with `partner`. Its 44 bits are a stored format.
    #[must_use]
    pub fn of_pair(own: &str, partner: &str) -> u64 {
        Self::of(&format!("{own} {partner}")).0 >> 4
    }
}

impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:012x}", self.0)
    }
}

/// A branch, and the agent that it belongs to. `Display` gives `GTRID.BQUAL`, which is also the key of its proof.
///
/// The text has only hex digits and dots, provided that the transaction's id is 32 hex digits. Every parser here checks
/// that, so the text of a parsed id is safe in SQL.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct XaId {
    /// The branch.
    pub branch: BranchId,
    /// Its agent.
    pub tag: Tag,
}

impl XaId {
    /// The global part: the transaction's id, `created` and the deadline.
    #[must_use]
    pub fn gtrid(&self) -> String {
        let branch = &self.branch;
        let id = branch.transaction_id.as_str();
        format!("{id}.{}.{}", branch.created, branch.deadline)
    }

    /// The branch qualifier: the coordinator's log, the agent's tag and the branch's number.
    #[must_use]
    pub fn bqual(&self) -> String {
        format!(
            "{:032x}.{}.{:012x}",
            self.branch.log.0, self.tag, self.branch.number
        )
    }

    /// The id in `PREPARE TRANSACTION`, as pgjdbc and psycopg spell an XA id.
    #[must_use]
    pub fn for_postgres(&self) -> String {
        let [gtrid, bqual] = [self.gtrid(), self.bqual()].map(|part| STANDARD.encode(part));
        format!("{FORMAT_ID}_{gtrid}_{bqual}")
    }

    /// The id in `XA START` and the other XA statements, with its quotes.
    #[must_use]
    pub fn for_mysql(&self) -> String {
        format!("'{}','{}',{FORMAT_ID}", self.gtrid(), self.bqual())
    }

    /// The `application_name` by which an agent recognises an open branch in PostgreSQL.
    #[must_use]
    pub fn label(&self) -> String {
        let (id, log) = (self.branch.transaction_id.as_str(), self.branch.log.0 >> 64);
        format!("covenant {id} {log:016x}")
    }

    /// Reads `GTRID.BQUAL`. Only the exact text that `Display` gives is accepted.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let [id, created, deadline, log, tag, number] = fields(text, '.')?;
        let branch = BranchId {
            log: Lineage(hex(log, 32)?),
            transaction_id: transaction_id(id)?,
            created: millis(created)?,
            deadline: millis(deadline)?,
            number: hex(number, 12)?.try_into().ok()?,
        };
        let tag = Tag::parse(tag)?;
        Some(Self { branch, tag })
    }

    /// Reads the three parts of an XA id, as `XA RECOVER` lists them.
    #[must_use]
    pub fn from_parts(format_id: i64, gtrid: &[u8], bqual: &[u8]) -> Option<Self> {
        let (gtrid, bqual) = (str::from_utf8(gtrid).ok()?, str::from_utf8(bqual).ok()?);
        fields::<3>(gtrid, '.').filter(|_| format_id == i64::from(FORMAT_ID))?;
        Self::parse(&format!("{gtrid}.{bqual}"))
    }

    /// Reads a `gid` of `pg_prepared_xacts`.
    #[must_use]
    pub fn from_postgres(gid: &str) -> Option<Self> {
        let [format_id, gtrid, bqual] = fields(gid, '_')?;
        let (gtrid, bqual) = (STANDARD.decode(gtrid).ok()?, STANDARD.decode(bqual).ok()?);
        Self::from_parts(millis(format_id)?.try_into().ok()?, &gtrid, &bqual)
    }
}

impl fmt::Display for XaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.gtrid(), self.bqual())
    }
}

/// Whether the root of the transaction prepared this branch, so that every commit lists it. Any other branch may be
/// left from a call that the transaction dropped.
#[must_use]
pub fn is_of_root(branch: &BranchId) -> bool {
    branch.number & ROOT_BITS == ROOT_BITS
}

/// When the first run of a library's transaction began, by the application's clock, from the end of its id.
#[must_use]
pub fn first_run(id: &str) -> Option<u64> {
    hex(id, 32).map(|id| id as u64 & MAX_NUMBER)
}

/// Why an id without a record is unknown, if it [may be a library's](may_be_of_library). Released tools compare it too.
pub const MAY_HAVE_COMMITTED_ALONE: &str = "there is no record of this id, but a transaction that writes to only one database commits without the coordinator";

/// Whether a library may have made this id, so that its transaction may have committed without the coordinator.
///
/// The end of such an id is a time, which is near `created` if the caller knows that. A random id ends in such a time
/// about once in a million with `created`, and otherwise once in 9,000 for each year since the first library.
#[must_use]
pub fn may_be_of_library(id: &str, created: Option<u64>, now: u64) -> bool {
    /// 2026-12-01, before the first release with these libraries.
    const FIRST_LIBRARY: u64 = 1_796_083_200_000;
    const CLOCK_SKEW: u64 = 24 * 3_600_000;
    let (from, until) = created.map_or((FIRST_LIBRARY.min(now), now), |created| (created, created));
    first_run(id).is_some_and(|at| at + CLOCK_SKEW >= from && at.saturating_sub(CLOCK_SKEW) <= until)
}

/// Reads a label: the transaction's id, and the high half of its log.
#[must_use]
pub fn read_label(label: &str) -> Option<(TransactionId, u64)> {
    let ["covenant", id, log] = fields(label, ' ')? else {
        return None;
    };
    Some((transaction_id(id)?, hex(log, 16)?.try_into().ok()?))
}

fn fields<const N: usize>(text: &str, separator: char) -> Option<[&str; N]> {
    Vec::from_iter(text.splitn(N + 1, separator)).try_into().ok()
}

fn transaction_id(text: &str) -> Option<TransactionId> {
    hex(text, 32).and_then(|_| TransactionId::new(text).ok())
}

fn hex(text: &str, digits: usize) -> Option<u128> {
    let is_exact = text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    u128::from_str_radix(text, 16).ok().filter(|_| is_exact)
}

/// At most 13 digits, without a sign or a leading zero, so that each number has one spelling.
pub(crate) fn millis(text: &str) -> Option<u64> {
    let is_exact = text.len() <= 13 && text.starts_with(|first| matches!(first, '1'..='9'));
    text.parse().ok().filter(|_| is_exact)
}

#[cfg(test)]
pub(crate) mod tests {
    use alloc::string::ToString;

    use super::*;

    /// The libraries in other languages test the same lines.
    const VECTORS: &str = include_str!("../vectors.txt");

    pub(crate) fn vector(name: &str) -> &'static str {
        let value = |line: &'static str| line.strip_prefix(name)?.strip_prefix(" = ");
        VECTORS.lines().find_map(value).unwrap()
    }

    pub(crate) fn id() -> XaId {
        let branch = BranchId {
            log: Lineage(hex(vector("log"), 32).unwrap()),
            transaction_id: TransactionId::new(vector("transaction_id")).unwrap(),
            created: vector("created").parse().unwrap(),
            deadline: vector("deadline").parse().unwrap(),
            number: u64::from_str_radix(vector("number"), 16).unwrap(),
        };
        let tag = Tag::of(vector("database"));
        XaId { branch, tag }
    }

    #[test]
    fn every_spelling_is_the_shared_vector_and_reads_back() {
        let id = id();
        assert_eq!(id.to_string(), vector("xa_id"));
        assert_eq!(id.for_postgres(), vector("postgres"));
        assert_eq!(id.for_mysql(), vector("mysql"));
        assert_eq!(XaId::parse(vector("xa_id")).as_ref(), Some(&id));
        assert_eq!(XaId::from_postgres(vector("postgres")).as_ref(), Some(&id));
        let list = [
            id.branch.clone(),
            BranchId {
                number: MAX_NUMBER,
                ..id.branch
            },
        ];
        assert_eq!(write_list(&list).unwrap(), vector("list"));
        let read = read_list(vector("transaction_id"), vector("list").as_bytes());
        assert_eq!(read.unwrap(), list);
    }

    #[test]
    fn a_key_follows_the_tree_and_changes_neither_the_list_nor_the_tree() {
        let (list, id) = (vector("list"), vector("transaction_id"));
        assert_eq!(with_key(list, vector("key")), vector("list_with_key"));
        for (before, tree) in [
            (list.into(), None),
            (with_tree(list, b"tree"), Some(b"tree".to_vec())),
        ] {
            assert_eq!(read_key(before.as_bytes()), None);
            let keyed = with_key(&before, vector("key")).into_bytes();
            assert_eq!(read_key(&keyed).as_deref(), Some(vector("key")));
            assert_eq!(read_tree(&keyed), tree);
            assert_eq!(read_list(id, &keyed), read_list(id, list.as_bytes()));
        }
        for wrong in ["", "a\0", &"k".repeat(MAX_KEY_BYTES + 1)] {
            assert_eq!(read_key(with_key(list, wrong).as_bytes()), None);
        }
    }

    #[test]
    fn the_wish_for_an_early_answer_comes_last_and_changes_nothing_else() {
        let (list, id) = (vector("list"), vector("transaction_id"));
        assert_eq!(with_early(list), vector("early_list"));
        for before in [list.into(), with_tree(list, b"tree"), with_key(list, " early")] {
            let (before, after) = (before.as_bytes(), with_early(&before).into_bytes());
            assert!(is_early(&after) && !is_early(before));
            let read = |operation| {
                (
                    read_list(id, operation),
                    read_tree(operation),
                    read_key(operation),
                )
            };
            assert_eq!(read(&after), read(before));
        }
        assert!(!is_early(b"pay early"));
    }

    #[test]
    fn the_longest_id_and_list_fit_their_limits() {
        let mut id = id();
        (id.branch.created, id.branch.deadline) = (9_999_999_999_999, 9_999_999_999_999);
        assert!(id.gtrid().len() <= 64 && id.bqual().len() <= 64 && id.for_postgres().len() < 200);
        let mut list = alloc::vec![id.branch; MAX_LISTED_BRANCHES];
        assert!(write_list(&list).unwrap().len() <= 512);
        list.push(list[0].clone());
        assert_eq!(write_list(&list), None);
    }

    #[test]
    fn no_other_spelling_is_read() {
        let (text, list) = (vector("xa_id"), vector("list"));
        for (from, to) in [
            ("a", "A"),
            ("0", "'"),
            (".1", ".01"),
            (".1", ".+1"),
            (".", ".."),
            (".", ""),
        ] {
            assert_eq!(XaId::parse(&text.replacen(from, to, 1)), None, "{to}");
        }
        let (gtrid, bqual) = (id().gtrid(), id().bqual());
        assert_eq!(XaId::from_parts(1, gtrid.as_bytes(), bqual.as_bytes()), None);
        let (gtrid, bqual) = text.split_once('.').unwrap();
        assert_eq!(
            XaId::from_parts(FORMAT_ID.into(), gtrid.as_bytes(), bqual.as_bytes()),
            None
        );
        assert_eq!(read_list("x'; DROP TABLE t; --", list.as_bytes()), None);
        for wrong in [
            &list[..list.len() - 26],
            &list[..list.len() - 1],
            &list.replace("/1", "/2"),
        ] {
            assert_eq!(
                read_list(vector("transaction_id"), wrong.as_bytes()),
                None,
                "{wrong}"
            );
        }
    }

    #[test]
    fn only_an_id_that_ends_in_a_likely_time_may_be_a_librarys() {
        const DAY: u64 = 86_400_000;
        let now = 1_800_000_000_000;
        let id = |at: u64| format!("{:020x}{at:012x}", 7);
        for (at, created, expected) in [
            (now, None, true),
            (now - 30 * DAY, None, true),
            (now + DAY, None, true),
            (now + DAY + 1, None, false),
            (now - 100 * DAY, None, false),
            (now - DAY, Some(now), true),
            (now - DAY - 1, Some(now), false),
        ] {
            assert_eq!(
                may_be_of_library(&id(at), created, now),
                expected,
                "{at} {created:?}"
            );
        }
        assert!(!may_be_of_library("order-17", None, now));
    }
}
