//! Makes and reads the transaction ids of corrections.
//!
//! An id is derived from the difference, so running a correction twice has one effect. If a correction aborts, its id is
//! used up and the next one is proposed.

use covenant_client::MAX_ID_BYTES;
use covenant_rules::{Fingerprint, Name};

/// The prefix of every correction's id.
const CORRECTION: &str = "correction:";

/// Replaces the ledger's name in the id of a correction that belongs to no single ledger.
pub(crate) const ALL_LEDGERS: &str = "all";

/// The id of try `number` of a transaction's correction at a ledger. It is hashed if the readable form is too long.
pub(crate) fn correction(transaction_id: &str, participant: &str, number: u32) -> String {
    let again = if number == 1 {
        String::new()
    } else {
        format!(":{number}")
    };
    let readable = format!("{CORRECTION}{participant}:{transaction_id}{again}");
    if readable.len() <= MAX_ID_BYTES {
        return readable;
    }
    let name = Name::new(participant).ok();
    let hash = covenant_codec::fingerprint(name.iter().map(|name| (name, transaction_id.as_bytes())));
    let hash: String = hash.0.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{CORRECTION}{hash}{again}")
}

/// Unwraps nested correction ids to the original one. They nest when a restored ledger lacks a correction.
pub(crate) fn innermost(id: &str) -> &str {
    match id.strip_prefix(CORRECTION).and_then(|rest| rest.split_once(':')) {
        Some((_, inner)) if is_correction(inner) => innermost(inner),
        _ => id,
    }
}

/// The transaction that a correction stands for; any other id is its own original.
pub(crate) fn original(id: &str) -> &str {
    let inner = innermost(id)
        .strip_prefix(CORRECTION)
        .and_then(|rest| rest.split_once(':'));
    let Some((_, mut rest)) = inner else {
        return id;
    };
    while let Some((before, _)) = rest
        .rsplit_once(':')
        .filter(|(_, last)| last.parse::<u32>().is_ok())
    {
        rest = before;
    }
    rest
}

/// The ids that a correction may stand for, from the outermost to the original. A number at the end may count the tries at
/// any level, so each id is listed with and without it.
pub(crate) fn corrected(id: &str) -> Vec<&str> {
    let (mut rest, mut ids) = (id, Vec::new());
    while let Some((_, inner)) = rest
        .strip_prefix(CORRECTION)
        .and_then(|rest| rest.split_once(':'))
    {
        let is_try = |(_, last): &(&str, &str)| last.parse::<u32>().is_ok();
        ids.extend(std::iter::successors(Some(inner), |id| {
            id.rsplit_once(':').filter(is_try).map(|(id, _)| id)
        }));
        rest = inner;
    }
    ids.retain(|id| !id.is_empty());
    ids
}

/// The innermost correction's id without its tries, if that is a hash and so does not say what it corrects.
pub(crate) fn hashed(id: &str) -> Option<&str> {
    let id = innermost(id);
    let hash = id.strip_prefix(CORRECTION)?.split(':').next()?;
    let is_hash =
        hash.len() == 2 * size_of::<Fingerprint>() && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hash.then(|| &id[..CORRECTION.len() + hash.len()])
}

/// Whether reconcile could propose this id for a correction at this ledger.
#[must_use]
pub fn is_correction_at(id: &str, ledger: &str) -> bool {
    let rest = id.strip_prefix(CORRECTION).unwrap_or_default();
    let names = |name: &str| {
        rest.strip_prefix(name)
            .is_some_and(|id| id.len() > 1 && id.starts_with(':'))
    };
    names(ledger) || names(ALL_LEDGERS) || hashed(id).is_some_and(|hash| id.starts_with(hash))
}

/// Whether a transaction was made to settle a difference.
#[must_use]
pub(crate) fn is_correction(transaction_id: &str) -> bool {
    transaction_id.starts_with(CORRECTION)
}
