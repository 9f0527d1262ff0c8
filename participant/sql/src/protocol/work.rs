//! Collects what a commit or a receipt names: prepared branches, operations and events.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use covenant_agent::BranchId;
use covenant_agent::attestation::Attestation;
use covenant_agent::xa::{
    MAX_LISTED_BRANCHES, MAX_LISTS_BYTES, read_list, with_early, with_key, with_tree, write_list,
};
use covenant_client::{MAX_BRANCHES, MAX_OPERATION_BYTES};
use covenant_proto::v1::{Branch, Event, Receipt, Tree};
use covenant_rules::is_branch_list;
use prost::Message;

use crate::Error;
use crate::protocol::wire::Stamp;

/// The work of a transaction, or of a called service. All branches have the same stamp.
#[derive(Clone, Default, Debug)]
pub(crate) struct Work {
    /// The prepared branches in each database.
    lists: BTreeMap<String, Vec<BranchId>>,
    /// The operation for each participant that is no database.
    operations: BTreeMap<String, Bytes>,
    pub(crate) events: Vec<Event>,
}

impl Work {
    pub(crate) fn has_participants(&self) -> bool {
        self.has_branches() || !self.operations.is_empty()
    }

    pub(crate) fn has_branches(&self) -> bool {
        !self.lists.is_empty()
    }

    pub(crate) fn add_branch(&mut self, database: &str, branch: BranchId) {
        let list = self.lists.entry(database.to_owned()).or_default();
        if !list.contains(&branch) {
            list.push(branch);
        }
    }

    pub(crate) fn add_operation(&mut self, participant: &str, operation: Bytes) -> Result<(), Error> {
        if operation.len() > MAX_OPERATION_BYTES {
            let length = operation.len();
            let message = format!(
                "the operation for {participant} has {length} bytes; give at most {MAX_OPERATION_BYTES}"
            );
            return Err(Error::misuse("BAD_ARGUMENT", message));
        }
        let earlier = self.operations.insert(participant.to_owned(), operation);
        if earlier.is_some() {
            return Err(Error::Misuse(format!(
                "the transaction has a second operation for {participant}; combine them into one"
            )));
        }
        self.check_count()
    }

    pub(crate) fn add_events(&mut self, events: impl IntoIterator<Item = Event>) -> Result<(), Error> {
        self.events.extend(events);
        covenant_proto::events::check(&self.events).map_err(|why| Error::misuse("BAD_ARGUMENT", why))
    }

    /// Adds the work of a child. Its branches are added even if that fails, so that a rollback releases them.
    pub(crate) fn absorb(&mut self, child: Self) -> Result<(), Error> {
        self.add_branches_of(&child);
        for (participant, operation) in child.operations {
            self.add_operation(&participant, operation)?;
        }
        self.add_events(child.events)
    }

    fn add_branches_of(&mut self, other: &Self) {
        for (database, list) in &other.lists {
            for branch in list {
                self.add_branch(database, branch.clone());
            }
        }
    }

    /// Adds a receipt. Its valid lists are added even if it fails, so that a rollback releases them.
    pub(crate) fn add_receipt(&mut self, stamp: &Stamp, receipt: Receipt) -> Result<(), Error> {
        let mut result = Ok(());
        for part in receipt.branches {
            result = result.and(if is_branch_list(&part.operation) {
                self.add_list(stamp, &part)
            } else {
                self.add_operation(&part.participant, part.operation)
            });
        }
        result?;
        self.add_events(receipt.events)?;
        self.participants().map(drop)
    }

    fn add_list(&mut self, stamp: &Stamp, part: &Branch) -> Result<(), Error> {
        let list = read_list(stamp.id.as_str(), &part.operation);
        let Some(list) = list.filter(|list| list[0] == stamp.branch(list[0].number)) else {
            let message = format!(
                "a receipt's list for {} is malformed or belongs to another transaction; check the called service's library",
                part.participant
            );
            return Err(Error::aborted("RECEIPT_INVALID", message));
        };
        for branch in list {
            self.add_branch(&part.participant, branch);
        }
        Ok(())
    }

