//! The seeds and sizes of tests. They are fixed in the gate, and `tests/scripts/long` chooses others by variables.

use anyhow::{Context, Result};

/// The number in this variable, or the gate's if it is not set.
pub fn number(variable: &str, in_gate: u64) -> Result<u64> {
    let parse = |text: String| text.parse().with_context(|| format!("{variable}={text}"));
    std::env::var(variable).map_or(Ok(in_gate), parse)
}

/// The variable `SEED`, or the gate's seed.
pub fn seed(in_gate: u64) -> Result<u64> {
    number("SEED", in_gate)
}
