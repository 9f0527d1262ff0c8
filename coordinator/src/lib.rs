//! The coordinator server: the rules' machine, the forced log and the sessions, behind gRPC.
//!
//! | module | what it does |
//! |---|---|
//! | `server` | starts and stops everything; begin here |
//! | `config`, `error` | the settings with their bounds; why the server ended |
//! | `recovery` | replays the log into the machine |
//! | `restore` | gives a log that was restored from a backup a new lineage |
//! | `driver` | the one loop that owns the machine: `handle` reaches it; `requests`, `orders` and `sessions` feed it; `effects` carries out what it asks for; `traced` records spans; `stopping` ends it |
//! | `grpc` | the services `transaction` (with `many`, `listing`), `participant` and `operator` (with `operator_views`, `orders`, `consequences`); their helpers `convert` and `page`; the limits `connections`, `partial_messages` and `unread_pages` |
//! | `outbox`, `answers` | queue outgoing frames: for a participant; for a stream of callers |
//! | `refusal` | builds the gRPC status of every refusal |
//! | `archive`, `damage` | keep finished outcomes, found by id or through the index `attempts`; track those that do not decode |
//! | `unconfirmed` | tracks the aborts that participants have not confirmed |
//! | `needs` | finds what needs an operator |
//! | `etag` | hashes the state that an operator looked at |
//! | `tally`, `monitor` | count what the loop does; report metrics and readiness |
//! | `crash` | ends the process at a named crash point, for tests |
//! | `clock` | reads the wall clock |
//!
//! *Architecture invariant:* nothing that must finish lives in a handler. A handler puts an input into the
//! loop and waits for the answer; a caller that goes away changes nothing.

mod answers;
mod archive;
mod clock;
pub mod config;
mod crash;
mod damage;
mod driver;
mod error;
mod etag;
mod grpc;
mod monitor;
mod needs;
mod outbox;
mod recovery;
mod refusal;
mod restore;
mod server;
mod tally;
mod unconfirmed;

pub use config::Config;
pub use driver::Unfinished;
pub use error::Error;
pub use restore::renew_lineage;
pub use server::{Listeners, Ready, serve, serve_reporting, serve_retaining};
