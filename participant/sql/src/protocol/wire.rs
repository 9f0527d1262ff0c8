//! Writes and reads the context and the receipt of a call between services.

use std::time::SystemTime;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use covenant_agent::BranchId;
use covenant_agent::xa::{MAX_DURATION_MS, MAX_NUMBER};
use covenant_proto::v1::Receipt;
use covenant_rules::{Lineage, TransactionId};
use prost::Message;

use crate::Error;

/// The longest receipt, in characters. Common proxies allow 8 KiB of headers.
pub const MAX_RECEIPT_CHARS: usize = 6_000;

/// What all branches of one transaction have in common. The times are milliseconds on the coordinator's clock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Stamp {
    pub(crate) id: TransactionId,
    pub(crate) created: u64,
    pub(crate) deadline: u64,
    pub(crate) log: Lineage,
}

impl Stamp {
    /// The log of a branch that began without an answer of the coordinator. It is never prepared.
    pub(crate) const NO_LOG: Lineage = Lineage(0);

    pub(crate) fn branch(&self, number: u64) -> BranchId {
        BranchId {
            log: self.log,
            transaction_id: self.id.clone(),
            created: self.created,
            deadline: self.deadline,
            number: number & MAX_NUMBER,
        }
    }

    pub(crate) fn write_context(&self, child: &str) -> String {
        let (id, log) = (self.id.as_str(), self.log.0);
        format!("1 {id} {} {} {log:032x} {child}", self.created, self.deadline)
    }

    /// Reads a context, and returns the child's name too. The id goes into SQL, so only hex digits are accepted.
    pub(crate) fn read_context(text: &str) -> Result<(Self, String), Error> {
        let (stamp, child) = Self::parse(text).ok_or_else(|| {
            let start: String = text.chars().take(160).collect();
            Error::Misuse(format!(
                "the context {start:?} is malformed; pass on `1 ID CREATED DEADLINE LOG CHILD` as the caller's library wrote it"
            ))
        })?;
        let duration = i128::from(stamp.deadline) - i128::from(stamp.created);
        if !(0..=i128::from(MAX_DURATION_MS)).contains(&duration) {
            return Err(Error::Misuse(format!(
                "the context's transaction lasts {duration} ms; give it a timeout of at most {MAX_DURATION_MS} ms"
            )));
        }
        Ok((stamp, child.to_owned()))
    }

    fn parse(text: &str) -> Option<(Self, &str)> {
        let ["1", id, created, deadline, log, child] = Vec::from_iter(text.splitn(7, ' '))[..] else {
            return None;
        };
        let stamp = Self {
            id: TransactionId::new(hex(id, 32)?).ok()?,
            created: millis(created)?,
            deadline: millis(deadline)?,
            log: Lineage(u128::from_str_radix(hex(log, 32)?, 16).ok()?),
        };
        Some((stamp, hex(child, 16)?))
    }
}

fn hex(text: &str, digits: usize) -> Option<&str> {
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    (text.len() == digits && text.bytes().all(is_digit)).then_some(text)
}

/// Accepts only the spelling that XA ids have.
fn millis(text: &str) -> Option<u64> {
    let is_exact = text.len() <= 13 && text.starts_with(|first| matches!(first, '1'..='9'));
    text.parse().ok().filter(|_| is_exact)
}

pub(crate) fn write_receipt(receipt: &Receipt) -> Result<String, Error> {
    let text = URL_SAFE_NO_PAD.encode(receipt.encode_to_vec());
    if text.len() > MAX_RECEIPT_CHARS {
        return Err(Error::Misuse(format!(
            "the receipt has {} characters, and at most {MAX_RECEIPT_CHARS} fit into a header; emit fewer or smaller events and operations in a called service",
            text.len()
        )));
    }
    Ok(text)
}

