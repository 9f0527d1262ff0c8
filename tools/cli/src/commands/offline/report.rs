//! Verifies a stopped server's log, archives and audit chain, and reports any corruption.

use std::collections::BTreeMap;

use covenant_journal::{ArchiveReader, ChainHash, ChainReader, Error, Journal, chain_hash};
use covenant_kit::table::column;
use covenant_rules::coordinator::DurableState;
use serde::Serialize;

use super::record::{RecordView, Role};
use super::stopped::StoppedLog;
use crate::exit::Failure;
use crate::output::Table;
use crate::servers::journal_failure;

/// The maximum number of faults listed. With more, the log is lost anyway.
const MAX_FAULTS: usize = 1_000;

/// How many audit entries are read at a time.
const CHAIN_PAGE: usize = 500;

/// The result of a verification.
#[derive(Default, Serialize)]
pub(crate) struct Report {
    role: Option<Role>,
    /// Whether a server could open the log.
    opens: bool,
    /// Why the log does not open, or which records are missing from its end.
    why: Option<String>,
    /// The number of the last record; null if the log does not open.
    last: Option<u64>,
    /// A replica's offset in the log on etcd; null unless this is a replica that opens.
    replica_offset: Option<u64>,
    /// Readable records by kind; in a log that does not open, those that can be saved.
    records: BTreeMap<String, u64>,
    /// Items of the archive.
    archived: u64,
    /// Entries of the audit.
    audit: u64,
    /// What is corrupt or lost, by its place; at most [`MAX_FAULTS`].
    faults: Vec<Fault>,
    /// The number of faults, including those that are not listed.
    total_faults: u64,
    /// Whether the log comes from a backup and SUSPECT is not cleared. What was decided after the backup is not in it.
    pub(crate) restored: bool,
    /// How many of the faults are losses that an earlier start has already recorded in the log.
    #[serde(skip)]
    recorded_losses: u64,
}

/// Something that cannot be read, or is gone.
#[derive(Serialize)]
struct Fault {
    /// Such as `record N`, `records N to M`, `archive N to M`, `feed N to M`, `audit N` or `byte N`.
    place: String,
    transaction_id: Option<String>,
    why: String,
}

impl Report {
    pub(crate) fn of(log: StoppedLog) -> Result<Self, Failure> {
        let journal = log.opened.as_ref().ok().map(|opened| opened.journal.clone());
        let knows_its_end = log.knows_its_end;
        let mut report = Self {
            role: Some(log.role),
            opens: journal.is_some(),
            why: log.corruption(),
            replica_offset: log.replica_offset,
            last: journal.as_ref().map(Journal::durable_lsn),
            ..Self::default()
        };
        if let Some(why) = report.why.clone() {
            let lost = log.opened.as_ref().ok().and_then(|opened| opened.lost_tail);
            let place = lost.map(|lost| format!("records {} to {}", lost.ends_at + 1, lost.forced));
            report.fault(place.unwrap_or_else(|| "the log".to_owned()), None, why);
        }
        let mut durable = DurableState::default();
        for record in log.records(!report.opens)? {
            match record {
                Ok(record) => {
                    report.take(&record, if report.opens { "record" } else { "byte" });
                    if let Some(decoded) = record.decoded.filter(|_| report.opens) {
                        durable.apply(decoded);
                    }
                }
                Err(failure) => report.fault("the file `db`".to_owned(), None, failure.message),
            }
        }
        report.recorded(&durable);
        if let Some(journal) = journal {
            report.archived = report.archive("archive", &journal.archive())?;
            report.archive("feed", &journal.feed())?;
            report.archive("sagas", &journal.sagas())?;
            report.chain(&journal.chain())?;
        }
        if !knows_its_end {
            let why = "the file is missing or corrupt, so a loss of the log's last records cannot be detected; \
                the server recreates it at its next start";
            report.fault("the file `end`".to_owned(), None, why.to_owned());
        }
        Ok(report)
    }

    pub(crate) fn is_whole(&self) -> bool {
        self.total_faults == 0
    }

