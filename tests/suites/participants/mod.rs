//! The conformance suite, the examples, and the participant in Python.

mod conformance;
mod examples;
mod python;