    /// The lists and the operations, as Execute and a receipt name them.
    pub(crate) fn participants(&self) -> Result<Vec<Branch>, Error> {
        self.check_count()?;
        let mut parts = Vec::with_capacity(self.lists.len() + self.operations.len());
        for (database, list) in &self.lists {
            if self.operations.contains_key(database) {
                return Err(operation_for_database(database));
            }
            let text = write_list(list).ok_or_else(|| {
                Error::Misuse(format!(
                    "the transaction has {} branches in {database}, and may have {MAX_LISTED_BRANCHES}; make fewer calls to other services",
                    list.len()
                ))
            })?;
            parts.push(part(database, text.into()));
        }
        let bytes: usize = parts.iter().map(|part| part.operation.len()).sum();
        if bytes > MAX_LISTS_BYTES {
            return Err(Error::Misuse(format!(
                "the transaction's lists of branches have {bytes} bytes, and may have {MAX_LISTS_BYTES}; use fewer databases and calls"
            )));
        }
        let operations = self.operations.iter();
        parts.extend(operations.map(|(name, operation)| part(name, operation.clone())));
        Ok(parts)
    }

    /// All branches, in lists that each fit their bound, for ReleaseBranches.
    pub(crate) fn lists(&self) -> Vec<Branch> {
        let chunks = self.lists.iter().flat_map(|(database, list)| {
            let texts = list.chunks(MAX_LISTED_BRANCHES).filter_map(write_list);
            texts.map(|text| part(database, text.into()))
        });
        chunks.take(MAX_BRANCHES).collect()
    }

    /// As [`Work::lists`], for the work of several children.
    pub(crate) fn lists_of<'a>(all: impl IntoIterator<Item = &'a Self>) -> Vec<Branch> {
        let mut sum = Self::default();
        all.into_iter().for_each(|work| sum.add_branches_of(work));
        sum.lists()
    }

    /// Forgets a branch that needs no release.
    pub(crate) fn remove_branch(&mut self, database: &str, branch: &BranchId) {
        if let Some(list) = self.lists.get_mut(database) {
            list.retain(|other| other != branch);
        }
    }

    fn check_count(&self) -> Result<(), Error> {
        let count = self.lists.len() + self.operations.len();
        if count > MAX_BRANCHES {
            return Err(Error::Misuse(format!(
                "the transaction has {count} participants; give it at most {MAX_BRANCHES}"
            )));
        }
        Ok(())
    }
}

/// Appends a tree to the first list among the result of [`Work::participants`], if there is one and the lists have room.
pub(crate) fn attach_tree(parts: &mut [Branch], tree: &Tree) {
    let lists = parts.iter().filter(|part| is_branch_list(&part.operation));
    let bytes: usize = lists.map(|part| part.operation.len()).sum();
    let suffix = with_tree("", &tree.encode_to_vec());
    if bytes > 0 && bytes + suffix.len() <= MAX_LISTS_BYTES {
        parts[0].operation = [&parts[0].operation, suffix.as_bytes()].concat().into();
    }
}

/// Appends the key to its database's list. A tree gives way if the lists have no room for both.
pub(crate) fn attach_key(parts: &mut [Branch], database: &str, key: &str, tree: Option<&Tree>) {
    let lists = parts.iter().filter(|part| is_branch_list(&part.operation));
    let bytes = lists.map(|part| part.operation.len()).sum::<usize>() + with_key("", key).len();
    if let Some(tree) =
        tree.filter(|tree| bytes + with_tree("", &tree.encode_to_vec()).len() <= MAX_LISTS_BYTES)
    {
        attach_tree(parts, tree);
    }
    if let Some(part) = parts.iter_mut().find(|part| part.participant == database) {
        part.operation = with_key(&String::from_utf8_lossy(&part.operation), key).into();
    }
}

/// Asks for the answer as soon as the branches are visible, unless the lists have no room for that.
pub(crate) fn attach_early(parts: &mut [Branch]) {
    change_lists(parts, |_, list| with_early(list));
}

/// Adds each database's attestation to its list, unless the lists have no room for them all.
pub(crate) fn attach_attestations(parts: &mut [Branch], attestations: &[(Arc<str>, Attestation)]) {
    if !attestations.is_empty() {
        change_lists(parts, |database, list| {
            let own = attestations.iter().find(|(name, _)| **name == *database);
            own.map_or_else(|| list.to_owned(), |(_, attestation)| attestation.add_to(list))
        });
    }
}

