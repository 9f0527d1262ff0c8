//! Searches, paging and users' text.

use jiff::Timestamp;

use super::*;

#[tokio::test]
async fn a_hold_names_the_participant_that_it_waits_for() -> Result<()> {
    let (mut cluster, anne) = served().await?;
    cluster.ledger_b.process().pause()?;
    let _caller = cluster.send(Transfer::new("T", 150).within(3 * WAIT_LIMIT).transaction());
    let advice = ["the vote of ledger-b", "aborts by itself at its deadline"];
    eventually(async || anne.sees("/", &advice).await).await?;
    let shown = cluster.json(0, "tx show T").await?;
    let [began, deadline] = ["timeline.0.time", "deadline"].map(|key| shown.text(key));
    let left = deadline?.parse::<Timestamp>()?.duration_since(began?.parse()?);
    ensure!(left.unsigned_abs() == 3 * WAIT_LIMIT, "{shown}");
    anne.sees("/transaction?id=T", &["Deadline", shown.text("deadline")?])
        .await?;
    anne.sees("/order?do=abort&id=T", &["alice -1.50 THB"]).await
}

#[tokio::test]
async fn lists_come_in_pages_and_markup_stays_text() -> Result<()> {
    let (cluster, anne) = served().await?;
    let transfers = Vec::from_iter((0..60).map(|at| Transfer::new(format!("\"><b>&{at}."), 1).completed()));
    futures_util::future::try_join_all(transfers.iter().map(|one| cluster.commits(one))).await?;
    cluster.commits(&Transfer::new("other", 1)).await?;
    let first = anne.get("/transactions?q=%3Cb%3E").await?;
    let second = anne
        .get(&format!(
            "/transactions?{}",
            values(&first, "href=\"/transactions?")[0]
        ))
        .await?;
    let ids = [&first, &second].map(|page| values(page, "href=\"/transaction?"));
    ensure!(
        ids[0].len() == 50 && std::collections::BTreeSet::from_iter(ids.concat()).len() == 60,
        "{ids:?}"
    );
    let one = anne.get(&format!("/transaction?{}", ids[0][0])).await?;
    let meaning = covenant("explain committed").json(0).await?["states"][0]["meaning"].take();
    contains(&one, &[meaning.as_str().context("no sentence")?])?;
    for page in [first, one, anne.ask(400, "/transactions?age=%3Cb%3E", "").await?] {
        ensure!(page.contains("&#60;b&#62;") && !page.contains("<b>"), "{page}");
    }
    cluster
        .execute(&Transfer::new("poor", 2 * OPENING))
        .await?
        .is("ABORTED")?;
    for (query, expected) in [
        ("state=aborted", 1),
        ("q=o&state=committed", 1),
        ("q=o&participant=ledger-a", 2),
        ("reason=insufficient_funds", 1),
        ("age=1h", 0),
    ] {
        let found = values(
            &anne.get(&format!("/transactions?{query}")).await?,
            "href=\"/transaction?",
        );
        ensure!(found.len() == expected, "{query}: {found:?}");
    }
    let found = cluster.json(0, "tx list --id-contains the").await?;
    ensure!(
        found["transactions"].as_array().map(Vec::len) == Some(1),
        "{found}"
    );
    let recent = cluster.json(0, "status --recent").await?;
    let decided = recent["periods"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|one| one["decided"].as_u64());
    ensure!(decided.sum::<u64>() == 62, "{recent}");
    Ok(())
}
