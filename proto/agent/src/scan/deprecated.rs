//! Keeps the released signatures that newer ones have replaced.

use alloc::vec::Vec;

use covenant_rules::coordinator::{Coordinator, View};
use covenant_rules::{Millis, Name, UnixMillis};

use super::{Arrival, Instruction, Listed, Question, instruct};
use crate::{Abandoned, Overdue};

/// As [`Arrival::questions`].
#[deprecated(note = "use `Arrival::questions`")]
pub fn questions(
    (machine, name): (&Coordinator, &Name),
    (seen, abandoned): (&mut Overdue, &Abandoned),
    listed: &[Listed],
    (now, uptime): (UnixMillis, Millis),
) -> Vec<Question> {
    Arrival {
        machine,
        name,
        abandoned,
        now,
        uptime,
    }
    .questions(seen, listed)
}

/// As [`instruct`].
#[deprecated(note = "use `instruct`")]
#[must_use]
pub fn instruction((machine, name): (&Coordinator, &Name), listed: &Listed, view: &View) -> Instruction {
    instruct(machine, name, listed, view)
}
