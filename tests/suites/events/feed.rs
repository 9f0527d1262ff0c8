//! The feed: which events exist, their ids and order, and what consumers can rely on (protocol.md, section 12).

use covenant_client::v1::{self, CommittedEvent, DeadLetterState};
use covenant_client::{Error, Event, Outcome, Subscription, Transaction, from_timestamp, unix_now};
use covenant_tests::faults::clock::{self, Clock};
use covenant_tests::prelude::*;
pub(crate) use covenant_tests::relay::publish;

pub(crate) const ORDER: &str = "--yes --reason test";

pub(crate) fn event(subject: &str, bytes: usize) -> Event {
    Event {
        r#type: "Noted".into(),
        subject: subject.into(),
        content_type: "application/octet-stream".into(),
        data: vec![0xff; bytes].into(),
        attributes: [("region".into(), "เชียงใหม่".into())].into(),
    }
}

pub(crate) async fn send(cluster: &Cluster, what: Transaction, events: &[Event]) -> Result<Outcome, Error> {
    cluster
        .client()
        .execute_with_events(&what, events, WAIT_LIMIT)
        .await
}

/// The ids of all events that are kept.
pub(crate) async fn ids(cluster: &Cluster) -> Result<String> {
    Ok(cluster
        .json(0, "event tail --from oldest")
        .await?
        .column("events", "id")?
        .join(" "))
}

/// The consumer `c`.
pub(crate) struct Reader(Subscription, v1::SubscribeResponse);

impl Reader {
    pub(crate) async fn open(cluster: &Cluster) -> Result<Self> {
        let request = v1::SubscribeRequest {
            consumer: "c".into(),
            ..Default::default()
        };
        let mut frames = cluster.client().feed().subscribe(&request, WAIT_LIMIT).await?;
        let first = frames.next().await?;
        Ok(Self(frames, first))
    }

    pub(crate) async fn up_to(&mut self, position: u64) -> Result<Vec<CommittedEvent>> {
        let mut events = Vec::new();
        while self.1.position < position {
            self.1 = tokio::time::timeout(WAIT_LIMIT, self.0.next()).await??;
            events.append(&mut self.1.events);
        }
        Ok(events)
    }

    pub(crate) async fn ends(&mut self, saying: &str) -> Result<()> {
        fails(self.up_to(u64::MAX).await, saying)
    }

    pub(crate) async fn acknowledge(&self, cluster: &Cluster, position: u64) -> Result<(), Error> {
        let request = v1::AcknowledgeRequest {
            consumer: "c".into(),
            subscription: self.1.subscription,
            position,
        };
        cluster.client().feed().acknowledge(&request, WAIT_LIMIT).await
    }
}

fn fails<T>(result: Result<T, impl ToString>, saying: &str) -> Result<()> {
    contains(&result.err().context("it did not fail")?.to_string(), &[saying])
}

pub(crate) async fn put_aside(cluster: &Cluster, ids: &str, state: DeadLetterState) -> Result<(), Error> {
    let letter = |id: &str| v1::DeadLetter {
        event: Some(CommittedEvent {
            id: id.into(),
            ..Default::default()
        }),
        state: state.into(),
        reason: "ก".repeat(200),
        since: None,
    };
    let request = v1::UpdateDeadLettersRequest {
        consumer: "c".into(),
        put: ids.split_whitespace().map(letter).collect(),
        ..Default::default()
    };
    cluster
        .client()
        .feed()
        .update_dead_letters(&request, WAIT_LIMIT)
        .await
}

