//! Remembers which participants have said what they know about the log's end, since a cold start (H13).

use std::collections::BTreeSet;

use covenant_rules::Name;

/// Names that the log does not know are remembered only up to this many.
const MAX_NAMES: usize = 65_536;

#[derive(Default)]
pub(crate) struct Asked {
    /// The databases' agents that have not shown their proofs yet. Other participants say it all in their Hello.
    owing: BTreeSet<Name>,
    shown: BTreeSet<Name>,
    done: BTreeSet<Name>,
}

impl Asked {
    pub(crate) fn note_agent(&mut self, name: &Name) {
        if !self.shown.contains(name) {
            self.owing.insert(name.clone());
            self.done.remove(name);
        }
    }

    pub(crate) fn note_proofs(&mut self, name: &Name) {
        if self.owing.remove(name) || self.shown.len() < MAX_NAMES {
            self.shown.insert(name.clone());
        }
    }

    /// A Hello counts even if it is refused, because its position is looked at first.
    pub(crate) fn note_hello(&mut self, name: &Name) {
        if !self.owing.contains(name) {
            self.done.insert(name.clone());
        }
    }

    pub(crate) fn has(&self, name: &Name) -> bool {
        self.done.contains(name)
    }
}
