//! The statements and round trips that a transaction costs in PostgreSQL.

use covenant_tests::chaos::proxy::Proxy;
use covenant_tests::databases::{ORDERS, STOCK};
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
            "BEGIN | SELECT | SELECT | INSERT | COMMIT",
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
    let wire = Wire::start(databases.orders.address).await?;
    let line = Proxy::start(databases.coordinator.launch().address()).await?;
    let urls = [databases.orders.url_at(wire.address()), databases.stock.url()];
    let service = Service::start_with(stage.language, line, None, urls).await?;
    let mut keys = 0;
    for (case, expected) in expected(stage.language).into_iter().enumerate() {
        // A new connection and a pool's check of an idle one send more.
        eventually(async || {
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
