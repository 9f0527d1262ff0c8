//! Serves a process's monitoring pages: `/metrics` for Prometheus, and `/livez` and `/readyz` for supervisors and load
//! balancers.
//!
//! A process implements [`Monitored::report`], and [`serve`] builds all three pages from that report. Reports are made
//! only on request, so an unmonitored process pays nothing.
//!
//! With TLS, `/metrics` requires a role. Anonymous probes get the status of the other two pages, without the reasons.

mod process;
mod report;
mod server;

pub use covenant_base::histogram::{BUCKETS, Histogram};
pub use process::ProcessFigures;
pub use report::{LogFigures, Report};
pub use server::{MAX_CONNECTIONS, MAX_REQUEST_BYTES, Monitored, REQUEST_TIMEOUT, serve, serve_behind};
