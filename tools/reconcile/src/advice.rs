//! Describes the commands that a difference proposes. Each is shown as one line, for operators to paste.

use std::fmt;

use serde::{Serialize, Serializer};

/// One of [`Difference::next`](crate::Difference::next).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Advice {
    /// A correcting transfer, with the arguments that follow `covenant transfer`.
    Transfer(String),
    /// A command about a heuristic decision, with the arguments that follow `covenant heuristic`.
    Heuristic(String),
    /// Any other whole line.
    Other(String),
}

impl fmt::Display for Advice {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Transfer(arguments) => write!(to, "covenant transfer {arguments}"),
            Self::Heuristic(arguments) => write!(to, "covenant heuristic {arguments}"),
            Self::Other(line) => to.write_str(line),
        }
    }
}

impl Serialize for Advice {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}
