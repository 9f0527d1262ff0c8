//! Verifies the audit's hash chain, one entry at a time.

use covenant_journal::{ChainHash, chain_hash};
use covenant_kit::table::{Column, column};
use prost::Message;
use serde::Serialize;

use crate::view::audit::{EntryView, hex};

/// The `previous` hash of the first entry.
pub(super) const BEGINNING: &str = "0000000000000000000000000000000000000000000000000000000000000000";

/// The number and hash of an entry, saved from an earlier verification.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Head {
    number: u64,
    hash: String,
}

/// Reads `41:3fd9...`, as [`Report`] shows it.
pub(crate) fn head(text: &str) -> Result<Head, String> {
    let read = || {
        let (number, hash) = text.split_once(':')?;
        let is_hash = hash.len() == BEGINNING.len() && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
        let (number, hash) = (number.parse().ok()?, hash.to_ascii_lowercase());
        is_hash.then_some(Head { number, hash })
    };
    read().ok_or_else(|| "give HEAD as `audit verify` printed it: NUMBER:HASH".to_owned())
}

/// What a verification found.
#[derive(Serialize)]
pub(super) struct Report {
    pub(super) intact: bool,
    /// How many entries were checked.
    entries: u64,
    /// The number of the first entry; null if there is none.
    pub(super) first: Option<u64>,
    /// The last valid entry, for `--head`; null if there is none.
    head: Option<String>,
    /// What is wrong, and where.
    fault: Option<String>,
}

pub(super) const REPORT: &[Column] = &[
    column("INTACT", "intact"),
    column("ENTRIES", "entries").right(),
    column("FIRST", "first").right(),
    column("HEAD", "head"),
    column("FAULT", "fault"),
];

/// A verification under way.
pub(super) struct Chain {
    /// The number and the hash of the last entry; `None` before the first.
    last: Option<(u64, String)>,
    entries: u64,
    kept: Option<Head>,
    fault: Option<String>,
}

impl Chain {
    /// If `kept` is given, the chain must contain that entry or directly follow it.
    pub(super) fn new(kept: Option<Head>) -> Self {
        Self {
            last: None,
            entries: 0,
            kept,
            fault: None,
        }
    }

    pub(super) fn is_intact(&self) -> bool {
        self.fault.is_none()
    }

    /// Checks a line of an export, which may begin at any entry. Blank lines are ignored.
    pub(super) fn take_line(&mut self, number: usize, line: &str) {
        match serde_json::from_str(line) {
            Ok(entry) => self.check(&entry),
            Err(_) if line.is_empty() => {}
            Err(_) if line.contains('\0') => {
                self.fault = Some(format!(
                    "line {number} is not UTF-8; if the file is UTF-16, convert it"
                ))
            }
            Err(_) if self.entries == 0 && !line.starts_with("{\"number\"") => {
                self.fault = Some(format!(
                    "line {number} is not an audit entry; create the export with `covenant audit list \
                     -o jsonl`, and do not reformat it"
                ))
            }
            Err(error) => {
                self.fault = Some(format!(
                    "line {number} is not an audit entry that this version can read: {error}"
                ))
            }
        }
    }

    pub(super) fn check(&mut self, entry: &EntryView) {
        if self.fault.is_some() {
            return;
        }
        match self.follows(entry) {
            Ok(()) => {
                self.last = Some((entry.number, entry.hash.clone()));
                self.entries += 1;
            }
            Err(why) => self.fault = Some(why),
        }
    }

