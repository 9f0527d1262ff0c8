//! `covenant notify`, `covenant notification` and `covenant reconcile --events`, with a real SMTP server.

use covenant_tests::prelude::*;

use super::bank::{Bank, Receiver, completed, counts};

const NOW: &str = "--grace 1ms";

#[tokio::test]
async fn each_layer_stops_a_repeat_and_only_event_and_channel_is_the_right_unique_key() -> Result<()> {
    for database in [None, Some("notify_keys")] {
        let bank = Bank::start(Plan::new()?, database).await?;
        let notify = bank.notify("").await?;
        // Its messages take two attempts, and those of a repeat would take one.
        bank.pay("T", "busy").await?;
        bank.reaches("T", "SENT SENT").await?;
        let key = |columns| {
            format!(
                "DROP INDEX covenant_notifications_once; \
                 CREATE UNIQUE INDEX covenant_notifications_once ON covenant_notifications ({columns})"
            )
        };
        let no_inbox = "DELETE FROM covenant_inbox";
        // The right key alone holds, the inbox alone holds, and a key with the attempt in it does not.
        for (sql, deliveries, n) in [
            (no_inbox, 2, 1),
            (&key("event_id, channel, attempts"), 3, 1),
            (no_inbox, 4, 2),
        ] {
            bank.sql(sql).await?;
            bank.replay("notify").await?;
            counts(
                &notify,
                &format!("deliveries_total={deliveries} effects_total={n}"),
                WAIT_LIMIT,
            )
            .await?;
            bank.reaches("T", "SENT SENT ".repeat(n).trim()).await?;
            assert_eq!(bank.received()?, [n, n]);
        }
        bank.finds(NOW, &"NOTIFICATION_DOUBLE:T ".repeat(2)).await?;

        // A key without the channel loses the push.
        bank.sql(&format!(
            "DELETE FROM covenant_notifications; {}",
            key("event_id")
        ))
        .await?;
        let since = format!("{NOW} --since {}", jiff::Timestamp::now());
        bank.pay("U", "alice").await?;
        bank.reaches("U", "SENT").await?;
        assert_eq!(bank.received()?, [3, 2]);
        bank.finds(&since, "NOTIFICATION_MISSING:U").await?;
    }
    Ok(())
}

