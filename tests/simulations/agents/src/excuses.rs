//! Names every case in which a check about losses may fail. A test finds each in the manual's list of what is not promised.

use clap::ValueEnum;

use crate::world::{Checked, World};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
pub(crate) enum Excuse {
    Expired,
    NoWitness,
    NoMarks,
    SecondAccident,
    SlowTransaction,
    PlainCopy,
    QuietDump,
    LostCorrection,
    SlowAgent,
}

impl Excuse {
    /// The words with which the manual introduces it.
    pub(crate) fn words(self) -> &'static str {
        match self {
            Self::Expired => "The outcome has expired",
            Self::NoWitness => "The log is lost, and no other database has the commit",
            Self::NoMarks => "The copy is older than the lost log",
            Self::SecondAccident => "A second accident follows the loss of the log",
            Self::SlowTransaction => "Only a slow transaction of the last seconds is lost",
            Self::PlainCopy => "A plain copy of the log is put back",
            Self::QuietDump => "A dump is loaded while applications run",
            Self::LostCorrection => "A dump is loaded during a settlement",
            Self::SlowAgent => "An agent stopped just after a commit",
        }
    }
}

impl World {
    /// Notes that this has happened in the run.
    pub(crate) fn note(&mut self, excuse: Excuse) {
        self.accidents.0.excuses.insert(excuse);
    }

    /// Fails with `broken` unless one of these has happened. The report counts the runs that needed each.
    pub(crate) fn excuse(&mut self, excuses: &[Excuse], broken: &'static str) -> Checked {
        let found = excuses.iter().find(|one| self.accidents.0.excuses.contains(one));
        self.see(found.ok_or(broken)?.words());
        Ok(())
    }
}