    /// Whether a copy of the records would keep all evidence of a loss.
    pub(crate) fn may_be_copied(&self) -> bool {
        self.total_faults == self.recorded_losses
    }

    /// Adds the losses that wait for an operator. A start repairs the files, so only the log's own records show them.
    fn recorded(&mut self, durable: &DurableState) {
        let before = self.total_faults;
        match &durable.suspect {
            Some((None, _)) if !durable.former.is_empty() && durable.cleared.is_none() => {
                self.restored = true
            }
            Some((_, position)) => {
                let why =
                    "an earlier start found that the end of the log was lost, and SUSPECT is not cleared";
                self.fault(format!("records up to {position}"), None, why.to_owned());
            }
            None => {}
        }
        for one in durable.waiting_quarantined() {
            let why = "an earlier start could not decode it, and it waits for `covenant quarantine`";
            let id = one.transaction_id.as_ref().map(ToString::to_string);
            self.fault("a quarantined record".to_owned(), id, why.to_owned());
        }
        self.recorded_losses = self.total_faults - before;
    }

    fn take(&mut self, record: &RecordView, what: &str) {
        match &record.corruption {
            None => *self.records.entry(record.kind().to_owned()).or_default() += 1,
            Some(why) => {
                let place = format!("{what} {}", record.place().trim_start_matches('@'));
                let why = format!("{}: {why}", record.kind());
                self.fault(place, record.transaction_id.clone(), why);
            }
        }
    }

    fn fault(&mut self, place: String, transaction_id: Option<String>, why: String) {
        self.total_faults += 1;
        if self.faults.len() < MAX_FAULTS {
            self.faults.push(Fault {
                place,
                transaction_id,
                why,
            });
        }
    }

    /// Returns the number of intact items.
    fn archive(&mut self, name: &str, archive: &ArchiveReader) -> Result<u64, Failure> {
        let mut whole = 0;
        for item in archive.scan(archive.start()) {
            match item {
                Ok(_) => whole += 1,
                Err(Error::ArchiveDamaged { first, last, why }) => {
                    self.fault(format!("{name} {first} to {last}"), None, why.to_owned());
                }
                Err(error) => return Err(journal_failure(&error)),
            }
        }
        Ok(whole)
    }

    fn chain(&mut self, chain: &ChainReader) -> Result<(), Failure> {
        let (mut next, mut hash) = (0, ChainHash::default());
        loop {
            let page = chain
                .read(next, CHAIN_PAGE)
                .map_err(|error| journal_failure(&error))?;
            if page.is_empty() {
                return Ok(());
            }
            for link in page {
                if link.number != next || link.hash != chain_hash(&hash, &link.item) {
                    let why = "its hash does not follow from the previous entry".to_owned();
                    self.fault(format!("audit {}", link.number), None, why);
                }
                (next, hash) = (link.number + 1, link.hash);
                self.audit += 1;
            }
        }
    }

    pub(crate) fn tables(&self) -> Vec<Table> {
        let mut table = Table::new(&["OPENS", "LAST", "RECORDS", "ARCHIVED", "AUDIT", "FAULTS", "WHY"]);
        let records: u64 = self.records.values().sum();
        table.row(vec![
            if self.opens { "yes" } else { "no" }.to_owned(),
            self.last.map(|last| last.to_string()).unwrap_or_default(),
            records.to_string(),
            self.archived.to_string(),
            self.audit.to_string(),
            self.total_faults.to_string(),
            self.why.clone().unwrap_or_default(),
        ]);
        let mut tables = vec![table.right(&[1, 2, 3, 4, 5])];
        if self.replica_offset.is_some() {
            let columns = [column("REPLICA-OFFSET", "replica_offset")];
            tables.push(Table::of(&columns, [self], false));
        }
        if !self.faults.is_empty() {
            let mut faults = Table::new(&["DAMAGED", "TRANSACTION", "WHY"]);
            for fault in &self.faults {
                let transaction_id = fault.transaction_id.clone().unwrap_or_default();
                faults.row(vec![fault.place.clone(), transaction_id, fault.why.clone()]);
            }
            tables.push(faults);
        }
        tables
    }
}
