//! Tells a changed configuration file from one that is only partly written.
//!
//! A missing key gets its default, which would turn TLS off, forget revocations or shorten the retention. So a reload takes
//! such a change only from a key that is there.

use std::collections::BTreeSet;

use super::{Settings, refused};
use crate::exit::Failure;

/// What a reload must still find.
pub(crate) struct ReloadedKeys {
    /// The keys that were given, and that a reload applies. `insecure` is not among them, because its default is the safe one.
    given: BTreeSet<String>,
    has_file_keys: bool,
}

impl Settings {
    pub(crate) fn reloaded_keys(&self) -> ReloadedKeys {
        let is_reloaded = |key: &&String| {
            ["retention.", "tls_", "access_file"]
                .iter()
                .any(|start| key.starts_with(start))
        };
        ReloadedKeys {
            given: self.origins.keys().filter(is_reloaded).cloned().collect(),
            has_file_keys: self.origins.values().any(|origin| origin.starts_with("file ")),
        }
    }
}

impl ReloadedKeys {
    /// Fails if something is missing that the configuration in force has.
    pub(crate) fn check_complete(&self, in_force: &Self) -> Result<(), Failure> {
        let lack = match in_force.given.difference(&self.given).next() {
            Some(key) => format!("no longer has the key {key}"),
            None if in_force.has_file_keys && !self.has_file_keys => "sets nothing".to_owned(),
            None => return Ok(()),
        };
        Err(refused(format!(
            "the configuration file {lack}, so it may be incomplete; to end a setting, write its default, such as \"off\" or false"
        )))
    }
}
