//! Ten batches of transfers while the coordinator, a relay and `covenant notify` die at each of their crash points for events.
//!
//! Transfer `Tn` moves n minor units, so a message names its transfer by the amount. E-mails are held when their result is
//! unknown, and pushes are sent again. Reconcile must be clean, and the receivers' own records must agree with the callers'.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::LazyLock;

use covenant_client::Client;
use covenant_fault::ConsumerPoint;
use covenant_tests::prelude::*;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::bank::{Bank, Receiver, completed, counts};

const ACCOUNTS: i64 = 50;
const LONG: Duration = Duration::from_secs(300);
const HOLD: &str = "--on-unknown-email hold";

/// The size of each batch. The variable `TRANSFERS` gives that of all ten, in whole thousands.
static BATCH: LazyLock<i64> =
    LazyLock::new(|| tier::number("TRANSFERS", 1_000).expect("a number") as i64 / 10);

/// The webhook refuses the event in the middle of this batch once, so that it becomes a dead letter and arrives out of order.
const REFUSED: i64 = 6;

/// A transfer in the middle of this batch that commits.
fn middle(batch: i64) -> i64 {
    batch * *BATCH + *BATCH / 2 + 5
}

/// Sends transfers and returns those that committed. Every tenth must abort, and every seventh is sent twice.
async fn send(client: &Client, numbers: Range<i64>) -> Result<Vec<i64>> {
    let one = async |n: i64| {
        let mut transfer = Transfer::new(format!("T{n}"), n).within(Duration::from_secs(60));
        transfer.from.account = format!("c{}", n % ACCOUNTS);
        transfer.to.account = if n % 10 == 0 { "nobody" } else { "bob" }.into();
        let events = [completed(
            &transfer.from.account,
            if n == middle(REFUSED) { "gone" } else { "bob" },
            n,
        )];
        let transaction = transfer.transaction();
        let word = client
            .execute_with_events(&transaction, &events, LONG)
            .await?
            .word();
        ensure!(
            word == "ABORTED" || (word == "COMMITTED" && n % 10 != 0),
            "T{n} is {word}"
        );
        if n % 7 == 0 {
            client
                .execute_with_events(&transaction, &events, LONG)
                .await?
                .is(word)?;
        }
        Ok(Vec::from_iter((word == "COMMITTED").then_some(n)))
    };
    stream::iter(numbers)
        .map(one)
        .buffer_unordered(*BATCH as usize * 64 / 1_000)
        .try_concat()
        .await
}

/// The keys of all copies that a receiver has, by transfer.
fn copies(receiver: &Receiver) -> Result<BTreeMap<i64, Vec<String>>> {
    let mut copies = BTreeMap::<_, Vec<_>>::new();
    for message in receiver.messages()? {
        let amount = message.at("title").or(message.at("amount"))?.to_string();
        let n: i64 = amount.replace(|one: char| !one.is_ascii_digit(), "").parse()?;
        if message.get("title").is_some() {
            assert_eq!(
                message.text("to")?.replace("@example.com", ""),
                format!("c{}", n % ACCOUNTS)
            );
        }
        copies.entry(n).or_default().push(message.text("key")?.to_owned());
    }
    Ok(copies)
}

fn relay(bank: &Bank, webhook: &Receiver, flags: &str) -> Result<Process> {
    let line = format!(
        "relay --consumer relay --to http://{} --on-dead continue {flags}",
        webhook.address
    );
    bank.cluster
        .covenant(&line)
        .env("COVENANT_WEBHOOK_SECRET", "A".repeat(32))
        .spawn()
}

/// Sends all transfers, with a death in the middle of each batch.
async fn send_and_kill(bank: &mut Bank, webhook: &Receiver) -> Result<BTreeSet<i64>> {
    let (client, mut committed) = (bank.cluster.client().clone(), BTreeSet::new());
    let consumers = (bank.notify(HOLD).await?, relay(bank, webhook, "")?);
    // Delay: the mail server is frozen while the coordinator dies for the first time.
    bank.mail.process.pause()?;
    for (batch, point, next) in [
        (0, "c.checkpoint.mid", Some("c.commit.appended")),
        (1, "c.commit.appended", Some("c.commit.forced")),
        (2, "c.commit.forced", None),
    ] {
        let (first, next) = (
            batch * *BATCH + 1,
            next.map(|point| format!("{point}:T{}", middle(batch + 1))),
        );
        let restart = async {
            let coordinator = &mut bank.cluster.coordinator;
            coordinator.process().died_at(point, LONG).await?;
            coordinator.respawn_as(
                &next
                    .as_deref()
                    .into_iter()
                    .fold(coordinator.launch().plain(), Launch::crash_at),
            )?;
            coordinator.wait_ready().await?;
            bank.cluster.wait_joined().await
        };
        committed.extend(tokio::try_join!(send(&client, first..first + *BATCH), restart)?.0);
        bank.mail.process.go_on()?;
    }
    drop(consumers);

    // Reordering: notify skips these events, and gets them after all others.
    let skipped = 3 * *BATCH + 1..3 * *BATCH + 3 * *BATCH / 10 + 1;
    committed.extend(send(&client, skipped.clone()).await?);
    let skip = format!(
        "event consumer reset notify --to {} --reason test --yes",
        jiff::Timestamp::now()
    );
    bank.cluster.exits(0, &skip).await?;

    let mut relay_points = ConsumerPoint::RELAY.iter();
    let points = ConsumerPoint::ALL
        .iter()
        .filter(|point| **point != ConsumerPoint::LetterStored);
    for (batch, point) in (3..).zip(points) {
        let crash = |point: &ConsumerPoint| format!("--crash-at {}:T{}/1", point.name(), middle(batch));
        let relay_point = relay_points.next();
        let mut notify = bank.notify(&format!("{HOLD} {}", crash(point))).await?;
        let mut relay = relay(bank, webhook, &relay_point.map(crash).unwrap_or_default())?;
        committed.extend(
            send(
                &client,
                (batch * *BATCH + 1).max(skipped.end)..(batch + 1) * *BATCH + 1,
            )
            .await?,
        );
        notify.died_at(point.name(), LONG).await?;
        if let Some(point) = relay_point {
            relay.died_at(point.name(), LONG).await?;
        }
    }
    Ok(committed)
}

