//! Tests the harness's module `wait`.

use anyhow::ensure;
use anyhow::{Result, anyhow};
use covenant_tests::wait::*;
use std::time::Duration;

#[tokio::test]
async fn a_condition_that_comes_true_gives_its_value() {
    let mut looks = 0;
    let value = wait_until("three looks", Duration::from_secs(10), async || {
        looks += 1;
        ensure!(looks >= 3, "only {looks}");
        Ok(looks)
    });
    assert_eq!(value.await.unwrap(), 3);
}

#[tokio::test]
async fn a_deadline_says_what_was_waited_for_and_why_it_did_not_hold() {
    let never = wait_until("the moon", Duration::from_millis(20), async || -> Result<()> {
        Err(anyhow!("it is cloudy"))
    });
    let error = format!("{:#}", never.await.unwrap_err());
    assert!(
        error.contains("for the moon") && error.contains("it is cloudy"),
        "{error}"
    );
    let stuck = wait_until("an answer", Duration::from_millis(20), async || -> Result<()> {
        std::future::pending().await
    });
    assert!(stuck.await.unwrap_err().to_string().contains("for an answer"));
}
