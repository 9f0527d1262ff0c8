//! Reads the kind of a line that a difference proposes. The lines are released as plain texts, for operators to paste.

/// What one line of [`Difference::next`](crate::Difference::next) proposes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Advice<'a> {
    /// A correcting transfer, with the arguments that follow `covenant transfer`.
    Transfer(&'a str),
    /// A command about a heuristic decision.
    Heuristic,
    /// Anything else.
    Other,
}

impl<'a> Advice<'a> {
    /// Reads a line.
    #[must_use]
    pub fn of(line: &'a str) -> Self {
        match line.strip_prefix("covenant transfer ") {
            Some(arguments) => Self::Transfer(arguments),
            None if line.starts_with("covenant heuristic") => Self::Heuristic,
            None => Self::Other,
        }
    }
}