/// Acts as the operator, who looks each held e-mail up in the mail server's log. Returns how many there were.
async fn resolve_held(bank: &Bank) -> Result<usize> {
    let idle = async || {
        for state in ["pending", "sending"] {
            bank.notification(&format!("list --state {state}"))
                .json(0)
                .await?
                .has("notifications=[]")?;
        }
        let consumers = bank.cluster.json(0, "event consumer list").await?;
        consumers.has("consumers.1.lag=0 consumers.1.dead_letters=0")
    };
    wait_until("all messages", LONG, &idle).await?;

    let held = bank
        .notification("list --state held --page-size 1000")
        .json(0)
        .await?;
    let (held, mails) = (held.column("notifications", "event_id")?, copies(&bank.mail)?);
    ensure!(held.contains(&&*format!("T{}/1", middle(7))), "{held:?}");
    for id in &held {
        let verb = if mails.contains_key(&id[1..id.len() - 2].parse()?) {
            "settle"
        } else {
            "resend"
        };
        bank.notification(&format!("{verb} {id} --channel email --reason log --yes"))
            .exits(0)
            .await?;
    }
    wait_until("the held messages", LONG, &idle).await?;
    Ok(held.len())
}

#[tokio::test]
async fn every_committed_transfer_has_its_event_and_one_notification_per_channel_and_no_other_has_any()
-> Result<()> {
    let accounts = || (0..ACCOUNTS).map(|n| format!("c{n}"));
    let open = |ledger: Launch, account| ledger.open(&format!("{account}=10000000:THB"));
    let plan = Plan::new()?.with(Who::LedgerA, |ledger| accounts().fold(ledger, open));
    let plan = plan
        .set("log.checkpoint_records", *BATCH * 12 / 10)
        .crash_at(Who::Coordinator, "c.checkpoint.mid");
    let mut bank = Bank::start(plan, None).await?;
    bank.customers(accounts(), "Customer")?;
    let webhook = Receiver::start("http", bank.cluster.directory()).await?;
    let committed = send_and_kill(&mut bank, &webhook).await?;
    let count = committed.len();
    ensure!(
        count as i64 > *BATCH * 85 / 10 && committed.last() == Some(&(10 * *BATCH - 1)),
        "{count} committed"
    );

    // Repeat: notify gets every event once more.
    bank.replay("notify").await?;
    bank.cluster
        .exits(
            0,
            &format!(
                "event dead retry relay T{}/1 --reason test --yes",
                middle(REFUSED)
            ),
        )
        .await?;
    let mut notify = bank.notify(&format!("{HOLD} --crash-at e.letter.stored")).await?;
    let _relay = relay(&bank, &webhook, "")?;
    counts(&notify, &format!("deliveries_total={count}"), LONG).await?;
    let held = resolve_held(&bank).await?;
    let report = bank
        .finds(&format!("--grace 1ms {}", bank.cluster.ledger_flags()), "")
        .await?;
    report.has(&format!(
        "transfers={count} events={count} notifications={}",
        2 * count
    ))?;
    report.has(&format!(
        "by_hand={held} under_way=0 not_comparable=0 no_recipient=0"
    ))?;

    let admitted = report.number("possibly_repeated")? as usize;
    for (name, receiver, allowed) in [
        ("mail", &bank.mail, 0..=0),
        ("push", &bank.push, 1..=admitted),
        ("webhook", &webhook, 1..=count),
    ] {
        let copies = copies(receiver)?;
        let wrong = &BTreeSet::from_iter(copies.keys().copied()) ^ &committed;
        ensure!(wrong.is_empty(), "{name}: {wrong:?}");
        assert_eq!(
            BTreeSet::from_iter(copies.values().flatten()).len(),
            count,
            "{name}: one key per transfer"
        );
        let repeated = copies.values().filter(|keys| keys.len() > 1).count();
        println!("{name}: {count} transfers, {repeated} repeated; {report}");
        ensure!(allowed.contains(&repeated));
    }

    // Only an invalid event reaches the last crash point. It has no notifications, and reconcile says so.
    bank.publish("bad", &[completed("c1", "bob", -1)]).await?;
    notify.died_at("e.letter.stored", LONG).await?;
    bank.cluster
        .json(0, "event dead list")
        .await?
        .has("letters.0.id=bad/1")?;
    bank.finds("--grace 1ms", &"NOTIFICATION_MISSING:bad ".repeat(2))
        .await
        .map(drop)
}
