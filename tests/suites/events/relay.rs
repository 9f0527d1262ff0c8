//! `covenant relay` from the feed to a webhook and to stdout. Kafka is tested by `tests/scripts/kafka`.

use covenant_tests::prelude::*;
use covenant_tests::relay::{SECRET, Webhook, event, has_letters, publish, reports};

use super::feed::ORDER;

/// A cluster whose transaction T has one event for each letter of `subjects`, and a receiver.
async fn start(subjects: &str, answers: &str) -> Result<(Cluster, Webhook)> {
    let cluster = Cluster::start().await?;
    let events: Vec<_> = subjects.chars().map(|one| event(&one.to_string(), 0)).collect();
    publish(&cluster, "T", &events).await?;
    Ok((cluster, Webhook::start("http", answers).await?))
}

fn relay(cluster: &Cluster, hook: &Webhook, flags: &str) -> Result<Process> {
    let relay = cluster.covenant(&format!(
        "relay --consumer relay --to {} --metrics-listen 127.0.0.1:0 {flags}",
        hook.url
    ));
    relay
        .env("COVENANT_WEBHOOK_SECRET", SECRET)
        // The receiver is on loopback, so this proxy must not be asked. The coordinator would not pass anything on.
        .env("HTTPS_PROXY", cluster.coordinator.url())
        .env("ALL_PROXY", cluster.coordinator.url())
        .env("NO_PROXY", "")
        .dir(&hook.directory)
        .spawn()
}

async fn is_at(cluster: &Cluster, position: u64) -> Result<()> {
    let expected = format!("consumers.0.position={position}");
    cluster.shows(0, "event consumer list", &expected).await.map(drop)
}

async fn order(cluster: &Cluster, verb: &str, id: &str) -> Result<()> {
    cluster
        .exits(0, &format!("event dead {verb} relay {id} {ORDER}"))
        .await
        .map(drop)
}

