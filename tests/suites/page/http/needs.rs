//! What needs an operator is shown with its ids and amounts, on the page and by the commands.

use super::*;

#[tokio::test]
async fn branches_that_only_a_participant_knows_are_listed_as_in_doubt() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    cluster.ledger_a.process().pause()?;
    let slow = |id| {
        Transfer::new(id, 150)
            .within(Duration::from_secs(60))
            .transaction()
    };
    let callers = ["T1", "T2", "T3"].map(|id| cluster.send(slow(id)));
    eventually(async || {
        cluster
            .ledger_b
            .json(0, "in-doubt")
            .await?
            .has("branches.2.state=PREPARED")
    })
    .await?;
    cluster.coordinator.kill()?;
    callers.iter().for_each(|caller| caller.abort());
    cluster.ledger_a.kill()?;
    std::fs::remove_dir_all(cluster.coordinator.data_dir())?;
    cluster.coordinator.restart().await?;

    cluster.shows(1, "status", "undecidable=3").await?;
    let first = cluster.json(0, "in-doubt --page-size 2").await?;
    first.has(
        "branches.1.participant=ledger-b branches.1.state_text=UNDECIDABLE branches.1.transaction_id=null",
    )?;
    contains(first.text("branches.0.next")?, &["--participant-endpoint"])?;
    let rest = cluster
        .json(
            0,
            &format!("in-doubt --page-token {}", first.text("next_page_token")?),
        )
        .await?;
    let listed = [first.column("branches", "xid")?, rest.column("branches", "xid")?].concat();
    assert_eq!(
        listed,
        cluster
            .ledger_b
            .json(0, "in-doubt")
            .await?
            .column("branches", "xid")?
    );
    cluster.exits(0, "in-doubt").await?.prints(&listed)?;
    cluster
        .json(0, "in-doubt --older-than 1h")
        .await?
        .has("branches=[]")?;

    let (_page, anne) = beside(&cluster).await?;
    eventually(async || {
        anne.sees("/", &["3 branches are in doubt", ">T3<", "+1.50 THB"])
            .await
    })
    .await?;
    eventually(async || {
        anne.sees("/in-doubt", &["UNDECIDABLE", ">T1<", "Decide it at ledger-b"])
            .await
    })
    .await
}

#[tokio::test]
async fn sagas_that_are_stuck_alike_share_a_card_and_show_their_input() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let saga = "steps:
  - {name: pay, undo: none, do: {transfer: {from: ledger-a/alice, to: ledger-b/bob, amount: 150}}}
  - {name: book, undo: none, attempts: 1000, do: {action: seats, text: '<b>12A'}}";
    std::fs::write(cluster.directory().join("saga.yaml"), saga)?;
    for id in ["S1", "S2"] {
        let start = cluster.covenant(&format!("saga start --id {id} saga.yaml"));
        start.dir(cluster.directory()).exits(0).await?;
        cluster
            .shows(0, &format!("saga get {id}"), "steps.1.do.state=WAITING")
            .await?;
    }
    cluster
        .covenant("backup --to backup")
        .dir(cluster.directory())
        .exits(0)
        .await?;
    cluster.coordinator.kill()?;
    std::fs::remove_dir_all(cluster.coordinator.data_dir())?;
    let restore =
        covenant("restore --reason lost --from backup --data-dir").arg(cluster.coordinator.data_dir());
    restore.dir(cluster.directory()).exits(0).await?;
    cluster.coordinator.restart().await?;
    cluster.shows(1, "status", "open_sagas=2 stuck_sagas=2").await?;

    let (_page, anne) = beside(&cluster).await?;
    let card = ["Saga stuck · 2 times", ">S1<", ">S2<", "debit alice", "1.50 THB"];
    eventually(async || anne.sees("/", &card).await).await?;
    let one = anne.get("/saga?id=S1").await?;
    contains(&one, &["credit bob", "&#60;b&#62;12A", "<li class=\"bad\">stuck"])?;
    ensure!(!one.contains("<b>") && !one.contains("in progress:"), "{one}");
    ensure!(
        !one.contains("/event?"),
        "a step's id is linked as an event: {one}"
    );
    Ok(())
}

#[tokio::test]
async fn the_card_of_a_lost_branch_has_its_id_and_amount() -> Result<()> {
    let cluster = Cluster::with_ledger_b_in_doubt(150).await?;
    let retire = "participant retire ledger-b --reason gone --yes";
    eventually(async || cluster.exits(0, retire).await).await?;
    let (_page, anne) = beside(&cluster).await?;
    eventually(async || {
        let page = anne.get("/").await?;
        let card = page.split_once("Hazard · ledger-b").context("no card")?.1;
        contains(
            card.split("</ul>").next().unwrap_or_default(),
            &[">T<", "+1.50 THB"],
        )
    })
    .await
}