#[tokio::test]
async fn e1_e2_a_commit_has_its_events_once_in_its_own_record_and_an_abort_has_none() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let [a, b] = [event("a", 3), event("b", 0)];
    let (both, transfer) = ([a.clone(), b.clone()], Transfer::new("T", 1).completed());
    let again = || send(&cluster, transfer.transaction(), &both);
    tokio::try_join!(again(), again())?;
    let never = [event("never-written", 0)];
    send(&cluster, Transfer::new("A", OPENING).transaction(), &never)
        .await?
        .is("ABORTED")?;
    cluster.coordinator.stop_cleanly().await?;
    let directory = cluster.coordinator.data_dir();
    let log = covenant("log verify --data-dir").arg(&directory).json(0).await?;
    log.has("records.COMMIT=1 records.ABORT=1 records.END=1")?;
    program("grep -q Noted")
        .arg(directory.join("db"))
        .exits(0)
        .await?;
    program("grep -q never-written")
        .arg(directory.join("db"))
        .exits(1)
        .await?;

    cluster.coordinator.restart().await?;
    send(&cluster, transfer.transaction(), &both)
        .await?
        .is("COMMITTED")?;
    for other in [&[][..], &both[..1], &[b, a]] {
        fails(
            send(&cluster, transfer.transaction(), other).await,
            "OTHER_CONTENT",
        )?;
    }
    assert_eq!(ids(&cluster).await?, "T/1 T/2");
    let read = Reader::open(&cluster).await?.up_to(2).await?;
    assert_eq!(Vec::from_iter(read.into_iter().filter_map(|one| one.event)), both);
    let filtered = cluster
        .json(0, "event tail --type Noted --subject-prefix b")
        .await?;
    assert_eq!(filtered.column("events", "id")?, ["T/2"]);
    cluster
        .json(0, "event tail --type Other")
        .await?
        .has("events=[]")?;
    cluster.ends_with(1).await
}

#[tokio::test]
async fn e4_after_a_kill_around_the_decision_the_event_exists_exactly_if_money_moved() -> Result<()> {
    for (point, expected, bob) in [
        ("c.votes.all", "", 0),
        ("c.commit.appended", "T/1", 1),
        ("c.commit.forced", "T/1", 1),
        ("c.end.appended", "T/1", 1),
    ] {
        let mut cluster = Cluster::crashing(Who::Coordinator, point).await?;
        let mut reader = Reader::open(&cluster).await?;
        let mut caller = cluster
            .covenant(TRANSFER)
            .words("--amount 1 --id T --event")
            .spawn()?;
        cluster.coordinator.died_at(point).await?;
        caller.kill()?;
        ensure!(
            point == "c.end.appended" || reader.up_to(1).await.is_err(),
            "{point}: told before it was durable"
        );
        cluster.coordinator.restart().await?;
        cluster.wait_joined().await?;
        assert_eq!(ids(&cluster).await?, expected, "{point}");
        cluster.ends_with(bob).await?;
    }
    Ok(())
}

#[tokio::test]
async fn e5_a_position_outlives_a_kill_and_only_the_newest_subscriber_moves_it() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let mut old = Reader::open(&cluster).await?;
    for id in ["A", "B", "C"] {
        publish(&cluster, id, &[event("s", 1)]).await?;
    }
    let all = old.up_to(3).await?;
    let new = Reader::open(&cluster).await?;
    old.ends("CONSUMER_TAKEN_OVER").await?;
    fails(old.acknowledge(&cluster, 3).await, "SUBSCRIPTION_ENDED")?;
    fails(new.acknowledge(&cluster, 4).await, "the newest event is 3")?;
    new.acknowledge(&cluster, 2).await?;
    new.acknowledge(&cluster, 1).await?;
    cluster.coordinator.kill_and_restart().await?;
    fails(new.acknowledge(&cluster, 3).await, "SUBSCRIPTION_ENDED")?;
    let mut reader = Reader::open(&cluster).await?;
    assert_eq!(reader.up_to(3).await?, all[2..]);

    let time = all[1].time.context("no time")?;
    let reset = format!("event consumer reset c --to {time} {ORDER}");
    cluster.covenant(&reset).arg("--dry-run").exits(0).await?;
    cluster
        .json(0, "status")
        .await?
        .has("consumers.0.lag=1 consumers.0.connected=true")?;
    cluster.exits(0, &reset).await?;
    reader.ends("CONSUMER_RESET").await?;
    fails(reader.acknowledge(&cluster, 3).await, "SUBSCRIPTION_ENDED")?;
    let mut reader = Reader::open(&cluster).await?;
    assert_eq!(
        reader.up_to(3).await?,
        all[usize::from(all[0].time != Some(time))..]
    );

    cluster
        .exits(0, &format!("event consumer delete c {ORDER}"))
        .await?;
    reader.ends("CONSUMER_DELETED").await?;
    cluster.exits(3, &reset).await?;
    let audit = cluster.json(0, "audit list").await?;
    assert_eq!(
        audit.column("entries", "order")?,
        ["ResetConsumer", "DeleteConsumer"]
    );
    cluster.ends_with(3).await
}

