//! The Helm chart, on a real API server. `tests/scripts/check-chart` installs the programs and runs this.

mod api;
mod lives;
mod pods;
mod variants;
