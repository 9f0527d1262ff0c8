//! A take-over goes on as a restart would, and the former owner answers nothing.

use covenant_client::Presumption;
use covenant_proto::v1::transaction_service_client::TransactionServiceClient;
use covenant_proto::v1::{GetTransactionRequest, Inquiry, participant_message::Content};
use covenant_tests::etcd::Etcd;
use covenant_tests::faults::clock::{self, Clock};
use covenant_tests::load::Load;
use covenant_tests::prelude::*;
use covenant_tests::relay::{event, publish};
use covenant_tests::rogue::{Rogue, message, only_rogue};
use covenant_tests::store::Store;

/// No test waits for this one, and no busy machine uses it up.
pub(crate) const LONG_LEASE_MS: u64 = 600_000;
pub(crate) const SHORT_LEASE_MS: u64 = 4_000;

/// A killed owner keeps the log until its lease ends, so that a test chooses the moment of the takeover.
pub(crate) fn plan(url: &str, coordinators: usize) -> Result<Plan> {
    Ok(Plan::new()?
        .sharing(url, coordinators)?
        .set("cluster.lease_ms", LONG_LEASE_MS)
        .set("cluster.wait_for_lease", true))
}

/// Asks one server about the transaction T; NOT_FOUND is a successful answer.
pub(crate) async fn ask(channel: tonic::transport::Channel) -> Result<()> {
    let request = GetTransactionRequest {
        transaction_id: "T".into(),
        created: None,
    };
    TransactionServiceClient::new(channel)
        .get_transaction(request)
        .await?;
    Ok(())
}

#[tokio::test]
async fn h5_a_paused_owner_wakes_up_and_says_neither_not_found_nor_abort() -> Result<()> {
    let store = Store::start().await?;
    let mut cluster = plan(&store.url(), 2)?
        .set("cluster.lease_ms", SHORT_LEASE_MS)
        .start()
        .await?;
    let (mut rogue, channel) = (
        Rogue::at(&cluster).await?,
        cluster.coordinator.launch().channel().await?,
    );
    ask(channel.clone()).await?;
    // Its deadline passes during the pause.
    let call = cluster.send(only_rogue(Transfer::new("R", 1).within(Duration::from_secs(3))));
    let xid = rogue.prepare().await?;
    cluster.coordinator.process().pause()?;
    call.abort();
    rogue
        .say(vec![message(xid, Content::Inquiry(Inquiry {}))])
        .await?;
    let asked = tokio::spawn(ask(channel.clone()));
    let caller = cluster.commits(&Transfer::new("T", 100)).await?;
    cluster.coordinator.process().go_on()?;
    ensure!(asked.await?.is_err() && ask(channel).await.is_err());
    while let Ok((_, said)) = rogue.next().await {
        contains(&format!("{said:?}"), &["Prepare"])?;
    }
    cluster.coordinator.says(&["DEPOSED", "standing by"]).await?;
    cluster.check(&[caller]).await.map(drop)
}

#[tokio::test]
async fn two_coordinators_take_over_from_each_other_at_every_crash_point_of_a_transfer() -> Result<()> {
    // Unlike a directory, a store has nothing of a record that was only appended.
    let points = [
        ("c.execute.received", "NOT_FOUND"),
        ("c.prepare.sent_some", "NOT_FOUND"),
        ("c.votes.all", "NOT_FOUND"),
        ("c.commit.appended", "NOT_FOUND"),
        ("c.commit.forced", "COMMITTED"),
        ("c.commit.sent_some", "COMMITTED"),
        ("c.acks.all", "COMMITTED"),
        ("c.end.appended", "COMMITTED"),
        ("c.abort.sent_some", "NOT_FOUND"),
        ("c.abort.appended", "NOT_FOUND"),
        ("c.abort.forced", "ABORTED"),
    ];
    let presuming_commit = [
        ("c.collecting.appended", "NOT_FOUND"),
        ("c.collecting.forced", "NOT_FOUND"),
        ("c.commit.appended", "NOT_FOUND"),
        ("c.commit.forced", "COMMITTED"),
        ("c.abort.forced", "ABORTED"),
    ];
    let points = points.map(|(point, outcome)| (point, outcome, Presumption::Abort));
    let presuming_commit = presuming_commit.map(|(point, outcome)| (point, outcome, Presumption::Commit));
    let points = points.into_iter().chain(presuming_commit);
    let store = Store::start().await?;
    let (mut cluster, mut callers) = (plan(&store.url(), 2)?.start().await?, Vec::new());
    cluster.member(1).kill()?;
    cluster.member(0).kill()?;
    let mut last = None::<(Transfer, &str)>;
    for (turn, next) in points.map(Some).chain([None]).enumerate() {
        let member = cluster.member(turn % 2);
        let armed = next.iter().fold(member.launch().plain(), |it, (point, ..)| {
            it.crash_at(format!("{point}:T{turn}"))
        });
        member.respawn_as(&armed)?;
        member.wait_ready().await?;
        store.end_lease()?;
        cluster.wait_joined().await?;
        if let Some((sent, outcome)) = last.take() {
            cluster.check(&callers).await?;
            cluster
                .client()
                .get(&sent.id, Some(sent.created), WAIT_LIMIT)
                .await?
                .is(outcome)?;
            callers.push(sent.caller((&cluster.execute(&sent).await?).into()));
        }
        let Some((point, outcome, presumption)) = next else {
            break;
        };
        cluster.presume(presumption);
        let sent = Transfer::new(
            format!("T{turn}"),
            if point.contains("abort") { 2 * OPENING } else { 1 },
        );
        let call = cluster.send(sent.transaction());
        cluster.member(turn % 2).died_at(point).await?;
        call.abort();
        last = Some((sent, outcome));
    }
    ensure!(cluster.check(&callers).await?.account("bob")?.posted == 12);
    Ok(())
}

