//! Defines the cluster's errors, and which of them are worth a retry.

use covenant_journal::ImageError;

/// Why a member cannot continue. Each message says how to fix it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A setting or a file that it names cannot be used.
    #[error("{0}")]
    Settings(String),
    /// etcd did not answer, or refused; a write may have happened. Worth trying again.
    #[error("etcd cannot be used: {0}")]
    Unavailable(String),
    /// The log's PostgreSQL did not answer, or refused; a write may have happened. Worth trying again.
    #[error("the log's database cannot be used: {0}")]
    Database(String),
    /// The log's PostgreSQL is not the one on which it was last served. An operator can accept that.
    #[error("{0}")]
    Moved(String),
    /// The log's PostgreSQL has lost decisions. An operator can let a replica take its place.
    #[error("{0}")]
    WentBack(String),
    /// etcd has reached its quota. Worth trying again.
    #[error(
        "etcd has reached its quota; run `etcdctl compact REVISION`, `etcdctl defrag` and `etcdctl alarm disarm`, or raise --quota-backend-bytes"
    )]
    Quota,
    /// No other member provided a copy of its replica. Worth trying again.
    #[error(
        "the store no longer has the beginning of the log, and no member provided a copy of its replica ({0}); \
         start a coordinator that has one"
    )]
    NoPeer(String),
    /// The store has no log, and this member may not create one. Worth trying again.
    #[error(
        "{0} has no log; waiting for one. `covenant config check` says whether one will be created. For a new cluster \
         without databases, start one coordinator with --init; otherwise correct --log"
    )]
    NoLog(String),
    /// The store's log is not the replica's, or this version cannot read it.
    #[error("{0}")]
    OtherLog(String),
    /// Nobody may serve this log again: it lost its end, or was moved.
    #[error("the log is closed: {0}")]
    Closed(String),
    /// The log cannot be moved, because a coordinator serves it.
    #[error("a coordinator still uses the log; stop all of them, and run the command again")]
    InUse,
    /// The replica cannot be read or written.
    #[error(transparent)]
    Replica(#[from] covenant_journal::Error),
}

impl Error {
    /// A stable code, which `covenant explain` describes.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Settings(_) => "CONFIG",
            Self::Unavailable(_) => "ETCD_UNAVAILABLE",
            Self::Database(_) => "LOG_UNAVAILABLE",
            Self::Moved(_) => "LOG_MOVED",
            Self::WentBack(_) => "LOG_WENT_BACK",
            Self::Quota => "ETCD_FULL",
            Self::NoPeer(_) => "NO_REPLICA",
            Self::NoLog(_) => "NO_LOG",
            Self::OtherLog(_) => "OTHER_LOG",
            Self::Closed(_) => "LOG_CLOSED",
            Self::InUse => "LOG_IN_USE",
            Self::Replica(_) => "DATA_DIRECTORY",
        }
    }

    pub(crate) fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Unavailable(_)
                | Self::Database(_)
                | Self::Moved(_)
                | Self::WentBack(_)
                | Self::Quota
                | Self::NoPeer(_)
                | Self::NoLog(_)
        )
    }

    pub(crate) fn unreadable(what: impl std::fmt::Display) -> Self {
        Self::OtherLog(format!(
            "{what} cannot be read: a newer version or another program wrote it; upgrade, or correct --log"
        ))
    }
}

impl From<ImageError> for Error {
    fn from(error: ImageError) -> Self {
        Self::Replica(error.into())
    }
}
