//! `covenant notify` with servers that refuse it, with international addresses, and with a password that changes.

use covenant_tests::prelude::*;
use covenant_tests::relay::reports;

use super::bank::{Bank, Receiver, counts};
use super::stalled::is_stalled;

/// Replaces the answers of `customers.py`.
fn answer(bank: &Bank, lines: &str) -> Result<()> {
    let new = bank.cluster.directory().join("new");
    std::fs::write(&new, lines)?;
    Ok(std::fs::rename(&new, new.with_file_name("answers"))?)
}

#[tokio::test]
async fn a_server_that_refuses_the_sender_fails_nothing_and_gets_the_backlog_later() -> Result<()> {
    let bank = Bank::start(Plan::new()?, None).await?;
    let mut notify = bank.notify("").await?;
    for (round, (reply, status)) in [
        (
            "554 5.7.1 <alice@example.com>: Recipient address rejected: Access denied",
            "404",
        ),
        ("550 5.4.5 Daily user sending limit exceeded", "403"),
    ]
    .into_iter()
    .enumerate()
    {
        answer(&bank, &format!("mail *={reply}\nhttp *={status}"))?;
        for n in 0..20 {
            bank.pay(&format!("T{round}-{n}"), "alice").await?;
        }
        counts(&notify, "unsent:email=20 unsent:push=20", WAIT_LIMIT).await?;
        let causes = [
            "[-] email: ",
            &reply[4..9],
            "[-] push: ",
            &format!("HTTP {status}"),
        ];
        reports(&mut notify, "/readyz", &causes).await?;
        is_stalled(&bank.cluster, &reply[4..9]).await?;
        let status = bank.cluster.covenant("status --in-doubt-after 1ms").await?;
        ensure!(!status.stdout.contains("alice@"), "{status}");
        answer(&bank, "")?;
        let sent = format!("sent_total:email={0} sent_total:push={0}", 20 * (round + 1));
        counts(
            &notify,
            &format!("{sent} failed:email=0 failed:push=0"),
            2 * WAIT_LIMIT,
        )
        .await?;
        reports(&mut notify, "/readyz?verbose", &["[+] email", "[+] push"]).await?;
    }
    Ok(())
}

#[tokio::test]
async fn recipients_that_are_refused_in_the_same_words_fail_alone() -> Result<()> {
    let bank = Bank::start(Plan::new()?, None).await?;
    bank.customers(["alice", "blocked"], "A")?;
    answer(&bank, "mail blocked=554 5.7.1 Access denied\nhttp blocked=404")?;
    let mut notify = bank.notify("").await?;
    for id in ["B1", "B2"] {
        bank.pay(id, "blocked").await?;
    }
    reports(&mut notify, "/readyz", &["[-] email: ", "[-] push: "]).await?;
    bank.pay("A", "alice").await?;
    let each = "sent_total:C=1 failed:C=2 unsent:C=0 ";
    let both = each.replace('C', "email") + &each.replace('C', "push");
    counts(&notify, &both, 2 * WAIT_LIMIT).await?;
    reports(&mut notify, "/readyz?verbose", &["[+] email", "[+] push"]).await
}

