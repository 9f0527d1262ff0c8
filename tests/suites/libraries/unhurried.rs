//! Shows that a transaction with one database has no deadline. That takes over a minute, so all libraries do it at once.

use covenant_tests::databases::{ORDERS, STOCK};
use covenant_tests::prelude::*;
use futures_util::future::try_join_all;

use crate::contract;
use crate::script::{only, write};
use crate::service::{Language, Service};
use crate::shop::Shop;
use crate::traps::Trap;

#[tokio::test]
async fn a_transaction_with_one_database_outlasts_the_longest_timeout() -> Result<()> {
    let mut shop = Shop::start().await?;
    // A service waits for a minute at most, so there are two waits.
    let half = Duration::from_millis(contract::number("longest timeout")? / 2 + 500);
    let play = async |service: &Service, [first, last]: [&str; 2]| {
        let mut traps = [Trap::new().await?, Trap::new().await?];
        let script = only(first, "unhurried").wait(&traps[0].url).wait(&traps[1].url);
        let mut running = service.run_within(&script.insert(last, "unhurried").default_timeout(), half * 4);
        for trap in &mut traps {
            let held = running.reaches(trap.hold()).await?;
            tokio::time::sleep(half).await;
            held.release().await?;
        }
        match first == last {
            true => running.is("committed").await,
            false => running.fails_with("DEADLINE_EXCEEDED").await,
        }
    };
    let languages = [Language::Go, Language::Java, Language::Python, Language::Rust];
    let services =
        try_join_all(languages.map(|language| Service::start(language, &shop.databases, None))).await?;
    let mut plays = Vec::new();
    for service in &services {
        // The library then knows the coordinator, so a branch in MySQL has an id with a real deadline.
        service
            .run(&write("unhurried").default_timeout())
            .is("committed")
            .await?;
        plays.extend([[ORDERS, ORDERS], [STOCK, STOCK], [STOCK, ORDERS]].map(|order| play(service, order)));
    }
    try_join_all(plays).await?;
    shop.gained(&["unhurried"; 12]).await
}
