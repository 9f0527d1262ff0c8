//! A whole cluster in one thread, with a seed: the shipped coordinator, the shipped participants with the ledger's
//! core behind them, and simulated disks, network, clocks and callers.
//!
//! *What it can show.* Every decision here is the shipped code's: both machines of covenant-rules, and the ledger's
//! records, holds, effects, replay and checkpoint fold. The cluster lets records be lost, forces fail, nodes die
//! anywhere, messages be late, lost, repeated or of a replaced session, clocks jump, operators decide by hand, disks
//! vanish or lose the end of a log, records stop to decode, and outcomes find no room; `checks` holds a checker for each invariant of section 10. The same seed
//! gives the same run. From [`TAKE_OVER_SEEDS`] on, standbys also take the log from a coordinator that lives on.
//!
//! *What it cannot show.* The shells: the two drivers, gRPC, the codec of frames, the journal on sled and real disks
//! are not here (durability is what `disk` says it is), nor threads. A participant's checkpoint is the fold of a
//! replay of what is durable, where the server keeps that fold running.
//!
//! *Scripts.* A test that wants one story instead of a random one drives a [`Cluster`] by hand:
//!
//! ```
//! use covenant_fault::CrashPoint;
//! use covenant_sim::{Ask, Death, Does, Node, Setup, Cluster};
//!
//! let mut cluster = Cluster::new(Setup { trace: true, ..Setup::default() });
//! let transfer = cluster.transaction("T1", &[(0, Does::Moves(0, -5)), (1, Does::Moves(0, 5))]);
//! cluster.crash_at(Node::Coordinator, CrashPoint::CCommitForced, Death::Process);
//! let call = cluster.ask(Ask::Execute(transfer.execute()));
//! assert!(cluster.run_until_crashed(10_000));
//! cluster.run_for(20_000); // the others time out meanwhile
//! cluster.restart(Node::Coordinator);
//! assert!(cluster.settle(), "{:?}", cluster.violation());
//! # let _ = call;
//! for line in cluster.trace().lines() {
//!     println!("{line}");
//! }
//! ```
//!
//! [`Cluster::crash_at`] names a point of section 9, a node and a [`Death`]; [`Cluster::restart`] brings a node back,
//! [`Cluster::lose_power`] takes what was not forced, also from a node that has restarted and acted.
//! [`Cluster::settle`] ends all faults, brings everything back, waits for quiet and runs the checks of section 10.
//! [`matrix`] has such a script for every cell of section 9 and for every anomaly of a message or call; what they show stands in
//! `golden/`.

#[macro_use]
pub mod trace;

pub mod batch;
mod checks;
mod clocks;
mod cluster;
mod coordinator;
mod deaths;
mod disk;
mod faults;
mod history;
mod lost_tail;
pub mod matrix;
mod network;
mod node;
mod operators;
mod participant;
mod requests;
mod resource;
mod scenario;
mod seen;
mod settle;
mod setup;
mod show;
pub mod sometimes;
mod stops;
mod take_over;
mod workload;

pub use checks::{Violation, invariants};
pub use cluster::{Cluster, Response};
pub use faults::Fault;
pub use node::{Clock, Node};
pub use requests::{Ask, Does, Fate, Transaction};
pub use scenario::{Report, TAKE_OVER_SEEDS, run, run_planted, run_traced};
pub use setup::{Death, Setup, Timing};
pub use sometimes::Sometimes;
pub use take_over::Planted;
