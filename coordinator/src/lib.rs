//! The coordinator server: it runs the state machine of `covenant-rules` on a forced log, and serves it over gRPC.
//!
//! | module | what it does |
//! |---|---|
//! | `server`, `life` | start and stop the process; run one period of serving within it. Begin here |
//! | `standby`, `grpc::cluster` | wait for the log on etcd; serve ClusterService, and refuse calls meanwhile |
//! | `config`, `error` | the settings with their bounds; why the server ended |
//! | `recovery` | replays the log into the machine and quarantines damaged records; also encodes every record that is appended |
//! | `restore` | gives a log that was restored from a backup a new lineage, and marks it SUSPECT |
//! | `driver` | the one loop that owns the machine: `handle` reaches it; `requests`, `orders` and `sessions` feed it; `effects` carries out what it asks for; `traced` records spans; `stopping` ends it |
//! | `grpc` | the services `transaction`, `participant` and `operator` |
//! | `grpc::many`, `grpc::listing` | serve ExecuteMany, the stream that callers share; filter and list transactions |
//! | `grpc::operator_views`, `grpc::orders`, `grpc::consequences` | answer operators' queries; check an order (`driver::orders` gives and audits it); describe what it would do |
//! | `grpc::convert`, `grpc::page` | validate requests and build wire types; page sizes and tokens |
//! | `grpc::partial_messages`, `grpc::unread_pages` | limit the memory that peers can hold |
//! | `outbox`, `answers` | queue outgoing frames: for a participant; for a stream of callers |
//! | `refusal` | builds the gRPC status of every refusal |
//! | `archive` | keeps finished outcomes, found by the caller's id or, through `attempts`, by xid |
//! | `feed` | keeps events from the request to the end of their retention, and consumers' positions and dead letters |
//! | `grpc::events`, `grpc::subscription`, `grpc::feed_orders` | serve EventService; stream the feed to one subscriber; check operators' orders about consumers |
//! | `sagas`, `actions` | keep the sagas' machine on the journal; deliver actions to services |
//! | `driver::sagas`, `driver::steps` | step that machine; run a saga's step as a transaction or an action |
//! | `grpc::sagas`, `grpc::saga_listing`, `grpc::actions` | serve SagaService; its lists; ActionService |
//! | `damage` | tracks archived outcomes that do not decode; unrelated to heuristic damage |
//! | `unconfirmed` | tracks the aborts that participants have not confirmed; defines `Reported`, a transaction as callers and operators see it |
//! | `needs` | finds what needs an operator |
//! | `etag` | hashes the state that an operator looked at |
//! | `tally`, `monitor` | count what the loop does; report metrics and readiness |
//! | `crash` | ends the process at a named crash point, for tests |
//! | `clock` | reads the wall clock |
//!
//! Section numbers and rule names in comments, such as "section 5", R3 or Q1, are those of `docs/reference/protocol.md`.
//!
//! *Architecture invariant:* nothing that must finish lives in a handler. A handler puts an input into the
//! loop and waits for the answer; a caller that goes away changes nothing.

mod actions;
mod answers;
mod append;
mod archive;
mod clock;
pub mod config;
mod crash;
mod damage;
mod deprecated;
mod driver;
mod error;
mod etag;
mod feed;
mod grpc;
mod life;
mod monitor;
mod needs;
mod outbox;
mod questions;
mod recovery;
mod refusal;
mod reply;
mod restore;
mod sagas;
mod server;
mod services;
mod sightings;
mod standby;
mod tally;
mod unconfirmed;

pub use config::Config;
#[allow(deprecated)]
pub use deprecated::{serve, serve_reporting, serve_retaining};
pub use driver::Unfinished;
pub use error::Error;
pub use life::{Listeners, Ready};
pub use restore::renew_lineage;
pub use server::{Setup, serve_with};
