//! Decides what a session may store and delete, and when it must end because the database has gone back (A10, A22).
//!
//! The agent's row has a *low-water mark*, below which the database has every commit, and the highest *position* of the
//! coordinator's log that the agent has heard of. Raising them in a database that lacks commits would hide the loss.
//!
//! A dump can be loaded without breaking a connection. One that is older than the agent's last write has an older row.
//! A newer one can lack only the commits since that write. So their *proofs*, the rows that branches commit with their
//! work, are looked for again before the next.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use covenant_rules::{Floor, Incarnation, Lineage, Lsn, UnixMillis, Xid};

use crate::branch::{BranchId, Marks};

/// The most proofs that one question to the coordinator names, and that one transaction deletes.
pub const MAX_RELEASED: usize = 500;

/// Why a session ends, or does not begin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stop {
    /// Another agent has the name or the row.
    Replaced,
    /// The database lacks the agent's tables or rows, although it has had them.
    TablesMissing,
    /// The database has gone back.
    Restored,
    /// The name was retired after the inventory.
    Retired,
    /// The coordinator has started again since the report of other logs, and has not got it.
    Restarted,
}

/// An agent's row of marks for one log.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// The agent's last start.
    pub incarnation: Incarnation,
    /// The highest position of the log that it has stored.
    pub position: Lsn,
    /// Its marks.
    pub marks: Marks,
}

/// What the session knows its database to have stored. A later read that shows less means that the database has gone
/// back.
#[derive(Clone, Copy, Debug)]
pub struct Stored {
    /// The random number that names the database. Its copies have the same one.
    pub identity: Lineage,
    /// The number of the agent's start that owns the row.
    pub incarnation: Incarnation,
    /// The position. It rises even while a lost commit holds the mark back.
    pub position: Lsn,
    /// The low-water mark.
    pub low_water: Floor,
}

impl Stored {
    /// Compares a row that was read later.
    ///
    /// # Errors
    /// If it is another agent's, or has gone back.
    pub fn check(self, row: Option<Row>) -> Result<Row, Stop> {
        let row = row.filter(|row| row.incarnation == self.incarnation);
        let row = row.ok_or(Stop::Replaced)?;
        self.check_marks(row.marks)?;
        (row.position >= self.position)
            .then_some(row)
            .ok_or(Stop::Restored)
    }

    /// Compares an identity that was read later.
    ///
    /// # Errors
    /// If it is another.
    pub fn check_identity(self, identity: Lineage) -> Result<(), Stop> {
        (identity == self.identity).ok_or(Stop::Restored)
    }

    /// Compares marks that were read later.
    ///
    /// # Errors
    /// If they have gone back.
    pub fn check_marks(self, marks: Marks) -> Result<(), Stop> {
        (marks.low_water >= self.low_water).ok_or(Stop::Restored)
    }
}

/// The range of attempts for which the database has stored the [`Partner`]s of every proof that it has deleted. An
/// agent that stores no partners raises the low-water mark without it, which ends the range.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Coverage {
    /// Its beginning.
    pub from: Floor,
    /// Its end, which is the low-water mark that was stored with it.
    pub until: Floor,
}

impl Coverage {
    /// Its beginning, if it reaches up to this stored mark. `None` if an older agent has raised the mark since.
    #[must_use]
    pub fn since(self, low_water: Floor) -> Option<Floor> {
        (self.until == low_water).then_some(self.from)
    }
}

/// Sums up the commits that a database has shared with one other, and whose proofs it has deleted. If the log is lost,
/// this shows whether the other one has gone back. Each field only rises.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Partner {
    /// A mark above all of them.
    pub mark: Floor,
    /// When the youngest began.
    pub created: UnixMillis,
    /// When the last was decided, and the sequence number of that attempt.
    pub decided: (UnixMillis, u64),
}

impl Partner {
    /// Adds more commits.
    pub fn add(&mut self, more: Self) {
        self.mark = self.mark.max(more.mark);
        self.created = self.created.max(more.created);
        self.decided = self.decided.max(more.decided);
    }
}

/// A database's partners, by [`crate::xa::Tag::of_pair`].
pub type Partners = BTreeMap<u64, Partner>;

/// What the coordinator says about a proof.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    /// Another participant may still need it as evidence.
    Keep,
    /// It may be deleted.
    Delete,
    /// No retained commit names its branch. It may go only if the agent itself has seen the branch committed.
    Unknown,
}

/// The coordinator's answer about some proofs.
#[derive(Clone, Debug, Default)]
pub struct Release {
    /// One for each proof.
    pub fates: Vec<Fate>,
    /// What must be stored in the same database transaction that deletes them.
    pub partners: Partners,
}

/// What the driver has read for a [`Plan`].
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    /// The agent's row.
    pub row: Option<Row>,
    /// The database's identity.
    pub identity: Lineage,
    /// Whether every proof in [`Plan::expected`] is there.
    pub has_expected: bool,
    /// Whether a dump has replaced the marks, and not yet the proofs.
    pub is_loading_dump: bool,
}

/// What the driver writes into the agent's rows.
#[derive(Clone, Copy, Debug)]
pub struct Write {
    /// The new position and low-water mark.
    pub stored: Stored,
    /// The new coverage.
    pub coverage: Coverage,
    /// Whether the expected proofs were found in tables that no dump was replacing, so that they need no further check.
    has_checked: bool,
}