#[tokio::test]
async fn everything_survives_a_crash_inside_a_checkpoint_and_a_stop_waits_for_no_lease() -> Result<()> {
    let store = Store::start().await?;
    let plan = plan(&store.url(), 2)?.set("log.checkpoint_records", 60);
    let mut cluster = plan
        .crash_at(Who::Coordinator, "c.checkpoint.mid")
        .start()
        .await?;
    publish(&cluster, "E", &[event("a", 1), event("b", 1)]).await?;
    let relay = cluster.covenant("relay --consumer c --to -").spawn()?;
    cluster
        .shows(0, "event consumer list", "consumers.0.position=2")
        .await?;
    drop(relay);
    cluster
        .exits(0, "event consumer reset c --to 2 --reason test --yes")
        .await?;
    for (code, id, amount) in [(0, "ended", 1), (8, "stuck", 2 * OPENING)] {
        let pay = format!("{{transfer: {{from: ledger-a/alice, to: ledger-b/bob, amount: {amount}}}}}");
        let file = cluster.directory().join(id);
        std::fs::write(
            &file,
            format!("steps: [{{name: pay, must-succeed: true, do: {pay}}}]"),
        )?;
        cluster
            .covenant(&format!("saga start --wait --id {id}"))
            .arg(file)
            .exits(code)
            .await?;
    }
    let kept = async |cluster: &Cluster| {
        cluster.exits(8, "saga get stuck").await?;
        let mut all = vec![
            cluster
                .json(0, "event consumer list")
                .await?
                .at("consumers.0.position")?
                .clone(),
        ];
        for line in ["event tail", "saga get ended", "audit verify"] {
            all.push(cluster.json(0, line).await?);
        }
        let status = cluster
            .client()
            .operators()
            .status(WAIT_LIMIT, WAIT_LIMIT)
            .await?;
        anyhow::Ok(((all, status.lineage), status.incarnation.unwrap().counter))
    };
    let (before, incarnation) = kept(&cluster).await?;
    let load = Load::start(&cluster, 4, WAIT_LIMIT, Duration::from_millis(20));
    cluster.coordinator.died_at("c.checkpoint.mid").await?;
    cluster.coordinator.restart().await?;
    cluster.coordinator.process().pause()?;
    store.end_lease()?;
    ensure!(cluster.owner().await? == 1);
    cluster.coordinator.process().go_on()?;
    load.advance(80).await?;
    cluster.complete().await?;
    cluster.member(1).stop_cleanly().await?;
    load.advance(10).await?;
    cluster.check(&load.end().await).await?;
    assert_eq!(kept(&cluster).await?, (before, incarnation + 2));
    Ok(())
}

/// The replica has the transfers T1 to T4, and etcd the batches of T5 to T8. Their owner was killed.
#[tokio::test]
async fn the_keys_and_the_replica_of_format_1_continue() -> Result<()> {
    let (etcd, fixture) = (Etcd::start(1, "").await?, scratch()?);
    let path = |name: &str| fixture.path().join(name);
    program("tar xf")
        .arg(repository().join("tests/fixtures/etcd-1.tar.gz"))
        .dir(&fixture)
        .output()?;
    etcd.ctl("txn")
        .stdin(std::fs::File::open(path("keys"))?)
        .output()?;
    let then: i64 = std::fs::read_to_string(path("written_ms"))?.trim().parse()?;
    let clock = Clock::new(&clock::build(fixture.path())?, &path("clock"))?;
    clock.step(then - jiff::Timestamp::now().as_millisecond())?;
    let launch = clock.governs(Launch::coordinator(&path("replica"))?);
    let coordinator = launch.argument("--log").argument(etcd.url()).start().await?;
    covenant_tests::etcd::owner(&[coordinator.launch()]).await?;
    for id in ["T1", "T8"] {
        coordinator
            .json(0, &format!("tx get {id}"))
            .await?
            .has("outcome=COMMITTED")?;
    }
    ensure!(coordinator.json(0, "event tail").await?.list("events")?.len() == 8);
    Ok(())
}