/// Changes all lists if they then still fit, and otherwise none.
fn change_lists(parts: &mut [Branch], change: impl Fn(&str, &str) -> String) {
    let lists = Vec::from_iter(parts.iter_mut().filter(|part| is_branch_list(&part.operation)));
    let change = |part: &&mut Branch| change(&part.participant, &String::from_utf8_lossy(&part.operation));
    let changed = Vec::from_iter(lists.iter().map(change));
    if changed.iter().map(String::len).sum::<usize>() <= MAX_LISTS_BYTES {
        for (part, list) in lists.into_iter().zip(changed) {
            part.operation = list.into();
        }
    }
}

pub(crate) fn operation_for_database(database: &str) -> Error {
    Error::Misuse(format!(
        "{database} is a database and takes no operation; run SQL in it with `Transaction::postgres` or `Transaction::mysql`"
    ))
}

fn part(participant: &str, operation: Bytes) -> Branch {
    Branch {
        participant: participant.to_owned(),
        operation,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::wire::tests::{stamp, vector};
    use crate::protocol::wire::{read_receipt, write_receipt};

    fn receipt() -> Receipt {
        read_receipt(vector("receipt"), vector("child")).unwrap()
    }

    #[test]
    fn branches_and_an_event_give_the_receipt_of_the_vectors() {
        let mut work = Work::default();
        work.add_branch("orders", stamp().branch(0x2a));
        work.add_branch("orders", stamp().branch(u64::MAX));
        let event = Event {
            r#type: "OrderPlaced".into(),
            subject: "order-17".into(),
            data: r#"{"id":"??>"}"#.into(),
            ..Event::default()
        };
        work.add_events([event]).unwrap();
        let receipt = Receipt {
            child: vector("child").into(),
            branches: work.participants().unwrap(),
            events: work.events,
            tree: None,
        };
        assert_eq!(write_receipt(&receipt).unwrap(), vector("receipt"));
    }

    #[test]
    fn a_receipt_joins_the_list_of_its_database_unless_it_is_another_transactions() {
        let mut work = Work::default();
        work.add_branch("orders", stamp().branch(0x2a));
        work.add_receipt(&stamp(), receipt()).unwrap();
        assert_eq!(work.participants().unwrap(), receipt().branches);
        let other = Stamp {
            created: 1,
            ..stamp()
        };
        let error = Work::default().add_receipt(&other, receipt()).unwrap_err();
        assert!(error.to_string().contains("RECEIPT_INVALID"), "{error}");
    }

    #[test]
    fn too_many_branches_fail_the_commit_and_are_all_released() {
        let mut work = Work::default();
        (0..33).for_each(|number| work.add_branch("orders", stamp().branch(number)));
        let error = work.participants().unwrap_err();
        assert!(error.to_string().contains("33 branches in orders"), "{error}");
        assert_eq!(work.lists().len(), 2);
    }

    #[test]
    fn a_tree_goes_into_the_first_list_only_if_the_lists_have_room() {
        let tree = crate::protocol::tree::Node::named(&"n".repeat(64))
            .fitted()
            .unwrap();
        for (databases, has_room) in [(0, false), (2, true), (45, true), (46, false)] {
            let mut work = Work::default();
            work.add_operation("a-ledger", Bytes::new()).unwrap();
            // Each of these lists has 88 bytes.
            let add = |n| work.add_branch(&format!("d{n:02}"), stamp().branch(1));
            (0..databases).for_each(add);
            let mut parts = work.participants().unwrap();
            attach_tree(&mut parts, &tree);
            let stored = covenant_agent::xa::read_tree(&parts[0].operation);
            assert_eq!(stored, has_room.then(|| tree.encode_to_vec()), "{databases}");
        }
    }

    #[test]
    fn a_participant_takes_one_operation_and_a_database_none() {
        let mut work = Work::default();
        work.add_operation("orders", Bytes::new()).unwrap();
        assert!(work.add_operation("orders", Bytes::new()).is_err());
        let error = work.add_receipt(&stamp(), receipt()).unwrap_err();
        assert!(error.to_string().contains("takes no operation"), "{error}");
    }
}
