//! Writes and reads the list of branches that is an agent's operation, and the words that follow it.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use covenant_rules::{BRANCH_LIST_PREFIX, Lineage, RESOURCE_LIST_PREFIX};

use super::{MAX_KEY_BYTES, hex, millis, transaction_id};
use crate::branch::BranchId;

/// The most branches of one transaction in one database. Their list then fits into a COMMIT record.
pub const MAX_LISTED_BRANCHES: usize = 32;

/// The most bytes that the lists of one transaction have together.
pub const MAX_LISTS_BYTES: usize = 4 << 10;

/// The most databases in which one transaction can prepare, because the shortest list has 88 bytes.
pub const MAX_WRITTEN_DATABASES: usize = MAX_LISTS_BYTES / 88;

/// The most bytes of an encoded *tree*, which tells operators about a transaction's nested parts and calls.
pub const MAX_TREE_BYTES: usize = 1 << 10;

/// Separates a list from its tree.
const TREE_WORD: &str = " tree:";

/// Separates a list and its tree from the transaction's key. It comes only after [`TREE_WORD`], behind which released
/// agents read nothing.
const KEY_WORD: &str = " key:";

/// The last word of a list whose caller may be answered before the proofs are read. It too comes only after
/// [`TREE_WORD`].
pub(crate) const EARLY_WORD: &str = " early";

/// Writes the operation for an agent. `None` if there is no branch, there are more than [`MAX_LISTED_BRANCHES`], or they
/// are not of one transaction.
#[must_use]
pub fn write_list(branches: &[BranchId]) -> Option<String> {
    let first = branches
        .first()
        .filter(|_| branches.len() <= MAX_LISTED_BRANCHES)?;
    let (log, created, deadline) = (first.log, first.created, first.deadline);
    let mut text = format!("{BRANCH_LIST_PREFIX}1 {:032x} {created} {deadline}", log.0);
    for branch in branches {
        let number = branch.number;
        let expected = BranchId {
            number,
            ..first.clone()
        };
        write!(text, " {number:012x}")
            .ok()
            .filter(|()| *branch == expected)?;
    }
    Some(text)
}

/// As [`write_list`], for an XA resource.
#[must_use]
pub fn write_resource_list(branches: &[BranchId]) -> Option<String> {
    Some(write_list(branches)?.replacen(BRANCH_LIST_PREFIX, RESOURCE_LIST_PREFIX, 1))
}

/// Reads the operation for an agent or an XA resource in the transaction `id`. The list is never empty.
#[must_use]
pub fn read_list(id: &str, operation: &[u8]) -> Option<Vec<BranchId>> {
    let text = str::from_utf8(operation).ok()?;
    let text = (text.strip_prefix(BRANCH_LIST_PREFIX)).or_else(|| text.strip_prefix(RESOURCE_LIST_PREFIX))?;
    let text = text.split_once(TREE_WORD).map_or(text, |(list, _)| list);
    let mut words = text.strip_prefix("1 ")?.split(' ');
    let (transaction_id, log) = (transaction_id(id)?, Lineage(hex(words.next()?, 32)?));
    let (created, deadline) = (millis(words.next()?)?, millis(words.next()?)?);
    let branch = |number| {
        Some(BranchId {
            log,
            transaction_id: transaction_id.clone(),
            created,
            deadline,
            number: hex(number, 12)?.try_into().ok()?,
        })
    };
    let branches: Vec<_> = words.map(branch).collect::<Option<_>>()?;
    (1..=MAX_LISTED_BRANCHES)
        .contains(&branches.len())
        .then_some(branches)
}

/// Appends an encoded `Tree` message to a list.
#[must_use]
pub fn with_tree(list: &str, tree: &[u8]) -> String {
    format!("{list}{TREE_WORD}{}", URL_SAFE_NO_PAD.encode(tree))
}

/// The encoded `Tree` message at the end of a list, if it has one.
#[must_use]
pub fn read_tree(operation: &[u8]) -> Option<Vec<u8>> {
    let text = str::from_utf8(operation).ok()?.strip_prefix(BRANCH_LIST_PREFIX)?;
    let tree = text.split_once(TREE_WORD)?.1.split(' ').next();
    URL_SAFE_NO_PAD.decode(tree.filter(|tree| !tree.is_empty())?).ok()
}

/// Appends the business key to the list of the database in which it was claimed. The list may have a tree.
#[must_use]
pub fn with_key(list: &str, key: &str) -> String {
    let tree = if list.contains(TREE_WORD) { "" } else { TREE_WORD };
    format!("{list}{tree}{KEY_WORD}{}", URL_SAFE_NO_PAD.encode(key))
}

/// The business key at the end of a list, if it has a valid one.
#[must_use]
pub fn read_key(operation: &[u8]) -> Option<String> {
    let text = str::from_utf8(operation).ok()?.strip_prefix(BRANCH_LIST_PREFIX)?;
    let encoded = text.split_once(KEY_WORD)?.1.split(' ').next()?;
    let key = String::from_utf8(URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()?;
    ((1..=MAX_KEY_BYTES).contains(&key.len()) && !key.contains('\0')).then_some(key)
}

/// Appends the wish for an early answer (A24) to a list, which may have a tree and a key.
#[must_use]
pub fn with_early(list: &str) -> String {
    let tree = if list.contains(TREE_WORD) { "" } else { TREE_WORD };
    format!("{list}{tree}{EARLY_WORD}")
}

/// Whether the caller may be answered once this list's branches are visible, before their proofs are read.
#[must_use]
pub fn is_early(operation: &[u8]) -> bool {
    operation.starts_with(BRANCH_LIST_PREFIX.as_bytes()) && operation.ends_with(EARLY_WORD.as_bytes())
}