#[tokio::test]
async fn a_webhook_gets_signed_cloudevents_over_tls_that_is_verified() -> Result<()> {
    let (cluster, hook) = (Cluster::start().await?, Webhook::start("https", "").await?);
    let mut sent = event("a €\"%", 2);
    (sent.r#type, sent.content_type) = ("Paid".into(), "text/plain; charset=utf-8".into());
    sent.attributes.insert("region".into(), "é".into());
    let mut elsewhere = sent.clone();
    elsewhere.subject = "b".into();
    publish(&cluster, "T.1", &[event("a", 0), elsewhere, sent]).await?;
    relay(&cluster, &hook, "")?.says(&["UnknownIssuer"]).await?;

    std::fs::write(
        hook.directory.path().join("secret"),
        format!("\u{feff}{SECRET}\r\n\r\n"),
    )?;
    let flags = "--ca-file ca.pem --secret-file secret --type Paid --subject-prefix a --source-uri /bank";
    let _relay = relay(&cluster, &hook, flags)?;
    is_at(&cluster, 3).await?;
    hook.accepts("T%2E1/3").await?;
    let got = &hook.requests(1, "").await?[0];
    got.has("signed=true body=xx ce-specversion=\"1.0\" ce-id=T.1/3 ce-source=/bank ce-type=Paid")?;
    got.has("ce-subject=a%20%E2%82%AC%22%25 ce-region=%C3%A9")?;
    got.text("ce-time")?.parse::<jiff::Timestamp>()?;
    ensure!(got.text("content-type")? == "text/plain; charset=utf-8");
    Ok(())
}

#[tokio::test]
async fn a_new_secret_needs_no_restart_and_a_broken_file_keeps_the_last() -> Result<()> {
    let (cluster, hook) = start("a", "").await?;
    let file = hook.directory.path().join("secret");
    std::fs::write(&file, format!("whsec_{}", "A".repeat(32)))?;
    let relay = relay(&cluster, &hook, "--secret-file secret")?;
    hook.requests(1, "ce-id=T/1 signed=false").await?;
    for (id, text) in [("U", SECRET), ("V", ""), ("W", "hunter2")] {
        std::fs::write(&file, text)?;
        publish(&cluster, id, &[event("a", 0)]).await?;
        hook.requests(1, &format!("ce-id={id}/1 signed=true")).await?;
    }
    relay.says(&["at least 24", "stays in use"]).await?;
    ensure!(!relay.stderr().concat().contains("hunter2"));
    Ok(())
}

#[tokio::test]
async fn an_outage_uses_no_budget_and_moves_no_position() -> Result<()> {
    let (cluster, hook) = start("aa", "*=429").await?;
    let mut relay = relay(&cluster, &hook, "--retry-budget 1ms")?;
    let asked = hook.requests(2, "").await?;
    ensure!(
        asked[1].number("at")? - asked[0].number("at")? >= 1.0,
        "Retry-After"
    );
    for status in ["307", "401", "503"] {
        hook.answer(&format!("*={status}"))?;
        reports(
            &mut relay,
            "/readyz",
            &[&format!("[-] sink_confirms: HTTP {status}")],
        )
        .await?;
    }
    is_at(&cluster, 0).await?;
    hook.answer("")?;
    hook.accepts("T/1 T/2").await?;
    ensure!(hook.requests(0, "path=/elsewhere").await?.is_empty());
    let attempts = format!("attempts_total {}.0", hook.requests(0, "").await?.len());
    reports(
        &mut relay,
        "/metrics",
        &[&attempts, "deliveries_total 2.0", "unsent_age_seconds 0.0\n"],
    )
    .await
}

#[tokio::test]
async fn a_receiver_that_refuses_everything_costs_few_dead_letters() -> Result<()> {
    let (cluster, hook) = start(&"a".repeat(40), "*=400").await?;
    let mut relay = relay(&cluster, &hook, "--on-dead continue")?;
    hook.requests(3, "ce-id=T/17").await?;
    hook.answer("")?;
    reports(
        &mut relay,
        "/metrics",
        &["deliveries_total 24.0", "dead_letters 16.0"],
    )
    .await
}

#[tokio::test]
async fn a_receiver_that_fails_on_everything_costs_one_event_per_budget() -> Result<()> {
    let (cluster, hook) = start("abcd", "*=500").await?;
    let mut relay = relay(&cluster, &hook, "--retry-budget 400ms")?;
    reports(&mut relay, "/metrics", &["dead_letters 4.0"]).await?;
    let tried = hook.requests(8, "").await?;
    ensure!(tried[tried.len() - 1].number("at")? - tried[0].number("at")? > 1.2);
    Ok(())
}

#[tokio::test]
async fn a_dead_letter_holds_only_its_subject_until_it_is_delivered_or_dropped() -> Result<()> {
    let (cluster, hook) = start("aabbc", "T/1=422 T/3=500").await?;
    let first = relay(&cluster, &hook, "--retry-budget 300ms")?;
    is_at(&cluster, 5).await?;
    drop(first);
    ensure!(hook.requests(2, "status=500").await.is_ok() && hook.requests(1, "status=422").await?.len() == 1);
    let _second = relay(&cluster, &hook, "")?;
    publish(&cluster, "U", &[event("a", 0), event("c", 0)]).await?;
    order(&cluster, "retry", "T/3").await?;
    has_letters(
        &cluster,
        "relay",
        "T/1=Dead T/2=Waiting T/3=Dead T/4=Waiting U/1=Waiting",
    )
    .await?;
    cluster
        .exits(0, "event dead list")
        .await?
        .prints(&["HTTP 422", "HTTP 500"])?;
    hook.answer("")?;
    order(&cluster, "retry", "T/1").await?;
    has_letters(&cluster, "relay", "T/3=Dead T/4=Waiting").await?;
    order(&cluster, "drop", "T/3").await?;
    has_letters(&cluster, "relay", "").await?;
    hook.accepts("T/5 U/2 T/1 T/2 U/1 T/4").await
}

#[tokio::test]
async fn a_letter_that_is_dropped_during_an_outage_is_tried_no_more() -> Result<()> {
    let (cluster, hook) = start("aa", "T/1=422").await?;
    let _relay = relay(&cluster, &hook, "")?;
    is_at(&cluster, 2).await?;
    hook.answer("T/1=503")?;
    order(&cluster, "retry", "T/1").await?;
    hook.requests(1, "status=503").await?;
    order(&cluster, "drop", "T/1").await?;
    hook.accepts("T/2").await?;
    has_letters(&cluster, "relay", "").await
}

#[tokio::test]
async fn with_a_full_store_the_relay_waits_serves_retries_and_loses_nothing() -> Result<()> {
    let (cluster, hook) = start("a", "T/1=422").await?;
    let mut ids = String::from("T/1");
    for n in 0..140 {
        publish(&cluster, &format!("U{n}"), &[event("a", 16_000)]).await?;
        ids += &format!(" U{n}/1");
    }
    let mut relay = relay(&cluster, &hook, "")?;
    reports(&mut relay, "/readyz", &["the store of dead letters is full"]).await?;
    let listed = cluster.json(0, "event consumer list").await?;
    ensure!(listed.at("consumers.0.position")? == listed.at("consumers.0.dead_letters")?);
    hook.answer("")?;
    order(&cluster, "retry", "T/1").await?;
    is_at(&cluster, 141).await?;
    hook.accepts(&ids).await
}

#[tokio::test]
async fn without_a_coordinator_a_refused_event_stays_in_the_outbox_and_holds_its_subject() -> Result<()> {
    let (mut cluster, hook) = start("", "T/1=422").await?;
    cluster.stop().await?;
    let mut db = rusqlite::Connection::open(hook.directory.path().join("shop.db"))?;
    covenant_outbox::sqlite::create_tables(&db)?;
    let sale = db.transaction()?;
    covenant_outbox::sqlite::emit(&sale, "T", &["a", "a", "b"].map(|subject| event(subject, 0)))?;
    sale.commit()?;
    let relay = relay(&cluster, &hook, "--from sqlite:shop.db --no-coordinator")?;
    relay.says(&["event T/1 stays in the outbox", "HTTP 422"]).await?;
    hook.answer("")?;
    hook.accepts("T/3 T/1 T/2").await
}

#[tokio::test]
async fn a_corrected_event_replaces_its_letter_and_a_standby_delivers_none() -> Result<()> {
    let (cluster, hook) = start("", "T/1=422").await?;
    let mut db = rusqlite::Connection::open(hook.directory.path().join("shop.db"))?;
    covenant_outbox::sqlite::create_tables(&db)?;
    let nameless = cluster.covenant("relay --to -").await?;
    nameless.exits(2)?.says(&["needs --consumer"])?;
    let flags = "--from sqlite:shop.db";
    let mut active = relay(&cluster, &hook, flags)?;
    for data in ["x", "xx"] {
        let sale = db.transaction()?;
        covenant_outbox::sqlite::emit(&sale, "T", &[event("a", data.len())])?;
        sale.commit()?;
        cluster
            .shows(0, "event dead list", &format!("letters.0.data={data}"))
            .await?;
        let rows = || {
            db.query_row("SELECT count(*) FROM covenant_outbox", [], |row| {
                row.get::<_, i64>(0)
            })
        };
        eventually(async || (rows()? == 0).then_some(()).context("the row is there")).await?;
    }
    active.pause()?;
    hook.answer("")?;
    order(&cluster, "retry", "T/1").await?;
    let mut standby = relay(&cluster, &hook, flags)?;
    standby.says(&["standing by"]).await?;
    standby.terminate()?;
    standby.finished(WAIT_LIMIT).await?.exits(0)?;
    has_letters(&cluster, "relay", "T/1=Retry").await?;
    // Nor does a reader of the feed that was given the same name.
    let _feed = relay(&cluster, &hook, "")?;
    publish(&cluster, "U", &[event("a", 0)]).await?;
    hook.accepts("U/1").await?;
    active.go_on()?;
    hook.accepts("U/1 T/1").await?;

    shell("cp shop.db new; mv new shop.db")
        .dir(&hook.directory)
        .exits(0)
        .await?;
    active
        .finished(WAIT_LIMIT)
        .await?
        .exits(6)?
        .says(&["was replaced"])
}

#[tokio::test]
async fn a_crash_at_any_point_repeats_only_what_was_not_acknowledged() -> Result<()> {
    for (point, id, accepted) in [
        ("e.event.read", "T/1", "T/1"),
        ("e.event.published", "T/1", "T/1 T/1"),
        ("e.letter.stored", "T/2", "T/1 T/1"),
        ("e.event.acknowledged", "T/3", "T/1"),
    ] {
        let (cluster, hook) = start("aaa", "T/2=422").await?;
        relay(&cluster, &hook, &format!("--crash-at {point}:{id}"))?
            .died_at(point, WAIT_LIMIT)
            .await?;
        let _relay = relay(&cluster, &hook, "")?;
        publish(&cluster, "U", &[event("a", 0)]).await?;
        has_letters(&cluster, "relay", "T/2=Dead T/3=Waiting U/1=Waiting").await?;
        hook.accepts(accepted).await.context(point)?;
        ensure!(hook.requests(1, "status=422").await?.len() == 1, point);
    }
    Ok(())
}

#[tokio::test]
async fn a_relay_outlives_a_restart_and_a_reset_and_ends_when_taken_over() -> Result<()> {
    let (mut cluster, hook) = start("a", "U/2=503").await?;
    let mut idle = relay(&cluster, &hook, "")?;
    is_at(&cluster, 1).await?;
    cluster.coordinator.kill_and_restart().await?;
    cluster
        .exits(0, &format!("event consumer reset relay --to 0 {ORDER}"))
        .await?;
    is_at(&cluster, 1).await?;
    let mut stopped = relay(&cluster, &hook, "")?;
    idle.finished(WAIT_LIMIT)
        .await?
        .exits(6)?
        .says(&["CONSUMER_TAKEN_OVER"])?;

    publish(&cluster, "U", &[event("a", 0), event("a", 0)]).await?;
    stopped.says(&["HTTP 503"]).await?;
    stopped.terminate()?;
    stopped.finished(WAIT_LIMIT).await?.exits(0)?;
    let mut busy = relay(&cluster, &hook, "")?;
    busy.says(&["HTTP 503"]).await?;
    let _newest = relay(&cluster, &hook, "")?;
    busy.finished(WAIT_LIMIT)
        .await?
        .exits(6)?
        .says(&["CONSUMER_TAKEN_OVER"])?;
    hook.answer("")?;
    hook.accepts("T/1 T/1 U/1 U/2").await
}

#[tokio::test]
async fn a_relay_that_thaws_ends_and_its_successor_goes_on() -> Result<()> {
    // After a restart the coordinator has forgotten who was first, and either relay may return first.
    for (restarts, old_is_first) in [(false, false), (true, false), (true, true)] {
        let (mut cluster, hook) = start("a", "").await?;
        let is_connected = async |cluster: &Cluster, is: bool| {
            let expected = format!("consumers.0.connected={is}");
            cluster.shows(0, "event consumer list", &expected).await.map(drop)
        };
        let mut old = relay(&cluster, &hook, "")?;
        is_at(&cluster, 1).await?;
        old.pause()?;
        is_connected(&cluster, false).await?;
        let mut new = relay(&cluster, &hook, "")?;
        publish(&cluster, "U", &[event("a", 0)]).await?;
        is_at(&cluster, 2).await?;
        if restarts {
            new.pause()?;
            cluster.coordinator.kill_and_restart().await?;
            if old_is_first { &old } else { &new }.go_on()?;
            is_connected(&cluster, true).await?;
            new.go_on()?;
        }
        old.go_on()?;
        old.finished(WAIT_LIMIT)
            .await?
            .exits(6)?
            .says(&["CONSUMER_TAKEN_OVER"])?;
        publish(&cluster, "V", &[event("a", 0)]).await?;
        is_at(&cluster, 3).await?;
        ensure!(!new.has_ended()?);
    }
    Ok(())
}

#[tokio::test]
async fn stdout_acknowledges_only_what_it_wrote_and_a_gap_ends_the_relay() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let (endpoint, directory) = (cluster.coordinator.url(), cluster.directory().to_owned());
    let readme = std::fs::read_to_string(repository().join("docs/guides/relays.md"))?;
    let line = readme
        .lines()
        .find(|line| line.starts_with("covenant relay") && line.contains("--to - "));
    let line = line.context("the README has the command")?;
    let run = |more| {
        shell(format!("exec {line} {more}"))
            .env("COVENANT_ENDPOINT", &endpoint)
            .dir(&directory)
    };
    cluster
        .exits(0, &format!("{TRANSFER} --id T --amount 7 --event"))
        .await?;
    run(">&-").exits(2).await?.says(&["stdout is closed"])?;
    let (_, without_reader) = std::io::pipe()?;
    run(">&0")
        .stdin(without_reader)
        .exits(6)
        .await?
        .says(&["Broken pipe"])?;
    let file = cluster.directory().join("events.jsonl");
    std::fs::write(&file, "{torn")?;
    let relay = run("").spawn()?;
    is_at(&cluster, 1).await?;
    drop(relay);
    let written: Value = std::fs::read_to_string(file)?.replace("{torn\n", "").parse()?;
    written.has("id=T/1 source=/covenant type=TransferCompleted data.amount=7")?;

    publish(&cluster, "U", &[event("a", 1)]).await?;
    cluster.coordinator.kill()?;
    let brief = cluster.coordinator.launch().clone();
    cluster
        .coordinator
        .respawn_as(&brief.variable("COVENANT_EVENTS__RETENTION_MS", 1_000))?;
    cluster.shows(1, "status", "needs.0.code=EVENTS_EXPIRED").await?;
    run("").exits(6).await?.says(&["the events 2 to "])
}

