//! Uses the released names that today's code has replaced.

use std::future::pending;

use covenant_coordinator::config::Retention;
use covenant_coordinator::{Config, Error, Listeners, Ready, Setup, Unfinished};
use covenant_coordinator::{serve, serve_reporting, serve_retaining, serve_with};
use covenant_fault::CrashPlan;
use covenant_journal::{Checkpoint, FeedUpdate, Journal};
use covenant_rules::coordinator::Fold;
use covenant_rules::orders::{DoorAt, KeptAt, NamelessAt};
use covenant_rules::{Backoff, Record, Xid};
use tokio::net::TcpListener;
use tokio::sync::watch::Receiver;

async fn coordinator(
    config: fn() -> Config,
    bind: fn() -> TcpListener,
    retention: Receiver<Retention>,
) -> Result<(), Error> {
    let (crash, ready) = (CrashPlan::default, |_: Ready| {});
    serve(config(), bind(), crash(), ready, pending()).await?;
    serve_retaining(config(), bind(), crash(), ready, pending(), retention.clone()).await?;
    let _: Vec<Unfinished> = serve_reporting(config(), bind(), crash(), ready, pending(), retention).await?;
    let listeners = Listeners {
        grpc: bind(),
        metrics: Some(bind()),
    };
    let _: Vec<Unfinished> = serve_with(config(), listeners, Setup::default(), ready, pending()).await?;
    Ok(())
}

fn checkpoints(journal: &Journal) -> Result<(), covenant_journal::Error> {
    let checkpoint = || Checkpoint {
        lsn: 0_u64,
        records: covenant_journal::Records::default(),
        archive: vec![vec![0_u8]],
        archive_drop_before: 0_u64,
    };
    let update = || FeedUpdate {
        items: vec![bytes::Bytes::new()],
        drop_before: 0_u64,
    };
    journal.checkpoint(checkpoint())?;
    journal.checkpoint_with_feed(checkpoint(), update())?;
    journal.checkpoint_with_sagas(checkpoint(), update(), update())
}

fn histograms(of_journal: covenant_journal::Spreads) -> [covenant_journal::Spread; 2] {
    let mut own = covenant_monitor::Spread {
        counts: [0_u64; covenant_monitor::PLACES],
        sum: 0_u64,
    };
    own.add(0_u64);
    let empty = covenant_journal::Spread {
        counts: [0_u64; covenant_journal::SPREAD_PLACES],
        sum: 0_u64,
    };
    [empty, of_journal.force_us]
}

fn backoff(xid: Xid) -> u64 {
    Backoff {
        base_ms: 0_u64,
        cap_ms: 0_u64,
    }
    .pause(xid, "", 0_u32)
}

fn durable_state(record: Record) -> Fold {
    let mut fold = Fold::default();
    fold.apply(record);
    fold
}

/// Variants can be imported from an enum, but not from an alias of one.
fn states() -> (DoorAt, KeptAt, NamelessAt) {
    use {DoorAt::*, KeptAt::*, NamelessAt::*};
    (Drained, Same, Waiting)
}
