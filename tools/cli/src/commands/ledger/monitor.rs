//! Reports a ledger's metrics and readiness.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use covenant_journal::{Journal, Room};
use covenant_ledger::Ledger;
use covenant_monitor::{LogFigures, Monitored, Report};
use covenant_participant::Monitor;
use covenant_postgres::Postgres;
use covenant_postgres_ledger::Bookkeeping;
use tokio_postgres::config::Host;

/// The ledger's storage.
pub(super) enum Store {
    Directory(Ledger),
    Database(Postgres<Bookkeeping>),
}

/// Reports a ledger's metrics and readiness, also during the replay.
#[derive(Clone, Default)]
pub(super) struct LedgerMonitor {
    /// The directory, or the address of the database without user and password.
    location: String,
    /// Free space on the log's disk; `None` for a ledger in a database.
    room: Option<Arc<Room>>,
    /// Set once the replay is over and the participant has started.
    started: Arc<OnceLock<(Monitor, Store)>>,
}

impl LedgerMonitor {
    pub(super) fn of_directory(directory: &Path) -> Self {
        Self {
            location: directory.display().to_string(),
            room: Some(Arc::new(Room::of(directory))),
            ..Self::default()
        }
    }

    pub(super) fn of_database(url: &str) -> Self {
        // Opening the database explains an address that does not parse.
        let connector = covenant_postgres_login::Connector::new(url);
        let address = connector.map(|one| one.config().clone()).unwrap_or_default();
        let host = address
            .get_hosts()
            .first()
            .map_or_else(String::new, |host| match host {
                Host::Tcp(name) => name.clone(),
                Host::Unix(path) => path.display().to_string(),
            });
        let port = address.get_ports().first().unwrap_or(&5432);
        let database = address.get_dbname().unwrap_or_default();
        Self {
            location: format!("postgresql://{host}:{port}/{database}"),
            ..Self::default()
        }
    }

    pub(super) fn started(&self, participant: Monitor, store: Store) {
        // A ledger starts only once, so this cannot fail.
        let _ = self.started.set((participant, store));
    }
}

impl Monitored for LedgerMonitor {
    async fn report(&self) -> Report {
        let Some((participant, store)) = self.started.get() else {
            let mut report = Report::new(env!("CARGO_PKG_VERSION"));
            report.store(&self.location);
            if self.room.as_ref().is_some_and(|room| !room.lets_start()) {
                let why = "the disk is full, and startup is waiting for space; free some disk space";
                report.check("disk_has_room", Err(why.to_owned()));
                return report;
            }
            report.check("replayed", Err("the ledger is being opened; wait".to_owned()));
            return report;
        };
        let mut report = participant.report().await;
        report.store(&self.location);
        report.check("replayed", Ok(()));
        if let Some(room) = &self.room {
            let full = || {
                let path = room.path().display();
                format!(
                    "the disk of the log is full ({path}), so new branches get a NO vote; free some \
                     disk space"
                )
            };
            report.check("disk_has_room", room.has_room().ok_or_else(full));
            let is_gone = matches!(store, Store::Directory(ledger) if ledger.journal().is_gone());
            let gone = is_gone.then(|| covenant_journal::gone_text(room.path()));
            report.check("directory_in_place", gone.map_or(Ok(()), Err));
        }
        match store {
            Store::Directory(ledger) => report.log(&log_figures(ledger.journal())),
            Store::Database(database) => {
                let answers = database.answers().await;
                let why = |error| format!("new branches wait for the database, or get a NO vote: {error}");
                report.check("database_answers", answers.map_err(why));
            }
        }
        report
    }
}

fn log_figures(journal: &Journal) -> LogFigures {
    let (stats, histograms) = (journal.stats(), journal.histograms());
    LogFigures {
        records: stats.records,
        bytes: stats.bytes,
        replay_bytes: stats.log_bytes,
        under_way: journal.round_under_way(),
        is_backlogged: journal.is_backlogged(),
        force_us: histograms.force_us,
        batch_records: histograms.batch_records,
    }
}
