//! Reads several databases at one moment (protocol.md, section 18). It runs in the reader's process, not in the
//! agent's.
//!
//! The coordinator pauses commits for a moment, which is a *hold*. Each agent then writes a random *stamp*, and a
//! snapshot that has the stamp is of the right database and time. Nothing that was opened during a hold is returned
//! unless the coordinator has confirmed that the hold lasted.

mod adoption;
mod copies;
mod points;
mod query;
mod reader;
mod unmet;

use std::time::Duration;

use covenant_client::{Operators, UnixMillis};
use covenant_proto::v1::{HoldCommitsRequest, Stamp};
use futures_util::future::join_all;

pub use crate::servers::need::Need;
pub use adoption::Adoption;
pub use copies::{Contents, Server, analyze, signature};
pub use points::{Marker, Point, Recovered};
pub use query::{MAX_RESULT_BYTES, Rows};
pub use reader::Reader;
pub use unmet::unmet;

/// How long the coordinator and the agents may be away, as during a takeover, or busy with other readers.
const PATIENCE: Duration = Duration::from_secs(16);

/// How many holds may break before a reader gives up. Each of them has delayed commits.
const MAX_TRIES: u32 = 3;

/// Why there is no snapshot, or no result.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The coordinator refused the hold or did not confirm it.
    #[error(transparent)]
    Hold(#[from] covenant_client::Error),
    /// This database could not be reached, or refused a statement.
    #[error("{0}: {1}")]
    Database(String, crate::Error),
    /// This database's snapshot lacks the stamp.
    #[error(
        "{0}: the URL leads to another database than its agent's, or to a replica that lags; give the agent's database"
    )]
    NoStamp(String),
}

/// Who asks a coordinator for holds, and how long they may last.
pub struct Holder {
    /// The coordinator.
    pub operators: Operators,
    /// The name for the audit log.
    pub actor: String,
    /// The reason for the audit log.
    pub reason: String,
    /// The longest time for which commits wait; at most 5 s.
    pub max_hold: Duration,
}

impl Holder {
    /// Gives all readers a snapshot of the same moment, and returns that moment. Their earlier snapshots end.
    ///
    /// # Errors
    /// The readers must not be queried after an error.
    pub async fn open(&self, readers: &mut [Reader]) -> Result<UnixMillis, Error> {
        let names = Vec::from_iter(readers.iter().map(|reader| reader.name().to_owned()));
        let open = async |stamps: Vec<Stamp>| {
            // None is cancelled, so that each connection can be used for the next try.
            let pairs = readers.iter_mut().zip(stamps);
            let all = join_all(pairs.map(|(reader, stamp)| reader.begin(stamp.value))).await;
            all.into_iter().collect::<Result<(), Error>>()
        };
        Ok(self.during_hold(names, open).await?.0)
    }

    /// Runs `open` during a hold, with the databases' stamps in their order. If the hold breaks, it drops the result and
    /// begins again. It returns the moment too.
    ///
    /// # Errors
    /// The coordinator's refusal, or else the error of `open`.
    pub async fn during_hold<T, E: From<covenant_client::Error>>(
        &self,
        databases: Vec<String>,
        mut open: impl AsyncFnMut(Vec<Stamp>) -> Result<T, E>,
    ) -> Result<(UnixMillis, T), E> {
        let (request, mut tries) = (self.request(databases), 1);
        loop {
            let once = async {
                let hold = self.operators.hold_commits(&request, PATIENCE).await?;
                let opened = open(hold.stamps).await;
                self.operators.release_commits(&hold.hold_id, PATIENCE).await?;
                let moment = hold.moment.as_ref().and_then(covenant_client::from_timestamp);
                Ok(opened.map(|opened| (moment.unwrap_or_default(), opened)))
            };
            match once.await {
                Err(covenant_client::Error::Refused(why))
                    if why.reason == "HOLD_BROKEN" && tries < MAX_TRIES =>
                {
                    tries += 1
                }
                result => return result?,
            }
        }
    }

    /// The request for a hold of these databases.
    #[must_use]
    pub fn request(&self, databases: Vec<String>) -> HoldCommitsRequest {
        HoldCommitsRequest {
            actor: self.actor.clone(),
            reason: self.reason.clone(),
            databases,
            max_hold: Some(self.max_hold.try_into().unwrap_or_default()),
        }
    }
}
