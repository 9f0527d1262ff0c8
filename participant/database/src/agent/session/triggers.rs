//! Carries out the reads and the report by which [`crate::stored::triggers`] finds the commits that a new trigger may have missed.

use covenant_agent::BranchId;
use covenant_agent::progress::MAX_RELEASED;
use futures_util::FutureExt;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::work::Work;
use crate::Error;
use crate::servers::connection::Connection;
use crate::stored::triggers::{LOOK_PERIOD, Look};

impl Work<'_> {
    /// Runs the statement that commits this branch, and watches for triggers until it is answered.
    pub(super) async fn commit<T>(
        &self,
        branch: &BranchId,
        statement: impl AsyncFnOnce(&mut Connection) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let Some(triggers) = self.triggers else {
            return self.write(statement).await;
        };
        let commit = async |connection: &mut Connection| triggers.commit(connection, branch, statement).await;
        let (pending, mut end) = oneshot::channel::<()>();
        let commit = self.write(commit).inspect(|_| drop(pending));
        // A tool can create its triggers behind a slow statement, and drop them before the sweep. A look is never
        // cancelled, because that would lose its connection.
        let watch = async {
            while timeout(LOOK_PERIOD, &mut end).await.is_err() {
                if let Some(_turn) = triggers.turn_to_watch(branch) {
                    // The sweep says why it fails.
                    let _ = self.pool.with(async |other| triggers.look(other).await).await;
                }
            }
        };
        tokio::join!(commit, watch).0
    }

    /// Checks the commits since the last sweep, and reports those that a trigger may have missed.
    pub(super) async fn report_untriggered(&self) -> Result<(), Error> {
        let Some(triggers) = self.triggers.filter(|triggers| triggers.lock().has_commits()) else {
            return Ok(());
        };
        let look = self.pool.with(Look::take).await?;
        let missed = triggers.lock().judge(&look);
        for branches in missed.chunks(MAX_RELEASED) {
            self.coordinator
                .report_untriggered(&self.tables.ids(branches))
                .await?;
            triggers.lock().forget(branches);
        }
        // An agent that rests would not sweep again.
        if triggers.lock().has_commits() {
            self.activity.note();
        }
        Ok(())
    }
}
