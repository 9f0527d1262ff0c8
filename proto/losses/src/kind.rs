//! Says what kind of entry a [`Loss`] is.
//!
//! A stored entry has no field for that. Releases have put the kind into its id, and the result of a comparison into its
//! `detail`. So the texts in this file are a stored format, and must never
//! be reworded. No other code may look into them.

use covenant_proto::v1::Loss;
use covenant_rules::{Floor, Lineage};

/// What an entry of the list stands for. All but the first three are a *time range*, whose commits cannot be named.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// The log has this commit, and the database certainly lacks it.
    Lost,
    /// A lost log had this commit. Another database has its proof, and this one has no trace of it.
    Suspected,
    /// The database has this commit, but a new trigger may have missed its rows, so a tool may have dropped them.
    Untriggered,
    /// The database has gone back to this low-water mark, and lacks more commits than the list has room for.
    Unlisted(Floor),
    /// The database has gone back to this low-water mark, and the oldest outcomes above it are gone.
    Expired(Floor),
    /// The database may lack commits of a lost log. The number is the upper half of that log's lineage.
    Behind(u64),
    /// The databases have used a log that the coordinator lacks. The number is as above, and the entry names no database.
    Replaced(u64),
}

impl Kind {
    /// Reads the kind of an entry that any release has stored or sent.
    #[must_use]
    pub fn of(loss: &Loss) -> Self {
        let mark = |text: &str| {
            let (counter, seq) = text.split_once('.')?;
            let (counter, seq) = (counter.parse().ok()?, seq.parse().ok()?);
            Some(Floor { counter, seq })
        };
        let log = |text| u64::from_str_radix(text, 16).ok();
        let range = match loss.id.split_once('-') {
            _ if loss.until.is_none() => return Self::Lost,
            _ if loss.detail == UNTRIGGERED => return Self::Untriggered,
            Some(("unlisted", rest)) => mark(rest).map(Self::Unlisted),
            Some(("unknown", rest)) => mark(rest).map(Self::Expired),
            Some(("older", rest)) => log(rest).map(Self::Behind),
            Some(("log", rest)) => log(rest).map(Self::Replaced),
            _ => None,
        };
        range.unwrap_or(Self::Suspected)
    }

    pub(crate) fn behind(log: Lineage) -> Self {
        Self::Behind((log.0 >> 64) as u64)
    }

    pub(crate) fn replaced(log: Lineage) -> Self {
        Self::Replaced((log.0 >> 64) as u64)
    }

    /// The id of a time range. It is empty for a commit, whose entry has its transaction's id.
    pub(crate) fn id(self) -> String {
        match self {
            Self::Lost | Self::Suspected | Self::Untriggered => String::new(),
            Self::Unlisted(Floor { counter, seq }) => format!("unlisted-{counter}.{seq}"),
            Self::Expired(Floor { counter, seq }) => format!("unknown-{counter}.{seq}"),
            Self::Behind(log) => format!("older-{log:016x}"),
            Self::Replaced(log) => format!("log-{log:016x}"),
        }
    }

    /// A new entry of this kind, with its id and its explanation. The caller adds the database and the times.
    pub(crate) fn entry(self) -> Loss {
        let detail = match self {
            Self::Lost => "",
            Self::Suspected => SUSPECTED,
            Self::Untriggered => UNTRIGGERED,
            Self::Unlisted(_) => UNLISTED,
            Self::Expired(_) => EXPIRED,
            Self::Behind(_) => NEWER_MARKS,
            Self::Replaced(_) => REPLACED,
        };
        Loss {
            id: self.id(),
            detail: detail.into(),
            ..Loss::default()
        }
    }
}

/// What the comparisons have found so far for an entry of the kind [`Kind::Behind`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Comparisons {
    /// Another database has recorded a commit with this one, above this one's low-water mark.
    pub(crate) has_witness: bool,
    /// The entry names as many databases as it may, so no further one is compared.
    pub(crate) is_full: bool,
}

impl Comparisons {
    /// Both are false after a settlement, which replaces the sentence.
    pub(crate) fn of(range: &Loss) -> Self {
        let rest = range.detail.strip_prefix(SHARED_COMMITS);
        Self {
            has_witness: rest.is_some(),
            is_full: rest == Some(AND_FULL) || range.detail == FULL,
        }
    }

    /// Only an entry that is not full is compared further.
    pub(crate) fn note_witness(range: &mut Loss) {
        range.detail = SHARED_COMMITS.into();
    }

    pub(crate) fn note_full(range: &mut Loss) {
        let mut found = Self::of(range);
        found.is_full = true;
        range.detail = found.detail();
    }

    pub(crate) fn detail(self) -> String {
        match (self.has_witness, self.is_full) {
            (false, false) => NEWER_MARKS.into(),
            (false, true) => FULL.into(),
            (true, false) => SHARED_COMMITS.into(),
            (true, true) => [SHARED_COMMITS, AND_FULL].concat(),
        }
    }
}

const SUSPECTED: &str = "the log has lost this commit, and this database has no trace of it; check whether the transaction used it";
const UNTRIGGERED: &str = "a trigger was created while its branch may have been prepared, and would have missed its rows; if an \
    online schema change ran then, check that they are still there";
const UNLISTED: &str = "it lacks more commits than the list can hold; `covenant tx list --state committed` has those of this time";
const EXPIRED: &str = "it may also lack commits from the time of its copy until this time, whose outcomes have expired or were \
    lost; compare your own tables";
const REPLACED: &str = "the databases have worked with another log until this time, and this coordinator lacks its \
    outcomes and events. Start the coordinator on that log if it exists. If it is lost, or is another coordinator's, settle this entry";
const SHARED_COMMITS: &str = "the log has lost the commits of this time. Another database has recorded commits together with this \
    one, whose marks are from before them. Unless its agent stopped just then, it has gone back: compare your own tables and correct its keys";
const NEWER_MARKS: &str = "the log has lost the commits of this time, and another database has newer ones than this one. If it \
    failed over or was restored, compare your own tables and correct its keys; if not, it lacks nothing";
const FULL: &str = "the log has lost the commits of this time, and too many other databases have newer ones to compare \
    them all. If this one failed over or was restored, compare your own tables and correct its keys; if not, it lacks nothing";
const AND_FULL: &str = ". There are too many other databases to compare them all";