/// `None` if the receipt is malformed, or belongs to another call.
pub(crate) fn read_receipt(text: &str, child: &str) -> Option<Receipt> {
    let text = Some(text).filter(|text| text.len() <= MAX_RECEIPT_CHARS)?;
    let receipt = Receipt::decode(&*URL_SAFE_NO_PAD.decode(text).ok()?).ok()?;
    (receipt.child == child).then_some(receipt)
}

/// The application's wall clock, in milliseconds. It only tells the age of a deadlock's transactions.
pub(crate) fn wall_clock() -> u64 {
    crate::protocol::directory::millis(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
}

/// A new id, which ends in the time of the transaction's first run.
pub(crate) fn new_id(first_run: u64) -> TransactionId {
    let (random, time) = (u128::from_ne_bytes(random()) >> 48, first_run & MAX_NUMBER);
    TransactionId::new(&format!("{random:020x}{time:012x}")).expect("hex digits are a valid id")
}

/// Random bits from the operating system. Replicas share no state, so only these keep their ids apart.
pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the operating system has random numbers");
    bytes
}

#[cfg(test)]
pub(crate) mod tests {
    use covenant_agent::xa::{Tag, XaId};

    use super::*;

    pub(crate) fn vector(name: &str) -> &'static str {
        let value = |line: &'static str| line.strip_prefix(name)?.strip_prefix(" = ");
        let vectors = include_str!("../../../../proto/agent/vectors.txt");
        vectors.lines().find_map(value).unwrap()
    }

    pub(crate) fn stamp() -> Stamp {
        Stamp::read_context(vector("context")).unwrap().0
    }

    #[test]
    fn a_context_gives_the_ids_of_the_vectors_and_is_written_back() {
        let (stamp, child) = Stamp::read_context(vector("context")).unwrap();
        assert_eq!(child, vector("child"));
        assert_eq!(stamp.write_context(&child), vector("context"));
        let id = XaId {
            branch: stamp.branch(0xffff_0000_0000_002a),
            tag: Tag::of(vector("database")),
        };
        assert_eq!(id.to_string(), vector("xa_id"));
        assert_eq!(id.for_postgres(), vector("postgres"));
        assert_eq!(id.for_mysql(), vector("mysql"));
        assert_eq!(id.label(), vector("label"));
    }

    #[test]
    fn the_ids_of_two_runs_differ_and_tell_the_time_of_the_first() {
        let ids = [new_id(1_798_279_200_000), new_id(1_798_279_200_000)];
        assert_ne!(ids[0], ids[1]);
        for id in ids {
            assert_eq!(
                covenant_agent::xa::first_run(id.as_str()),
                Some(1_798_279_200_000)
            );
        }
    }

    #[test]
    fn a_context_in_any_other_spelling_or_with_a_long_deadline_is_refused() {
        for (from, to, expected) in [
            ("1 ", "2 ", "malformed"),
            ("a", "'", "malformed"),
            ("a", "A", "malformed"),
            (" 17", " +17", "malformed"),
            (" 17", "  17", "malformed"),
            ("6677", "6677 8", "malformed"),
            ("6677", "667", "malformed"),
            ("9230000", "9260001", "lasts 60001 ms"),
            ("9230000", "9199999", "lasts -1 ms"),
        ] {
            let error = Stamp::read_context(&vector("context").replacen(from, to, 1)).unwrap_err();
            assert!(error.to_string().contains(expected), "{to}: {error}");
        }
    }

    #[test]
    fn a_receipt_is_read_only_for_its_own_call_and_within_its_bound() {
        let mut receipt = read_receipt(vector("receipt"), vector("child")).unwrap();
        assert_eq!(receipt.branches[0].operation, vector("list"));
        assert_eq!(write_receipt(&receipt).unwrap(), vector("receipt"));
        assert_eq!(read_receipt(vector("receipt"), "0011223344556678"), None);
        assert_eq!(read_receipt(&vector("receipt")[..60], vector("child")), None);
        receipt.events[0].data = vec![0; MAX_RECEIPT_CHARS].into();
        assert!(matches!(write_receipt(&receipt), Err(Error::Misuse(_))));
    }
}