#[tokio::test]
async fn a_wrong_argument_is_explained_without_showing_a_secret() -> Result<()> {
    let (directory, (unused, _held)) = (scratch()?, covenant_tests::server::free_port()?);
    let kafka = "kafka://HOST/t --kafka-properties f";
    for (to, file, said) in [
        ("ftp://u:hunter2@HOST", "", "must begin with kafka://"),
        ("kafka://u:hunter2@HOST/t", "", "credentials belong in"),
        ("kafka://HOST", "", "/TOPIC"),
        (
            kafka,
            "\u{feff}# mine\r\n\r\ntopic.acks = 1\r\n",
            "acks is set by Covenant",
        ),
        (kafka, "sasl.pasword=hunter2", "sasl.pasword"),
        (kafka, "hunter2", "line 1"),
        (kafka, "a\0=\0b\0", "UTF-16"),
        (kafka, "security.protocol=ssl", "--features kafka-full"),
        ("http://HOST", "", "needs a signing secret"),
        ("http://HOST --secret-file f", "", "at least 24"),
        ("http://HOST --secret-file f", "hunter2", "at least 24"),
        (
            "https://HOST --secret-file f --ca-file f",
            SECRET,
            "no certificate",
        ),
        ("- --no-coordinator", "", "needs an outbox"),
        ("- --crash-at e.mail.accepted", "", "e.event.read"),
    ] {
        std::fs::write(directory.path().join("f"), file)?;
        let line = format!("relay --consumer relay --endpoint http://HOST --to {to}")
            .replace("HOST", &unused.to_string());
        let ran = covenant(line).dir(&directory).exits(2).await?;
        ensure!(
            ran.stderr.contains(said) && !ran.stderr.contains("hunter2"),
            "{ran}"
        );
    }
    Ok(())
}
