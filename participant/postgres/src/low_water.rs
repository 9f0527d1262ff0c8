//! Deletes the rows of finished branches below the coordinator's low-water mark (protocol.md, section 6).
//!
//! Almost every frame carries a mark, so marks are only noted in memory. After a number of commits, one transaction
//! stores the mark and deletes the rows below it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use covenant_rules::{Floor, Lineage};
use deadpool_postgres::ClientWrapper as Connection;
use uuid::Uuid;

use crate::Error;
use crate::branches::see;
use crate::sql::{execute, query, signed};

/// The number of commits after which the rows below the low-water mark are deleted.
pub(crate) const FLOOR_ROWS: usize = 256;

#[derive(Default)]
struct State {
    highest: BTreeMap<Lineage, Floor>,
    rows: usize,
}

/// The highest low-water marks received, and the number of commits since the last deletion.
pub(crate) struct LowWaterMarks {
    state: Mutex<State>,
    due_after: usize,
}

impl LowWaterMarks {
    /// `rows` is the number of committed rows found at start-up.
    pub(crate) fn new(rows: usize, due_after: usize) -> Self {
        let highest = BTreeMap::new();
        Self {
            state: Mutex::new(State { highest, rows }),
            due_after,
        }
    }

    /// Counts a commit.
    pub(crate) fn count(&self) {
        self.lock().rows += 1;
    }

    /// Notes a low-water mark. Returns all marks if it is time to delete.
    pub(crate) fn raise(&self, lineage: Lineage, floor: Floor) -> Option<BTreeMap<Lineage, Floor>> {
        let mut state = self.lock();
        let known = state.highest.entry(lineage).or_default();
        *known = floor.max(*known);
        if state.rows < self.due_after {
            return None;
        }
        state.rows = 0;
        Some(state.highest.clone())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Stores these low-water marks and deletes the rows below them, in one transaction.
pub(crate) async fn delete_below(
    connection: &Connection,
    marks: BTreeMap<Lineage, Floor>,
) -> Result<(), Error> {
    const BELOW: &str =
        "substring(xid FOR 16) = $1 AND (substring(xid FROM 17 FOR 8), substring(xid FROM 33)) < ($2, $3)";
    // The mark does not wait for ABORTs. So keep the rows that an ABORT still needs to detect a manual commit.
    let committed = format!(
        "DELETE FROM covenant.committed c WHERE {BELOW} \
         AND NOT EXISTS (SELECT FROM covenant.announced a WHERE a.xid = c.xid) \
         AND NOT EXISTS (SELECT FROM covenant.heuristic h WHERE h.xid = c.xid AND NOT h.forgotten) RETURNING position"
    );
    let by_hand = format!("DELETE FROM covenant.heuristic WHERE forgotten AND {BELOW}");
    let keep = "INSERT INTO covenant.floor VALUES ($1, $2, $3) ON CONFLICT (lineage) DO UPDATE \
                SET counter = excluded.counter, seq = excluded.seq \
                WHERE (covenant.floor.counter, covenant.floor.seq) < (excluded.counter, excluded.seq)";
    connection.batch_execute("BEGIN").await?;
    for (lineage, floor) in marks {
        let whose = lineage.0.to_be_bytes();
        let counter = floor.counter.to_be_bytes();
        let seq = floor.seq.to_be_bytes();
        let below: [&(dyn tokio_postgres::types::ToSql + Sync); 3] = [&&whose[..], &&counter[..], &&seq[..]];
        let gone = query(connection, &committed, &below).await?;
        if let Some(position) = gone.iter().map(|row| row.get::<_, i64>(0)).max() {
            see(connection, lineage, position).await?;
        }
        execute(connection, &by_hand, &below).await?;
        let (counter, seq) = (signed(floor.counter), signed(floor.seq));
        execute(connection, keep, &[&Uuid::from_u128(lineage.0), &counter, &seq]).await?;
    }
    Ok(connection.batch_execute("SELECT 1; COMMIT").await?)
}