/// One check of the database. If it writes, it is one transaction that first locks the row.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The proofs that the agent has read since its last write. If one is gone, so is its commit.
    pub expected: Vec<BranchId>,
    /// What the row must have at least.
    before: Stored,
    /// What it is to have afterwards.
    after: Stored,
    /// Where the [`Coverage`] to store begins.
    covered_from: Floor,
}

impl Plan {
    /// Whether there is something to store.
    #[must_use]
    pub fn writes(&self) -> bool {
        self.before.position < self.after.position || self.before.low_water < self.after.low_water
    }

    /// Returns what to write, if the plan writes. The mark does not rise while a dump is half loaded.
    ///
    /// # Errors
    /// If the session must end. A write would erase the evidence that the next inventory needs.
    pub fn decide(&self, reading: Reading) -> Result<Write, Stop> {
        self.before.check(reading.row)?;
        self.before.check_identity(reading.identity)?;
        if !reading.has_expected {
            return Err(Stop::Restored);
        }
        let has_checked = self.expected.is_empty() || !reading.is_loading_dump;
        let until = if has_checked { self.after } else { self.before }.low_water;
        Ok(Write {
            stored: Stored {
                low_water: until,
                ..self.after
            },
            coverage: Coverage {
                from: self.covered_from,
                until,
            },
            has_checked,
        })
    }
}

/// The state of one session's writes. The driver carries out one [`Plan`] at a time.
#[derive(Clone, Debug)]
pub struct Progress {
    log: Lineage,
    stored: Stored,
    /// Where the [`Coverage`] begins.
    covered_from: Floor,
    /// The proofs that were read since the last write, each with its attempt. The next [`Plan`] expects them.
    unchecked: BTreeMap<BranchId, Xid>,
    /// The proofs that earlier sessions have left, until their deadline passes and a sweep finds them.
    leftovers: Vec<BranchId>,
    /// The partners that this session has stored last.
    partners: Partners,
}

impl Progress {
    pub(crate) fn new(log: Lineage, stored: Stored, coverage: Coverage, leftovers: Vec<BranchId>) -> Self {
        Self {
            log,
            stored,
            covered_from: coverage.since(stored.low_water).unwrap_or(stored.low_water),
            unchecked: BTreeMap::new(),
            partners: Partners::new(),
            leftovers,
        }
    }

    /// What any later read of the row must have.
    #[must_use]
    pub fn stored(&self) -> Stored {
        self.stored
    }

    /// Notes proofs that were read. It must be called before their commits are acknowledged.
    pub fn note_proven(&mut self, proven: Vec<(BranchId, Xid)>) {
        self.unchecked.extend(proven);
    }

    /// Plans to store this position and this mark, as far as they are higher.
    pub fn plan(&mut self, position: Lsn, low_water: Floor) -> Plan {
        let (log, before) = (self.log, self.stored);
        (self.unchecked).retain(|_, xid| xid.lineage != log || !xid.is_below(before.low_water));
        Plan {
            expected: self.unchecked.keys().cloned().collect(),
            before,
            after: Stored {
                position: position.max(before.position),
                low_water: low_water.max(before.low_water),
                ..before
            },
            covered_from: self.covered_from,
        }
    }

    /// Notes that the plan's transaction has committed.
    pub fn note_written(&mut self, plan: &Plan, write: Write) {
        self.stored = write.stored;
        for branch in plan.expected.iter().filter(|_| write.has_checked) {
            self.unchecked.remove(branch);
        }
    }

    /// The proofs of earlier sessions that a sweep at this time should try to delete, oldest first. If they waited for
    /// their deadlines and the log were lost, they would cast doubt on the databases that have deleted theirs.
    pub fn leftovers(&mut self, now: UnixMillis) -> Vec<BranchId> {
        self.leftovers.retain(|one| one.deadline >= now);
        self.leftovers.sort_by_key(|one| one.created);
        self.leftovers.clone()
    }

    /// Whether proofs of earlier sessions are left. They go only when the stored mark has passed them.
    #[must_use]
    pub fn has_leftovers(&self) -> bool {
        !self.leftovers.is_empty()
    }

    /// Whether these partners must be stored even if no proof is deleted.
    #[must_use]
    pub fn is_news(&self, partners: &Partners) -> bool {
        !partners.is_empty() && *partners != self.partners
    }

    /// Notes that these partners are stored.
    pub fn note_partners(&mut self, partners: Partners) {
        self.partners = partners;
    }

    /// Replaces the proofs of earlier sessions by those that could not be deleted yet.
    pub fn keep_leftovers(&mut self, kept: Vec<BranchId>) {
        self.leftovers = kept;
    }
}

impl Release {
    /// Splits the `asked` proofs into those to delete and those to ask about again. `proven_below` is a mark above all
    /// their attempts, if the agent has seen them committed. Without it, an unknown proof is in neither list, and a
    /// sweep shows it.
    #[must_use]
    pub fn split(
        &self,
        asked: &[BranchId],
        stored: Stored,
        proven_below: Option<Floor>,
    ) -> [Vec<BranchId>; 2] {
        let [mut deleted, mut kept] = [Vec::new(), Vec::new()];
        for (branch, fate) in asked.iter().zip(&self.fates) {
            match (fate, proven_below) {
                (Fate::Delete, _) => deleted.push(branch.clone()),
                (Fate::Unknown, Some(mark)) if mark <= stored.low_water => deleted.push(branch.clone()),
                (Fate::Unknown, None) => {}
                (Fate::Keep | Fate::Unknown, _) => kept.push(branch.clone()),
            }
        }
        [deleted, kept]
    }
}
