//! Decides whether a server may create a new store.
//!
//! A server on a new store knows none of the decisions or promises of the old one, so it must never get one by accident.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::exit::Failure;

/// The key `init`: when a server may create a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Init {
    /// As `Once` if the coordinator has databases. Otherwise in a directory that was clearly named, and never in a shared
    /// store.
    Auto,
    /// In such a directory or a shared store, if none of the coordinator's databases has worked with a log.
    Once,
    Always,
    Never,
}

// The flags that allow or forbid a new store.
#[derive(clap::Args, Clone, Copy, Default)]
pub(crate) struct InitArgs {
    /// Create a store if there is none, even if the databases have worked with another log, in the default directory, or
    /// in one whose name looks like a mistake. An existing store is opened, never replaced. A coordinator with --log and
    /// without databases needs this flag once, to create the shared log.
    #[arg(long)]
    pub(crate) init: bool,
    /// Never create a store. Set this after the first start, so that the server fails to start if its volume is not
    /// mounted.
    #[arg(long, conflicts_with = "init")]
    no_init: bool,
}

impl InitArgs {
    pub(crate) fn given(self) -> Option<Init> {
        self.init
            .then_some(Init::Always)
            .or(self.no_init.then_some(Init::Never))
    }
}

/// Whether a directory has no store. Any other error is for the journal to explain.
pub(crate) fn lacks_store(directory: &Path) -> bool {
    let format = directory.join("format").metadata();
    format.is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

impl Init {
    /// Returns the absolute path if a server may start on the directory. `is_named` is false if the path is only the
    /// default.
    pub(crate) fn check(self, directory: &Path, is_named: bool) -> Result<PathBuf, Failure> {
        let refused = |why: String| Failure::usage("NO_STORE", why);
        let path = std::path::absolute(directory).map_err(|error| {
            refused(format!(
                "the data directory is {directory:?}: {error}; give --data-dir DIR"
            ))
        })?;
        let (given, data_dir) = (directory.to_string_lossy(), path.display());
        if !lacks_store(&path) {
            tracing::info!(%data_dir, "opening the store");
            return Ok(path);
        }
        if given.contains("://") || given.split(' ').any(|word| word.starts_with("host=")) {
            // The value is not repeated, because it may hold a password.
            let way = "give --data-dir a path on a local disk (only `covenant ledger --postgres URL` uses a database)";
            return Err(refused(format!(
                "the data directory is a URL or a connection string; {way}"
            )));
        }
        let why = if self == Self::Never {
            "--no-init (or init = \"never\") forbids a new one; mount its volume, or correct --data-dir"
        } else if self != Self::Always && !is_named {
            "no other directory was named; give --data-dir DIR, or --init to create a new store there"
        } else if self != Self::Always && given.starts_with(['~', '$', '%', '"', '\'', ' ']) {
            "the name begins with a quote, a space or an unexpanded variable; correct it, or give --init"
        } else {
            tracing::info!(%data_dir, "no store is here yet");
            return Ok(path);
        };
        Err(refused(format!("there is no store in {data_dir}, and {why}")))
    }
}