    fn follows(&self, entry: &EntryView) -> Result<(), String> {
        let number = entry.number;
        match &self.last {
            Some((last, _)) if number != last + 1 => {
                return Err(format!(
                    "entry {number} comes after entry {last}: some are missing or were moved"
                ));
            }
            Some((_, hash)) if *hash != entry.previous => {
                return Err(format!(
                    "entry {number} does not contain the hash of the previous entry"
                ));
            }
            None if number == 0 && entry.previous != BEGINNING => {
                return Err("entry 0 refers to a previous entry, but it must be the first".to_owned());
            }
            Some(_) | None => {}
        }
        let previous = unhex(&entry.previous)
            .ok_or_else(|| format!("entry {number} has no valid hash of the previous entry"))?;
        let order = entry.hashed().map_err(|why| format!("entry {number}: {why}"))?;
        if hex(&chain_hash(&previous, &order.encode_to_vec())) != entry.hash {
            return Err(format!("entry {number} was changed"));
        }
        match &self.kept {
            // An export that starts after the kept entry is linked to it only by its first `previous` hash.
            Some(kept) if self.last.is_none() && kept.number < number && kept.hash != entry.previous => {
                Err(format!(
                    "the export begins with entry {number}, which does not follow the saved HEAD: \
                     export with --from {}",
                    kept.number
                ))
            }
            Some(kept) if kept.number == number && kept.hash != entry.hash => Err(format!(
                "entry {number} does not match the saved HEAD: the audit log was rewritten"
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Finishes the check of an export. An empty export fails, because it proves nothing.
    pub(super) fn end_of_export(mut self) -> Report {
        if self.entries == 0 && self.fault.is_none() {
            self.fault = Some("the export has no entries, so it proves nothing".to_owned());
        }
        self.end()
    }

    pub(super) fn end(mut self) -> Report {
        let last = self.last.as_ref().map(|(number, _)| *number);
        if let Some(kept) = &self.kept
            && self.fault.is_none()
            && last.is_none_or(|last| last < kept.number)
        {
            let end = last.map_or_else(
                || "the audit log is empty".to_owned(),
                |last| format!("the audit log ends with entry {last}"),
            );
            self.fault = Some(format!(
                "entry {}, which the saved HEAD names, is missing: {end}",
                kept.number
            ));
        }
        Report {
            intact: self.fault.is_none(),
            entries: self.entries,
            first: last.map(|last| last + 1 - self.entries),
            head: self.last.map(|(number, hash)| format!("{number}:{hash}")),
            fault: self.fault,
        }
    }
}

fn unhex(text: &str) -> Option<ChainHash> {
    let mut hash = ChainHash::default();
    if text.len() != 2 * hash.len() || !text.is_ascii() {
        return None;
    }
    for (at, byte) in hash.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&text[2 * at..2 * at + 2], 16).ok()?;
    }
    Some(hash)
}

#[cfg(test)]
mod tests {
    use covenant_client::v1::{AuditEntry, AuditedOrder};

    use super::*;

    /// An export with this many orders.
    fn export(orders: u64) -> Vec<String> {
        let mut hash = ChainHash::default();
        let mut lines = Vec::new();
        for number in 0..orders {
            let order = AuditedOrder {
                time_unix_ms: 1_796_076_000_000 + number,
                actor: "anne".to_owned(),
                reason: format!("\"reason\" {number}"),
                order: "Abort".to_owned(),
                transaction_id: format!("T{number}"),
                participants: vec!["a".to_owned(), "b".to_owned()],
                ..AuditedOrder::default()
            };
            let previous = hex(&hash);
            hash = chain_hash(&hash, &order.encode_to_vec());
            let entry = AuditEntry {
                subject: None,
                number,
                hash: hash.to_vec().into(),
                order: Some(order),
            };
            lines.push(serde_json::to_string(&EntryView::of(&entry, &previous)).unwrap());
        }
        lines
    }

    fn verified(lines: &[String], kept: Option<&str>) -> Report {
        let mut chain = Chain::new(kept.map(|kept| head(kept).unwrap()));
        (1..).zip(lines).for_each(|(at, line)| chain.take_line(at, line));
        chain.end_of_export()
    }

    #[test]
    fn an_export_holds_whole_and_from_any_entry_on() {
        let lines = export(5);
        for from in 0..5 {
            let report = verified(&lines[from..], None);
            assert_eq!((report.fault, report.first), (None, Some(from as u64)));
            assert_eq!(report.entries, 5 - from as u64);
        }
        assert!(!verified(&[], None).intact, "an empty export proves nothing");
        assert!(verified(&[lines[0].clone(), String::new()], None).intact);
        assert!(verified(&["{\0".into()], None).fault.unwrap().contains("UTF-16"));
    }

    #[test]
    fn a_changed_a_missing_and_a_moved_line_are_found() {
        let lines = export(5);
        for (member, other) in [
            ("anne", "bert"),
            ("T2", "T3"),
            ("reason", "season"),
            ("Abort", "Retry"),
            ("\"a\",\"b\"", "\"a,b\""),
            ("2026", "2027"),
        ] {
            let mut changed = lines.clone();
            changed[2] = changed[2].replacen(member, other, 1);
            assert_ne!(changed, lines);
            let fault = verified(&changed, None).fault.unwrap();
            assert!(fault.contains("entry 2") || fault.contains("line 3"), "{fault}");
        }
        let mut missing = lines.clone();
        missing.remove(2);
        assert!(!verified(&missing, None).intact);
        let mut moved = lines.clone();
        moved.swap(2, 3);
        assert!(!verified(&moved, None).intact);
    }

    #[test]
    fn a_cut_end_and_a_new_chain_are_found_by_the_head_that_was_kept() {
        let lines = export(5);
        let kept = verified(&lines, None).head.unwrap();
        assert!(verified(&lines, Some(&kept)).intact);
        assert!(verified(&export(9), Some(&kept)).intact);
        assert!(
            verified(&lines[..4], None).intact,
            "by itself a cut end is no fault"
        );
        assert!(!verified(&lines[..4], Some(&kept)).intact);
        assert!(!verified(&[], Some(&kept)).intact);
        assert!(verified(&export(9)[5..], Some(&kept)).intact);
        assert!(!verified(&export(9)[6..], Some(&kept)).intact);
        let anew = format!("4:{}", "ab".repeat(32));
        assert!(!verified(&lines, Some(&anew)).intact);
    }
}
