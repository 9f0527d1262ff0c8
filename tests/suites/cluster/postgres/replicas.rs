//! Which replica may take the place of a log that has gone back (H14).

use covenant_tests::databases::Snapshot;

use super::*;

/// Two coordinators without participants.
async fn pair(log: &Database, directory: &TempDir) -> Result<([Server; 2], Client)> {
    let c1 = Launch::coordinator(&directory.path().join("c1"))?
        .argument("--init")
        .argument(format!("--log={}", log.url()))
        .variable("COVENANT_CLUSTER__LEASE_MS", LEASE_MS)
        .variable("COVENANT_CLUSTER__KEEP_BYTES", 64 << 10);
    let c2 = c1.sibling("c2")?;
    let client = Client::new(&format!("{},{}", c1.url(), c2.url()))?;
    let members = [c1.start().await?, c2.start().await?];
    complete(&members.each_ref().map(Server::launch)).await?;
    Ok((members, client))
}

/// Writes one decision for each number.
async fn abort(client: &Client, numbers: std::ops::Range<u32>) -> Result<()> {
    for number in numbers {
        let (id, now) = (format!("id-{number}"), covenant_client::unix_now());
        client.abort(&id, Some(now), WAIT_LIMIT).await?.is("ABORTED")?;
    }
    Ok(())
}

async fn accepts_and_knows(member: &Server, id: &str) -> Result<()> {
    eventually(async || {
        let accepted = member.json(0, "log accept --reason test --yes").await?;
        accepted.has("doubt=WENT_BACK accepted=true")
    })
    .await?;
    need(member, "SUSPECT").await?;
    member
        .json(0, &format!("tx get {id}"))
        .await?
        .has("outcome=ABORTED")
}

#[tokio::test]
async fn h14_a_replica_from_before_a_restore_does_not_replace_a_log_that_has_grown_since() -> Result<()> {
    let (log, directory) = (Database::postgres("log", &[]).await?, scratch()?);
    let ([mut c1, mut c2], client) = pair(&log, &directory).await?;
    let copy = Snapshot::of(&log).await?;
    c1.exits(0, "cluster hand-over --reason test --yes").await?;
    abort(&client, 0..2).await?;
    c2.kill()?;
    lose(&mut c1)?;
    copy.restore(&log).await?;
    c1.restart().await?;
    abort(&client, 2..50).await?;
    lose(&mut c1)?;

    c2.restart().await?;
    eventually(async || {
        let refused = c2.exits(6, "log accept --reason test --yes").await?;
        refused.says(&["the database has more of the log"])
    })
    .await?;
    c1.restart().await?;
    accepts_and_knows(&c1, "id-49").await
}

#[tokio::test]
async fn h14_a_half_loaded_replica_notices_a_restore_and_loads_what_is_left() -> Result<()> {
    let (log, directory) = (Database::postgres("log", &[]).await?, scratch()?);
    let ([mut c1, mut c2], client) = pair(&log, &directory).await?;
    let (start, mut next) = ("SELECT min(position) FROM covenant_log.batch", 0);
    let mut fold = async || {
        let before = log.number(start).await?;
        eventually(async || {
            next += 20;
            abort(&client, next - 20..next).await?;
            (log.number(start).await? > before)
                .then_some(())
                .context("nothing is folded")
        })
        .await
    };
    fold().await?;
    let copy = Snapshot::of(&log).await?;
    fold().await?;
    fold().await?;
    lose(&mut c1)?;
    lose(&mut c2)?;
    // This stops the load after the folded values.
    log.admin("DELETE FROM covenant_log.batch").await?;
    c1.respawn()?;
    eventually(async || contains(&c1.launch().cluster().await?.problem, &["NO_REPLICA"])).await?;
    copy.restore(&log).await?;
    accepts_and_knows(&c1, "id-0").await
}

#[tokio::test]
async fn h14_an_interrupted_accept_leaves_the_log_as_it_was() -> Result<()> {
    let (log, directory) = (Database::postgres("log", &[]).await?, scratch()?);
    let ([mut c1, mut c2], client) = pair(&log, &directory).await?;
    let mut next = 0;
    eventually(async || {
        next += 20;
        abort(&client, next - 20..next).await?;
        ensure!(
            log.number("SELECT count(*) FROM covenant_log.value").await? > 0,
            "nothing is folded"
        );
        Ok(())
    })
    .await?;
    lose(&mut c2)?;
    let copy = Snapshot::of(&log).await?;
    abort(&client, next..next + 2).await?;
    c1.kill()?;
    copy.restore(&log).await?;
    // The upload works, and the switch does not.
    log.admin(
        "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'the disk is full'; END $$; \
         CREATE TRIGGER refuse BEFORE TRUNCATE ON covenant_log.value EXECUTE FUNCTION refuse()",
    )
    .await?;
    c1.restart().await?;
    let accept = command_for(&c1, "LOG_WENT_BACK").await?.spawn()?;
    c1.says(&["writing the log again"]).await?;
    let uploaded = "SELECT count(*) FROM covenant_log.batch WHERE position >= 1::bigint << 40";
    eventually(async || {
        (log.number(uploaded).await? > 0)
            .then_some(())
            .context("no upload")
    })
    .await?;
    lose(&mut c1)?;
    drop(accept);
    log.admin("DROP TRIGGER refuse ON covenant_log.value").await?;

    c2.restart().await?;
    accepts_and_knows(&c2, "id-0").await?;
    let replaced = "SELECT count(*) FROM covenant_log.batch WHERE position < 1::bigint << 41";
    eventually(async || {
        (log.number(replaced).await? == 0)
            .then_some(())
            .context("old batches are left")
    })
    .await?;
    lose(&mut c2)?;
    c1.restart().await?;
    need(&c1, "SUSPECT").await?;
    c1.json(0, "tx get id-0").await?.has("outcome=ABORTED")
}