#[tokio::test]
async fn e7_dead_letters_keep_their_order_their_bound_and_what_operators_ordered() -> Result<()> {
    let mut cluster = Plan::new()?.set("log.checkpoint_records", 3).start().await?;
    put_aside(&cluster, "z y", DeadLetterState::Dead).await?;
    put_aside(&cluster, "x", DeadLetterState::Waiting).await?;
    put_aside(&cluster, "z", DeadLetterState::Dead).await?;
    let many = String::from_iter((0..998).map(|n| format!("{n} ")));
    fails(
        put_aside(&cluster, &many, DeadLetterState::Dead).await,
        "1001, and MAX_LETTERS is 1000",
    )?;
    for (code, order) in [
        (6, "dead retry c x"),
        (3, "dead drop c z nope"),
        (6, "consumer delete c"),
        (0, "dead drop c y"),
        (0, "dead retry c --all"),
    ] {
        cluster.exits(code, &format!("event {order} {ORDER}")).await?;
    }
    cluster.coordinator.kill_and_restart().await?;
    let listed = cluster.json(0, "event dead list").await?;
    assert_eq!(listed.column("letters", "id")?, ["z", "x"]);
    assert_eq!(listed.column("letters", "state")?, ["RETRY", "WAITING"]);
    cluster
        .json(1, "status")
        .await?
        .has("needs.0.code=DEAD_LETTERS")?;
    cluster.json(0, "audit verify").await?.has("entries=2")
}

#[tokio::test]
async fn the_python_consumer_of_the_guide_goes_on_after_a_restart() -> Result<()> {
    let script = repository().join("examples/python/consumer.py");
    let text = std::fs::read_to_string(&script)?;
    let (_docstring, code) = text.rsplit_once("\"\"\"\n\n").context("no docstring")?;
    ensure!(code.lines().count() <= 30);
    let python = Cmd::new(covenant_tests::python::python().await?);
    let mut cluster = Cluster::start().await?;
    let address = cluster.coordinator.launch().address().to_string();
    let consumer = python.arg(script).arg(address).spawn()?;
    for n in 1..=2 {
        cluster
            .exits(0, &format!("{TRANSFER} --event --amount {n} --id T{n}"))
            .await?;
        cluster
            .shows(0, "event consumer list", &format!("consumers.0.position={n}"))
            .await?;
        cluster.coordinator.kill_and_restart().await?;
    }
    let data = r#"{"from":"ledger-a/alice","to":"ledger-b/bob","amount":"#;
    let line = |n| format!(r#"T{n}/1 ledger-a/alice {data}{n},"currency":"THB"}}"#);
    assert_eq!(consumer.stdout(), [line(1), line(2)]);
    Ok(())
}

/// With an earlier time, `--since` and `--from` would leave out a transaction that began after the given moment.
#[tokio::test]
async fn an_event_has_the_time_that_the_clock_showed_at_its_commit() -> Result<()> {
    let plan = Plan::new()?;
    let clock = Clock::new(&clock::build(plan.directory())?, &plan.directory().join("clock"))?;
    let plan = plan.with(Who::Coordinator, |launch| clock.governs(launch));
    let cluster = plan.start().await?;
    let mut reader = Reader::open(&cluster).await?;
    for position in 1..=10_u64 {
        // After a step, any older reading of the clock is clearly too early.
        let ahead = position * 500;
        clock.step(ahead.cast_signed())?;
        let began = unix_now() + ahead;
        publish(&cluster, &format!("T{position}"), &[event("a", 1)]).await?;
        let call = began..=unix_now() + ahead;
        let time = reader.up_to(position).await?[0].time;
        let time = time.as_ref().and_then(from_timestamp).context("no time")?;
        assert!(call.contains(&time), "{time} is outside {call:?}");
    }
    Ok(())
}
