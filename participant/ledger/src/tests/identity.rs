//! A start is refused, before it writes, if the log has lost its end or belongs to another ledger.

use covenant_journal::Image;

use super::support::*;

fn named(name: &str) -> Options {
    Options {
        name: covenant_rules::Name::new(name).ok(),
        ..Options::default()
    }
}

async fn refusal(image: &MemoryImage, name: &str) -> Error {
    let before = image.applies();
    let error = open_with(image, named(name)).await.err().unwrap();
    assert_eq!(image.applies(), before, "a refused start wrote something");
    error
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_ends_below_what_was_forced_is_refused_at_every_start() {
    let (ledger, image) = ledger().await;
    let last = ledger.journal().durable_lsn();
    ledger.close().unwrap();
    image.note_end(last + 2).unwrap();
    for _ in 0..2 {
        let gone = format!("records {} to {} are lost", last + 1, last + 2);
        says(refusal(&image, "bank-a").await, &gone);
    }
    image.note_end(last).unwrap();
    assert_eq!(balance(&open(&image).await, "alice"), (500, 0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_keeps_the_first_name_that_it_is_opened_with() {
    for first in [named("bank-a"), Options::default()] {
        let image = MemoryImage::new();
        let first = open_with(&image, first).await.unwrap();
        first.close().unwrap();
        for checkpoints in [false, true] {
            let ledger = open_with(&image, named("bank-a")).await.unwrap();
            assert_eq!(ledger.lineage(), first.lineage());
            if checkpoints {
                checkpoint(&ledger).await;
            }
            restart(ledger, &image).await.close().unwrap();
            says(
                refusal(&image, "bank-b").await,
                "not to bank-b; start it as bank-a",
            );
        }
    }
}
