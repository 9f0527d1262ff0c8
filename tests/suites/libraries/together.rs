//! Sends one transaction through the services of all four languages.

use covenant_tests::prelude::*;
use futures_util::future::try_join_all;

use crate::script::{Script, write};
use crate::service::{Language, Service};
use crate::shop::Shop;

const ORDER: [Language; 4] = [Language::Java, Language::Go, Language::Python, Language::Rust];
const LABELS: [&str; 4] = ["java", "go", "python", "rust"];

#[tokio::test]
async fn a_transaction_goes_from_java_to_go_to_python_to_rust() -> Result<()> {
    let mut shop = Shop::start().await?;
    let services =
        try_join_all(ORDER.map(|language| Service::start(language, &shop.databases, None))).await?;
    let played = play(&mut shop, &services).await;
    played.with_context(|| Vec::from_iter(services.iter().map(|service| service.process.tail())).join("\n"))
}

async fn play(shop: &mut Shop, services: &[Service]) -> Result<()> {
    for (failing, label) in LABELS.iter().enumerate() {
        services[0]
            .run(&script(services, Some(failing)))
            .is("failed")
            .await?;
        (shop.settles().await).with_context(|| format!("after a failure in {label}"))?;
    }
    services[0].run(&script(services, None)).is("committed").await?;
    shop.gained(&LABELS).await?;
    shop.bob_got(1).await?;
    shop.published("last").await
}

/// Each service writes and calls the next one. The failing one fails last, when all behind it have prepared.
fn script(services: &[Service], failing: Option<usize>) -> Script {
    let mut script = Script::default();
    for (depth, label) in LABELS.iter().enumerate().rev() {
        script = match services.get(depth + 1) {
            Some(next) => write(label).call(&next.join_url(), script),
            None => write(label).pay(1).emit("last"),
        };
        if failing == Some(depth) {
            script = script.fail();
        }
    }
    script
}