#[tokio::test]
async fn after_a_crash_a_message_is_sent_again_under_its_id_or_held_for_a_person() -> Result<()> {
    for database in [None, Some("notify_crash")] {
        let bank = Bank::start(Plan::new()?, database).await?;
        // Each account has one channel, so that the crash finds nothing under way on the other.
        let people = "account,name,email,push_token\nledger-a/email,,a@example.com,\nledger-a/push,,,token";
        std::fs::write(bank.cluster.directory().join("people.csv"), people)?;
        for (channel, at, point, receiver) in [
            ("email", 0, "e.mail.accepted", &bank.mail),
            ("push", 1, "e.push.accepted", &bank.push),
        ] {
            for (policy, order, state, copies) in [
                ("resend", "", "SENT", 2),
                ("hold", "resend", "SENT_BY_HAND", 2),
                ("hold", "settle", "SETTLED_BY_HAND", 1),
            ] {
                let (id, before) = (format!("{channel}-{order}"), receiver.messages()?.len());
                let shows = async |state: &str| {
                    let listed = bank.notification(&format!("list --event {id}/1")).json(0).await?;
                    listed
                        .has(&format!("notifications.{at}.state={state}"))
                        .map(|()| listed.to_string())
                };
                let mut dying = bank.notify(&format!("--crash-at {point}")).await?;
                bank.pay(&id, channel).await?;
                dying.died_at(point, WAIT_LIMIT).await?;
                shows("SENDING").await?;
                let _notify = bank.notify(&format!("--on-unknown-{channel} {policy}")).await?;
                if policy == "hold" {
                    eventually(async || shows("HELD").await).await?;
                    let line = format!("{order} {id}/1 --channel {channel} --actor ann --reason asked");
                    for (flag, code) in [("", 2), ("--dry-run", 0), ("--yes", 0), ("--yes", 6)] {
                        bank.notification(&format!("{line} {flag}")).exits(code).await?;
                    }
                }
                let listed = eventually(async || shows(state).await).await?;
                assert_eq!(listed.contains(&format!("{order} by ann at ")), policy == "hold");
                let got = &receiver.messages()?[before..];
                assert_eq!(got, vec![got[0].clone(); copies], "{id}");
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn every_answer_of_a_server_has_its_state_and_only_finished_messages_expire() -> Result<()> {
    for database in [None, Some("notify_answers")] {
        let bank = Bank::start(Plan::new()?, database).await?;
        let mut notify = bank
            .notify("--smtp-timeout 2s --on-unknown-email hold --on-unknown-push hold")
            .await?;
        let cases = [
            ("gone", "FAILED"),
            ("busy", "SENT"),
            ("silent", "HELD"),
            ("new", "NO_RECIPIENT"),
        ];
        for (account, _) in cases {
            bank.pay(account, account).await?;
        }
        for (account, state) in cases {
            bank.reaches(account, &format!("{state} {state}")).await?;
        }
        let each = "attempts_total:C=4 sent_total:C=1 held:C=1 failed:C=1 no_recipient_total:C=1 unsent:C=0 ";
        counts(
            &notify,
            &(each.replace('C', "email") + &each.replace('C', "push")),
            WAIT_LIMIT,
        )
        .await?;
        let open = "NOTIFICATION_FAILED:gone ".repeat(2) + &"NOTIFICATION_HELD:silent ".repeat(2);
        bank.finds(NOW, &open)
            .await?
            .has("transfers=4 notifications=8 no_recipient=2")?;
        eventually(async || {
            let status = bank.cluster.exits(1, "status --in-doubt-after 1s").await?;
            status.prints(&["CONSUMER_STALLED", "(held: 2, failed: 2)"])
        })
        .await?;

        bank.customers(["new", "new"], "")?;
        notify.says(&["line 3: ledger-a/new is listed twice"]).await?;
        bank.customers(["new"], "")?;
        notify.says(&["read 1 recipients"]).await?;
        bank.notification("resend new/1 --channel push --reason added --yes")
            .exits(0)
            .await?;
        bank.reaches("new", "NO_RECIPIENT SENT_BY_HAND").await?;
        notify.terminate()?;
        notify.finished(WAIT_LIMIT).await?.exits(0)?;

        let _notify = bank.notify("--retention 1ms").await?;
        bank.reaches("busy", "").await?;
        bank.replay("notify").await?;
        let letters = bank
            .cluster
            .shows(0, "event dead list", "letters.3.state=DEAD")
            .await?;
        contains(&letters.to_string(), &["older than the inbox remembers"])?;
        bank.finds(NOW, &open)
            .await?
            .has("notifications=4 not_comparable=4")?;
        assert_eq!(bank.received()?, [2, 3]);
    }
    Ok(())
}

#[tokio::test]
async fn pushes_go_on_while_the_mail_server_is_down_and_only_one_process_sends() -> Result<()> {
    for database in [None, Some("notify_outage")] {
        let mut bank = Bank::start(Plan::new()?, database).await?;
        bank.mail.process.kill()?;
        let notify = bank.notify("--max-unfinished 3").await?;
        bank.command("--consumer second")
            .exits(6)
            .await?
            .says(&["another `covenant notify`"])?;
        if database.is_some() {
            let cut = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
                       WHERE datname = current_database() AND application_name = 'covenant'";
            bank.sql(cut).await?;
        }
        for id in ["A", "B", "C"] {
            bank.pay(id, "alice").await?;
            bank.reaches(id, "PENDING SENT").await?.has("0.unanswered=0")?;
        }
        counts(&notify, "unsent:email=3", WAIT_LIMIT).await?;
        bank.pay("D", "alice").await?;
        notify.says(&["--max-unfinished is 3"]).await?;
        bank.finds("", "").await?.has("under_way=5")?;
        let late = "NOTIFICATION_LATE:A NOTIFICATION_LATE:B NOTIFICATION_LATE:C NOTIFICATION_MISSING:D NOTIFICATION_MISSING:D";
        bank.finds(NOW, late).await?;
        let _mail = Receiver::spawn("plain", bank.mail.address.port(), bank.cluster.directory()).await?;
        counts(&notify, "sent_total:email=4 sent_total:push=4", 2 * WAIT_LIMIT).await?;
        assert_eq!(bank.received()?, [4, 4]);
    }
    Ok(())
}

#[tokio::test]
async fn mail_needs_a_trusted_certificate_and_the_password_and_text_stays_text() -> Result<()> {
    let mut bank = Bank::start(Plan::new()?, None).await?;
    let files = "openssl req -x509 -newkey ed25519 -nodes -keyout key.pem -out cert.pem -subj /CN=test \
                 -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE; echo s3cret > right; echo s3cre > wrong";
    shell(files).dir(bank.cluster.directory()).exits(0).await?;
    let payee = "<i>\"\r\n.\r\nBcc: x@example.com";
    let login = "--smtp-user bank --smtp-password-file";
    for (kind, scheme, name) in [
        ("starttls", "smtp", "\"A\" <b@c.d>, \\&"),
        ("tls", "smtps", "สม <b@c.d>, &"),
    ] {
        bank.mail = Receiver::start(kind, bank.cluster.directory()).await?;
        bank.smtp = format!("{scheme}://{}", bank.mail.address);
        bank.customers(["alice"], &format!("\"{}\"", name.replace('"', "\"\"")))?;
        bank.publish(kind, &[completed("alice", payee, 123_456)]).await?;
        for (flags, says) in [("right", "certificate"), ("wrong --ca-file cert.pem", "(535)")] {
            let mut notify = bank.notify(&format!("{login} {flags}")).await?;
            notify.says(&["cannot send", says]).await?;
            notify.terminate()?;
            ensure!(!notify.finished(WAIT_LIMIT).await?.stderr.contains("s3cre"));
        }
        let _notify = bank.notify(&format!("{login} right --ca-file cert.pem")).await?;
        bank.reaches(kind, "SENT SENT").await?;
        let (mail, push) = (
            bank.mail.messages()?.remove(0),
            bank.push.messages()?.pop().context("no push")?,
        );
        mail.has("to=alice@example.com bcc=null")?;
        assert_eq!(*mail.list("names")?, [name]);
        contains(
            mail.text("plain")?,
            &[name, "You sent 1,234.56 THB", "<i>\"  .  Bcc"],
        )?;
        contains(mail.text("html")?, &["&lt;b@c.d&gt;", "&amp;", "&lt;i&gt;"])?;
        assert_eq!([push.text("name")?, push.text("transfer.to")?], [name, payee]);
    }
    for (start, says) in [
        ("smtp+plain://", "needs TLS"),
        ("smtp://u:s3cret@", "without user"),
    ] {
        bank.smtp = format!("{start}{}", bank.mail.address);
        bank.command(&format!("{login} right"))
            .exits(2)
            .await?
            .says(&[says])?;
    }
    Ok(())
}

#[tokio::test]
async fn reconcile_finds_missing_double_and_uncommitted_ones_but_does_not_judge_expired_ones() -> Result<()> {
    let bank = Bank::start(Plan::new()?.set("events.max_bytes", 105_000), None).await?;
    let _notify = bank.notify("").await?;
    bank.publish("none", &[]).await?;
    bank.finds("", "")
        .await?
        .has("transfers=1 events=0 under_way=1")?;
    bank.publish("two", &vec![completed("alice", "b", 1); 2]).await?;
    bank.cluster
        .exits(1, &format!("{TRANSFER} --id no --amount 9999999 --event"))
        .await?;
    bank.reaches("two", "SENT SENT").await?;
    let stray = "UPDATE covenant_notifications \
                 SET event_id = CASE channel WHEN 'email' THEN 'no/1' ELSE 'never/1' END WHERE event_id = 'two/2'";
    bank.sql(stray).await?;
    let found =
        "EVENT_DOUBLE:two EVENT_MISSING:none NOTIFICATION_NOT_COMMITTED:no NOTIFICATION_NOT_COMMITTED:never";
    bank.finds(NOW, found).await?;
    for n in 0..12 {
        bank.publish(&format!("T{n}"), &[completed("new", &"x".repeat(10_000), 1)])
            .await?;
    }
    // Each read from the oldest event delays the expiry, so repeating `reconcile` could keep it from ever coming.
    eventually(async || {
        let feed = bank.cluster.client().feed().get(WAIT_LIMIT).await?;
        ensure!(feed.expired == 4, "{feed:?}");
        Ok(())
    })
    .await?;
    let expected = "events.transfers=14 events.events=10 events.not_comparable=4";
    bank.cluster
        .shows(0, &format!("reconcile --events {NOW}"), expected)
        .await?;
    let mistyped = bank
        .cluster
        .covenant("reconcile --events --notifications typo.db");
    mistyped
        .dir(bank.cluster.directory())
        .exits(2)
        .await?
        .says(&["typo.db"])
}

#[tokio::test]
async fn reconcile_misses_the_notifications_of_an_event_that_expired_unread() -> Result<()> {
    let bank = Bank::start(Plan::new()?.set("events.retention_ms", 1_000), None).await?;
    drop(bank.notify("").await?);
    bank.pay("T", "alice").await?;
    bank.cluster.shows(0, "event tail", "events=[]").await?;
    bank.finds(NOW, "NOTIFICATION_MISSING:T NOTIFICATION_MISSING:T")
        .await
        .map(drop)
}

#[tokio::test]
async fn any_transaction_id_is_notified_and_nobody_hears_of_another_payer() -> Result<()> {
    let bank = Bank::start(Plan::new()?, None).await?;
    let _notify = bank.notify("").await?;
    bank.pay(&String::from_iter(' '..='~'), "alice").await?;
    let mut other = completed("alice", "b", 1);
    other.data = completed("carol", "b", 1).data;
    bank.publish("T", &[other]).await?;
    covenant_tests::relay::has_letters(&bank.cluster, "notify", "T/1=Dead").await?;
    eventually(async || (bank.received()? == [1, 1]).then_some(()).context("not one each")).await
}

#[tokio::test]
async fn the_commands_of_the_manual_work() -> Result<()> {
    let bank = Bank::start(Plan::new()?, None).await?;
    let manual = std::fs::read_to_string(repository().join("docs/guides/notifications.md"))?
        .replace("127.0.0.1:8025", &bank.mail.address.to_string())
        .replace("covenant notify --", "exec covenant notify --");
    let blocks = markdown::blocks(&manual, "sh");
    let run = |block| {
        shell(block)
            .env("COVENANT_ENDPOINT", bank.cluster.coordinator.url())
            .dir(bank.cluster.directory())
    };
    let notify = run(&blocks[0]).spawn()?;
    notify.says(&["read 1 recipients"]).await?;
    for block in &blocks[1..] {
        run(block).exits(0).await?;
        eventually(async || bank.notification("list --state sent").await?.prints(&["N1/1"])).await?;
    }
    bank.reaches("N1", "SENT SETTLED_BY_HAND").await.map(drop)
}
