//! What a process says to those who watch it: `/metrics` for Prometheus, `/livez` and `/readyz` for whoever starts and
//! routes to processes.
//!
//! A process answers one question, [`Monitored::report`], and [`serve`] makes the three pages of the answer. Nothing is
//! kept here and nothing is asked between two requests, so a process that nobody watches pays nothing.
//!
//! With TLS, metrics need a role. Probes have no identity, so they get the status of the other two pages without the reasons.

mod process;
mod report;
mod server;
mod spread;

pub use process::ProcessFigures;
pub use report::{LogFigures, Report};
pub use server::{
    MAX_CONNECTIONS, MAX_REQUEST_BYTES, Monitored, REPORT_TIMEOUT, REQUEST_TIMEOUT, serve, serve_behind,
};
pub use spread::{PLACES, Spread};
