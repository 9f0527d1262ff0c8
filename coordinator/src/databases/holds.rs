//! Keeps what waits for the hold of a snapshot, and the streams on which agents are asked for stamps.

use std::collections::BTreeMap;

use covenant_proto::v1::ServeStampsRequest;
use covenant_rules::Name;
use tokio::sync::{mpsc, oneshot};

/// Takes the stamp that an agent is to write, or 0, and the place for its answer.
pub(crate) type Stamper = mpsc::Sender<(i64, oneshot::Sender<ServeStampsRequest>)>;

#[derive(Default)]
pub(crate) struct Holds {
    pub(crate) stampers: BTreeMap<Name, Stamper>,
    /// The id and the databases of the latest hold.
    pub(crate) latest: (u64, Vec<Name>),
    /// Who waits until the databases have all decided commits. It is dropped if the hold ends before that.
    pub(crate) waiter: Option<oneshot::Sender<()>>,
    /// The sagas' actions that are sent when the hold ends (N2). A run has at most one.
    pub(crate) actions: Vec<covenant_saga::Call>,
    /// The calls whose answers wait for the end of the hold.
    pub(crate) answers: Vec<oneshot::Sender<()>>,
}
