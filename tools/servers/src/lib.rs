//! Runs temporary database servers for the demo, the benchmark and the tests.

pub mod mysql;
pub mod postgres;
