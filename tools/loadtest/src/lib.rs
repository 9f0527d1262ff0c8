//! Puts a load of transfers on real processes and reports what it cost: the library behind `covenant bench`.
//!
//! Coordinator, ledgers and callers are child processes of the `covenant` executable, with every log forced. Figures are the
//! difference between the servers' counters before and after the load. At the end the money must add up.
//!
//! The callers share the machine with the servers, so the rates are lower than those of servers alone.

mod baseline;
mod callers;
mod compare;
mod databases;
mod events;
mod options;
mod pace;
mod plot;
mod postgres;
mod presumptions;
mod protocols;
mod report;
mod requests;
mod sagas;
mod servers;
mod tally;
mod two_clusters;
mod workload;

use covenant_kit::exit::Failure;

pub use compare::{Comparison, compare};
pub use databases::{
    Many, measure_databases, measure_deadlocks, measure_many_databases, measure_snapshots,
    measure_with_mariadb,
};
pub use events::measure_events;
pub use options::Options;
pub use presumptions::measure_presumptions;
pub use protocols::measure_http;
pub use report::{Report, measure};
pub use sagas::measure_sagas;
pub use two_clusters::{measure_etcd, measure_tls};

/// Does the job of a child process, which the bench starts as `covenant bench-child --run NAME JOB`.
pub async fn run_child(name: &str, job: &str) -> Result<(), Failure> {
    if let Ok(job) = serde_json::from_str(job) {
        return callers::run_job(name, job).await;
    }
    let job = serde_json::from_str(job).map_err(|error| Failure::usage("CHILD", error.to_string()))?;
    let ended = baseline::serve(name, job).await;
    ended.map_err(|error| Failure::internal("FLOOR", format!("{error:#}")))
}
