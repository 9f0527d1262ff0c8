//! Tests the simulated cluster: every crash point, scripted cases, and random seeds.

mod matrix;
mod presumed_commit;
mod scripts;
mod seeds;
