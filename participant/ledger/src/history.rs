//! Lists the steps of sagas that committed here, sorted by id, for a coordinator that lost its log.
//!
//! The ledger's own index finds whole ids only. So the first question reads all entries into a sorted index, later ones add what
//! is new, and the index is dropped when the questions have stopped.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, PoisonError, Weak};
use std::time::Duration;

use covenant_participant::Committed;
use covenant_rules::{TransactionId, UnixMillis};

use crate::error::Error;
use crate::store::{Inner, Ledger};

/// How many entries are read while the folded state is locked.
const ENTRIES_AT_ONCE: u64 = 2_000;
/// How long the index is kept after a period with questions.
const KEEP: Duration = Duration::from_secs(600);

/// The ids of saga steps in the entries below `read`, each with its time.
#[derive(Default)]
pub(crate) struct Steps {
    ids: BTreeMap<Box<str>, UnixMillis>,
    read: u64,
    questions: u64,
}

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
            steps.extend(&ledger.inner)?;
            let from = if after < prefix {
                Bound::Included(&*prefix)
            } else {
                Bound::Excluded(&*after)
            };
            let asked = steps.ids.range::<str, _>((from, Bound::Unbounded));
            let asked = asked.take_while(|(id, _)| id.starts_with(&prefix)).take(limit);
            let committed = |id: &str, time: UnixMillis| {
                let transaction_id = TransactionId::new(id).ok()?;
                Some(Committed {
                    transaction_id,
                    time: Some(time),
                })
            };
            Ok(asked.filter_map(|(id, time)| committed(id, *time)).collect())
        })
        .await
    }
}

impl Steps {
    fn extend(&mut self, inner: &Arc<Inner>) -> Result<(), Error> {
        let end = inner.folded()?.state.entries;
        while self.read < end {
            let (folded, stop) = (inner.folded()?, end.min(self.read + ENTRIES_AT_ONCE));
            for index in self.read..stop {
                if let Some((entry, _)) = folded.entry(index)?
                    && let Some(id) = entry.cause.as_ref().map(|(_, id)| id.as_str())
                    && (id.contains("/do") || id.contains("/undo"))
                {
                    self.ids.insert(id.into(), entry.prepared_at);
                }
            }
            self.read = stop;
        }
        Ok(())
    }
}

async fn drop_when_idle(inner: Weak<Inner>) {
    let mut seen = 0;
    loop {
        tokio::time::sleep(KEEP).await;
        let Some(inner) = inner.upgrade() else { return };
        if let Ok(mut steps) = inner.steps.try_lock() {
            if steps.questions == seen {
                return *steps = Steps::default();
            }
            seen = steps.questions;
        }
    }
}
