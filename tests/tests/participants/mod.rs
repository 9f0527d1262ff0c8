//! The conformance suite, and the participant in Python.

mod conformance;
mod python;
