//! The subjects that have no test in the gate: the benchmarks, and installations that build from a git URL.

mod bench;
mod bench_databases;
mod install;