#[tokio::test]
async fn failed_messages_are_resent_by_filter() -> Result<()> {
    for database in [None, Some("notify_filter")] {
        let bank = Bank::start(Plan::new()?, database).await?;
        bank.customers(["alice", "carol"], "A")?;
        answer(
            &bank,
            "mail alice=550 5.1.1 User unknown\nmail carol=552 5.2.2 100% full",
        )?;
        let _notify = bank.notify("").await?;
        let mut times = Vec::new();
        for (id, account) in [("A", "alice"), ("B", "alice"), ("C", "carol")] {
            times.push(jiff::Timestamp::now());
            bank.pay(id, account).await?;
            bank.reaches(id, "FAILED SENT").await?;
        }
        answer(&bank, "")?;
        let resend = |flags: &str| bank.notification(&format!("resend --reason fixed {flags}"));
        for (filter, events) in [
            ("--dry-run", "A/1 B/1 C/1"),
            ("--dry-run --channel push", ""),
            ("--dry-run --detail %", "C/1"),
            (&format!("--dry-run --until {}", times[1]), "A/1"),
            (
                &format!("--yes --since {} --detail 'user UNKNOWN'", times[1]),
                "B/1",
            ),
        ] {
            let listed = resend(&format!("--state failed {filter}")).json(0).await?;
            assert_eq!(
                listed.column("notifications", "event_id")?.join(" "),
                events,
                "{filter}"
            );
        }
        bank.reaches("B", "SENT_BY_HAND SENT").await?;
        bank.reaches("A", "FAILED SENT").await?;
        for (flags, code) in [("--state sent", 6), ("--channel email", 2), ("A/1", 2)] {
            resend(&format!("{flags} --yes")).exits(code).await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn international_addresses_work_with_and_without_smtputf8() -> Result<()> {
    let mut bank = Bank::start(Plan::new()?, None).await?;
    let people = "account,name,email,push_token\nledger-a/a,A,o'neil+bank@bücher.example,\nledger-a/b,B,สมศักดิ์@example.com,";
    std::fs::write(bank.cluster.directory().join("people.csv"), people)?;
    for (kind, flags, hello, second) in [
        ("plain", "", "xn--bnk-qla.example", "FAILED"),
        ("utf8", "--smtp-hello app.example", "app.example", "SENT"),
    ] {
        bank.mail = Receiver::start(kind, bank.cluster.directory()).await?;
        let line = format!(
            "notify --recipients people.csv --smtp smtp+plain://{} --mail-from 'Bänk (TH), Ltd. <no-reply@bänk.example>' {flags}",
            bank.mail.address
        );
        let _notify = bank
            .cluster
            .covenant(&line)
            .dir(bank.cluster.directory())
            .spawn()?;
        for (account, state) in [("a", "SENT"), ("b", second)] {
            let id = format!("{kind}-{account}");
            bank.pay(&id, account).await?;
            let rows = bank.reaches(&id, &format!("{state} OFF")).await?;
            ensure!(
                state == "SENT" || rows.text("0.detail")?.contains("SMTPUTF8"),
                "{rows}"
            );
        }
        let mails = bank.mail.messages()?;
        assert_eq!(mails[0].text("to")?, "o'neil+bank@xn--bcher-kva.example");
        mails[0].has(&format!("hello={hello} sender=no-reply@xn--bnk-qla.example"))?;
        ensure!(kind == "plain" || mails[mails.len() - 1].text("to")? == "สมศักดิ์@example.com");
    }
    Ok(())
}

#[tokio::test]
async fn a_new_password_needs_no_restart_and_an_empty_file_keeps_the_last() -> Result<()> {
    let mut bank = Bank::start(Plan::new()?, None).await?;
    let directory = bank.cluster.directory().to_owned();
    let certificate = "openssl req -x509 -newkey ed25519 -nodes -keyout key.pem -out cert.pem -subj /CN=test \
                       -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
    shell(certificate).dir(&directory).exits(0).await?;
    let password = "p@ss: wörd%41#\"$\\";
    std::fs::write(directory.join("login"), format!("bank@example.com\n{password}"))?;
    std::fs::write(directory.join("password"), "old")?;
    bank.mail = Receiver::start("starttls", &directory).await?;
    bank.smtp = format!("smtp://{}", bank.mail.address);
    let flags = "--smtp-user bank@example.com --smtp-password-file password --ca-file cert.pem";
    let mut notify = bank.notify(flags).await?;
    bank.pay("T", "alice").await?;
    reports(&mut notify, "/readyz", &["[-] email: ", "(535)"]).await?;
    std::fs::write(directory.join("password"), format!("{password}\r\n"))?;
    bank.reaches("T", "SENT SENT").await?;

    // The restart also closes the idle connection.
    std::fs::write(directory.join("password"), "")?;
    bank.mail.process.kill()?;
    let _mail = Receiver::spawn("starttls", bank.mail.address.port(), &directory).await?;
    bank.pay("U", "alice").await?;
    bank.reaches("U", "SENT SENT").await?.has("0.attempts=1")?;
    notify.says(&["password: it is empty"]).await
}
