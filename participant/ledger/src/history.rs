//! Lists the steps of sagas that committed here, sorted by id, for a coordinator that lost its log.
//!
//! The ledger's own index finds whole ids only. So the first question reads all entries into a sorted index, later ones add what
//! is new, and the index is dropped when the questions have stopped.

use std::sync::{Arc, PoisonError, Weak};
use std::time::Duration;

use covenant_participant::Committed;

use crate::error::Error;
use crate::step_index::StepIndex;
use crate::store::{Inner, Ledger};

/// How many entries are read while the durable state is locked.
const ENTRIES_AT_ONCE: u64 = 2_000;
/// How long the index is kept after a period with questions.
const KEEP: Duration = Duration::from_secs(600);

impl Ledger {
    pub(crate) async fn saga_steps(
        &self,
        prefix: String,
        after: String,
        limit: usize,
    ) -> Result<Vec<Committed>, Error> {
        // A commit leaves the branches in doubt before it is durable, and only durable entries can be read.
        let appended = self.inner.change(|live| live.appended());
        self.inner.wait_durable(appended).await;
        self.read(move |ledger| {
            let mut steps = ledger.inner.steps.lock().unwrap_or_else(PoisonError::into_inner);
            steps.questions += 1;
            if steps.questions == 1 {
                tokio::spawn(drop_when_idle(Arc::downgrade(&ledger.inner)));
            }
            let end = ledger.inner.durable()?.state.entries;
            while steps.read < end {
                let stop = end.min(steps.read + ENTRIES_AT_ONCE);
                steps.extend(&*ledger.inner.durable()?, stop)?;
            }
            Ok(steps.list(&prefix, &after, limit))
        })
        .await
    }
}

async fn drop_when_idle(inner: Weak<Inner>) {
    let mut seen = 0;
    loop {
        tokio::time::sleep(KEEP).await;
        let Some(inner) = inner.upgrade() else { return };
        if let Ok(mut steps) = inner.steps.try_lock() {
            if steps.questions == seen {
                return *steps = StepIndex::default();
            }
            seen = steps.questions;
        }
    }
}
