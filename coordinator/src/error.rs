//! Defines the errors that stop the coordinator or keep it from starting.

use covenant_rules::Lsn;

/// Everything that ends the server other than a clean shutdown.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration is out of bounds.
    #[error(transparent)]
    Config(#[from] crate::config::ConfigError),
    /// The data directory could not be opened or read.
    #[error(transparent)]
    Journal(#[from] covenant_journal::Error),
    /// The plan names a crash point that a coordinator never reaches.
    #[error(transparent)]
    CrashPlan(#[from] covenant_fault::Error),
    /// Too many stored records, or too many archived outcomes, did not decode.
    #[error(
        "{found} log records or archived outcomes are corrupt, and the bound MAX_QUARANTINED is {bound}; \
         restore from a backup"
    )]
    TooManyQuarantined {
        /// How many were found so far.
        found: usize,
        /// The bound.
        bound: usize,
    },
    /// The log has records, but no LINEAGE record.
    #[error("the log of the data directory has records up to {last} but no LINEAGE; restore from a backup")]
    NoLineage {
        /// The last record's number.
        last: Lsn,
    },
    /// The collector's address cannot be used.
    #[error(transparent)]
    Collector(#[from] covenant_trace::Error),
    /// The system's random number generator failed.
    #[error("the operating system's random number generator failed: {0}")]
    Random(getrandom::Error),
    /// The socket failed.
    #[error("serving gRPC failed")]
    Transport(#[from] tonic::transport::Error),
    /// The listener ended although nobody stopped it.
    #[error("the gRPC listener stopped unexpectedly")]
    TransportEnded,
    /// The gRPC reflection service could not be built.
    #[error("the reflection service could not be built")]
    Reflection(#[from] tonic_reflection::server::Error),
    /// A task of the server panicked.
    #[error("a task of the server panicked")]
    Panicked(#[from] tokio::task::JoinError),
}

impl Error {
    /// The underlying error, if the shared log failed.
    #[must_use]
    pub fn of_cluster(&self) -> Option<&covenant_cluster::Error> {
        match self {
            Self::Journal(covenant_journal::Error::Image(error)) => error.source.as_ref()?.downcast_ref(),
            _ => None,
        }
    }
}

/// Cluster errors get no variant of their own, because programs match this enum exhaustively.
impl From<covenant_cluster::Error> for Error {
    fn from(error: covenant_cluster::Error) -> Self {
        Self::Journal(covenant_journal::ImageError::caused("following the shared log", error).into())
    }
}
