//! The failure matrix: a script for every crash point of section 9, and for every anomaly of a message or a call.
//!
//! Each script checks that its fault happened, ends with all checks of section 10, and produces a transcript
//! (`golden/README.md`). Two simultaneous crashes are left to the random seeds.

mod anomaly;
mod call;
mod cell;
mod golden;
mod message;
mod pages;
mod plan;
mod render;
mod script;

pub use cell::refuses_wrong_claims;
pub use golden::{GOLDEN, differences, write};
pub(crate) use message::Message;
pub use pages::{Page, pages};

/// How the participants vote.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Mix {
    /// Both participants vote YES.
    Commit,
    /// p1 votes NO, p2 votes YES.
    Abort,
    /// p1 votes READ_ONLY, p2 votes YES. To reach a crash point of an abort, the caller aborts between the votes.
    ReadOnly,
}

impl Mix {
    fn heading(self) -> &'static str {
        match self {
            Self::Commit => "commit: both vote YES",
            Self::Abort => "abort: p1 votes NO",
            Self::ReadOnly => "read-only mix: p1 votes READ_ONLY",
        }
    }
}
