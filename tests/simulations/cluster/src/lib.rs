//! Simulates a whole cluster in one thread, driven by a seed: the production state machines and ledger core, with
//! simulated disks, network, clocks and callers.
//!
//! *What it covers.* Production code makes every decision: both machines of covenant-rules, and the ledger's records,
//! holds, effects, replay and checkpoint fold. `checks` has a checker for each invariant of section 10. The same seed
//! gives the same run. The faults are:
//! * records are lost or corrupted, forces fail, and disks are lost or lose the end of a log;
//! * nodes die at any point, and clocks jump;
//! * messages are late, lost, repeated or from a replaced session;
//! * operators decide by hand, and retention runs out of room;
//! * from [`MIXED_SEEDS`] on, both presumptions share one log, whose outcomes often expire within a second;
//! * from [`TAKE_OVER_SEEDS`] on, a standby takes the log from a coordinator that is still running.
//!
//! *What it does not cover.* The two drivers, gRPC, the frame codec, the journal on sled, real disks and threads.
//! Durability is as `disk` models it. A participant's checkpoint is built by replaying its durable records, whereas the
//! server updates that fold continuously.
//!
//! *Scripts.* A test that needs one specific scenario drives a [`Cluster`] by hand:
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
//! [`Cluster::crash_at`] takes a node, a crash point of section 9 and a [`Death`]; [`Cluster::restart`] brings a node
//! back. [`Cluster::lose_power`] removes unforced records, even from a node that has restarted and acted on them.
//! [`Cluster::settle`] ends all faults, restarts every node, waits until the cluster is idle and runs the checks of
//! section 10. [`matrix`] has such a script for every cell of section 9 and for every anomaly of a message or call.
//! Their transcripts are in `golden/`.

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
pub use scenario::{MIXED_SEEDS, Report, TAKE_OVER_SEEDS, run, run_planted, run_traced};
pub use setup::{Death, Setup, Timing};
pub use sometimes::Sometimes;
pub use take_over::Planted;
