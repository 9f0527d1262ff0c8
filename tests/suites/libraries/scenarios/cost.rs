//! The statements and round trips that a transaction costs.

use covenant_tests::databases::{Kind, ORDERS, STOCK};
use covenant_tests::faults::proxy::Proxy;
use covenant_tests::prelude::*;

use super::Stage;
use crate::script::{only, write};
use crate::service::{Language, Service};
use crate::wire::Wire;

/// What each library sends around one INSERT: alone, as the first of two databases, as the second, and alone with a key.
fn expected(language: Language) -> [&'static str; 4] {
    match language {
        Language::Go => [
            "BEGIN | INSERT | COMMIT",
            "BEGIN | INSERT | SELECT | SELECT PREPARE",
            "BEGIN SELECT | INSERT | SELECT PREPARE",
            "BEGIN SELECT SELECT | INSERT | COMMIT",
        ],
        Language::Java => [
            "BEGIN INSERT | COMMIT",
            "BEGIN INSERT | SELECT | SELECT PREPARE",
            "BEGIN SELECT | INSERT | SELECT PREPARE",
            "BEGIN SELECT INSERT | INSERT | COMMIT",
        ],
        Language::Python => [
            "BEGIN | INSERT | COMMIT",
            "BEGIN | INSERT | SELECT | SELECT PREPARE",
            "BEGIN | SELECT | INSERT | SELECT PREPARE",
            "BEGIN SELECT | SELECT | INSERT | COMMIT",
        ],
        Language::Rust => [
            "BEGIN SET | INSERT | SELECT COMMIT",
            // It does not wait for the answer to a late announcement.
            "BEGIN SET | INSERT | SELECT SELECT PREPARE",
            "BEGIN SET SELECT | INSERT | SELECT PREPARE",
            "BEGIN SET SELECT SELECT SELECT | | INSERT | SELECT COMMIT",
        ],
    }
}

pub(super) async fn a_branch_sends_exactly_these_statements(stage: &mut Stage) -> Result<()> {
    let databases = &stage.shop.databases;
    let mut wire = Wire::default();
    let line = Proxy::start(databases.coordinator.launch().address()).await?;
    let urls = [wire.connect(&databases.orders).await?, databases.stock.url()];
    let service = Service::start_with(stage.language, line, None, urls).await?;
    let mut keys = 0;
    for (case, expected) in expected(stage.language).into_iter().enumerate() {
        wire.settles(async || {
            for _ in 0..3 {
                keys += 1;
                let (script, in_stock) = match case {
                    0 => (only(ORDERS, "cost"), false),
                    1 => (write("cost"), true),
                    2 => (only(STOCK, "cost").insert(ORDERS, "cost"), true),
                    _ => (only(ORDERS, "cost").key(&format!("cost {keys}")), false),
                };
                service.run(&script.default_timeout()).is("committed").await?;
                stage.shop.expect_in(ORDERS, "cost");
                if in_stock {
                    stage.shop.expect_in(STOCK, "cost");
                }
                let sent = wire.take();
                ensure!(sent == expected, "case {case} sent {sent}, and not {expected}");
            }
            Ok(())
        })
        .await?;
    }
    stage.shop.settles().await
}

/// The round trips of one INSERT in each database until both are prepared, with PostgreSQL first and with MariaDB first.
/// MySQL takes no block of statements, so it needs more.
fn expected_waits(language: Language, stock: Kind) -> [usize; 2] {
    match (language, stock) {
        (Language::Go, Kind::Mariadb) => [9, 8],
        (Language::Go, _) => [15, 14],
        (Language::Java, Kind::Mariadb) => [8, 8],
        (Language::Java, _) => [13, 13],
        (Language::Python, Kind::Mariadb) => [10, 10],
        (Language::Python, _) => [14, 14],
        (Language::Rust, _) => [5, 5],
    }
}

pub(super) async fn the_announcements_share_their_round_trips(stage: &mut Stage) -> Result<()> {
    let databases = &stage.shop.databases;
    let mut wire = Wire::default();
    let urls = [
        wire.connect(&databases.orders).await?,
        wire.connect(&databases.stock).await?,
    ];
    let line = Proxy::start(databases.coordinator.launch().address()).await?;
    let service = Service::start_with(stage.language, line, None, urls).await?;
    let scripts = [write("waits"), only(STOCK, "waits").insert(ORDERS, "waits")];
    for (script, expected) in scripts
        .into_iter()
        .zip(expected_waits(stage.language, databases.stock.kind))
    {
        let script = script.default_timeout();
        wire.settles(async || {
            let before = wire.waits();
            service.run(&script).is("committed").await?;
            stage.shop.expect_in(ORDERS, "waits");
            stage.shop.expect_in(STOCK, "waits");
            let waits = wire.waits() - before;
            ensure!(waits == expected, "{waits} round trips, and not {expected}");
            Ok(())
        })
        .await?;
    }
    stage.shop.settles().await
}
