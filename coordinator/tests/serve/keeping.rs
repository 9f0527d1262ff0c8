//! Tests that checkpoints keep unfinished transactions in the log, and drop the rest.

use crate::played::*;

/// How many transactions run while one is in doubt: enough for a dozen checkpoints.
const TRANSACTIONS: u64 = 250;

#[tokio::test]
async fn one_in_doubt_over_many_checkpoints_is_kept_and_keeps_nothing_else() {
    let (coordinator, mut a) = start().await;
    let mut absent = coordinator.join("absent", 1).await;
    let (owed, told) = coordinator.decide("OWED", &mut absent, Vote::Yes).await;
    assert_eq!(told.outcome(), Outcome::Committed);
    drop(absent);
    for number in 0..TRANSACTIONS {
        coordinator.commit(&format!("T{number}"), &mut a).await;
    }
    let coordinator = coordinator.restart().await;
    let replayed = coordinator.ready.replayed;
    assert!(
        replayed <= 2 * CHECKPOINT_RECORDS,
        "{replayed} records are replayed after {TRANSACTIONS} transactions"
    );
    assert_eq!(
        coordinator.get("OWED").await.state(),
        TransactionState::Committing
    );
    assert_eq!(coordinator.get("T0").await.outcome(), Outcome::Committed);
    let mut absent = coordinator.join("absent", 2).await;
    absent.commit(owed).await;
    coordinator.stop().await;
}
