//! Runs the steps of the transfer demo and checks the result of each.

use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use covenant_client::{
    Branch, Client, Error, Outcome, RefusalKind, Transaction, UnixMillis, Wait, from_timestamp, unix_now, v1,
};
use covenant_kit::child::{Child, poll};
use covenant_kit::progress::Progress;
use covenant_kit::{READ_TIMEOUT, ledger_client, operation};
use covenant_notify::{State, amount_text};
use covenant_proto::ledger::v1::Account;

use super::cluster::Cluster;
use super::cluster::Node::{self, Coordinator, LedgerA, LedgerB};
use super::holds::{Hold, Outage};
use super::ledger_kind::Kind;
use super::receivers::{Protocol, Receiver};
use super::timeline::{Part, Timeline};
use crate::exit::Failure;
use crate::view::millis;

const ACCOUNTS: [(Node, &str); 2] = [(LedgerA, "alice"), (LedgerB, "bob")];

/// In minor units: what alice starts with, what a transfer moves, and an overdraft.
const OPENING: i64 = 500_000;
const AMOUNT: i64 = 100_000;
const TOO_MUCH: i64 = 9_999_900;

/// The deadline of each transaction.
const DEADLINE_MS: u64 = 3_000;

/// The longest wait for an answer or a condition.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout of a call during which the coordinator crashes.
const CRASH_TIMEOUT: Duration = Duration::from_millis(800);

/// The signal with which a crash point ends a process.
pub(super) const SIGABRT: i32 = 6;

type Result<T = ()> = std::result::Result<T, Failure>;

struct Story<'a> {
    cluster: &'a mut Cluster,
    timeline: &'a mut Timeline,
    holds: Vec<Hold>,
    outages: Vec<Outage>,
}

/// Starts the processes, runs all steps, and returns how long each hold lasted.
pub(super) async fn tell(
    cluster: &mut Cluster,
    timeline: &mut Timeline,
    [a, b]: [Kind; 2],
) -> Result<Vec<Part>> {
    let alice = format!("alice={OPENING}:THB");
    cluster.add_ledger(LedgerA, a, &alice).await?;
    cluster.add_ledger(LedgerB, b, "bob=0:THB").await?;
    cluster
        .start(Coordinator, Some("c.commit.sent_some:T100"))
        .await?;
    cluster.start(LedgerA, None).await?;
    cluster.start(LedgerB, Some("p.decision.received:T300")).await?;
    let mut story = Story {
        cluster,
        timeline,
        holds: Vec::new(),
        outages: Vec::new(),
    };
    let (opening, a, b) = (baht(OPENING), a.name(), b.name());
    story.note(&format!(
        "alice has {opening} at ledger-a ({a}), bob has 0.00 THB at ledger-b ({b}); a coordinator and \
         the two ledgers run as three processes, each with its own durable log"
    ));
    story.ordinary().await?;
    story.overdraft().await?;
    story.coordinator_dies_after_commit().await?;
    story.coordinator_dies_before_decision().await?;
    story.ledger_dies_after_yes().await?;
    story.event_is_repeated().await?;
    story.adds_up().await?;
    story.report_holds().await
}

impl Story<'_> {
    async fn ordinary(&mut self) -> Result {
        let title = format!("An ordinary transfer: {} from alice to bob", baht(AMOUNT));
        self.timeline.step(&title);
        let word = self.send(&transfer("T1", AMOUNT), AMOUNT).await?.word();
        let text = format!("T1: both ledgers voted YES, and the caller is told {word}");
        self.check(&text, word == "COMMITTED");
        self.settled(1).await
    }

    async fn overdraft(&mut self) -> Result {
        let title = format!("An overdraft: {} from alice to bob", baht(TOO_MUCH));
        self.timeline.step(&title);
        let outcome = self.send(&transfer("T2", TOO_MUCH), TOO_MUCH).await?;
        let why = outcome.view().and_then(|view| view.reason.clone());
        let (word, why) = (outcome.word(), why.unwrap_or_default());
        let text = format!("T2: {word} ({} by {})", why.code, why.participant);
        self.check(&text, word == "ABORTED" && why.code == "INSUFFICIENT_FUNDS");
        self.settled(1).await
    }

    async fn coordinator_dies_after_commit(&mut self) -> Result {
        let title = "The coordinator crashes after writing COMMIT of T100 to disk: ledger-a has received it, \
            ledger-b has not";
        self.timeline.step(title);
        let mut t100 = transfer("T100", AMOUNT);
        let died = self.send_into_crash(&t100).await?;
        let text = "alice paid: ledger-a knows the decision";
        self.becomes(LedgerA, OPENING - 2 * AMOUNT, text).await?;
        let text = "ledger-b is in doubt: it holds the credit and waits for the decision";
        self.check(text, self.balance(LedgerB).await? == (AMOUNT, 0, AMOUNT));
        self.restart_coordinator(died, Some("c.votes.all:T200")).await?;
        self.settled(2).await?;
        let word = self.get(&t100).await?.word();
        self.check(&format!("tx get T100 says {word}"), word == "COMMITTED");
        let word = self.send(&t100, AMOUNT).await?.word();
        let text = format!("T100 is sent again: {word}, and no money moves");
        self.check(&text, word == "COMMITTED");
        self.settled(2).await?;
        t100.branches = transfer("T100", 2 * AMOUNT).branches;
        let (told, refused) = match self.client()?.execute(&t100, TIMEOUT).await {
            Err(Error::Refused(refusal)) => (refusal.reason, refusal.kind == RefusalKind::AlreadyExists),
            Err(error) => (error.to_string(), false),
            Ok(outcome) => (outcome.word().to_owned(), false),
        };
        self.check(&format!("T100 with another amount is refused ({told})"), refused);
        self.settled(2).await
    }

    async fn coordinator_dies_before_decision(&mut self) -> Result {
        let title = "The coordinator crashes after all votes for T200 have arrived, before it decides";
        self.timeline.step(title);
        let t200 = transfer("T200", AMOUNT);
        let died = self.send_into_crash(&t200).await?;
        let holders = self.holders("T200").await?;
        self.check("both ledgers voted YES and hold the money", holders.len() == 2);
        self.note("the deadline of T200 passes, and nobody answers the ledgers' inquiries");
        let left = Duration::from_millis((t200.created + DEADLINE_MS).saturating_sub(unix_now()));
        let let_go = async || Ok((self.holders("T200").await?.len() != 2).then_some(()));
        let still_hold = poll(left, let_go).await?.is_none();
        self.check(
            "both ledgers still hold the money: neither may decide alone",
            still_hold,
        );
        self.restart_coordinator(died, None).await?;
        for (ledger, since) in holders {
            let link = self.cluster.link(ledger)?;
            let is_free = async || Ok(ledger_client::holds(&link).await?.items.is_empty().then(unix_now));
            let time = since..wait_for(&format!("{} to abort T200", ledger.name()), is_free).await?;
            self.holds.push(Hold {
                id: t200.id.clone(),
                ledger,
                ended: "ABORTED",
                time,
            });
        }
        let text =
            "the ledgers asked, were told ABORT (no record means not committed), and released the money";
        self.check(text, true);
        self.settled(2).await?;
        let word = self.get(&t200).await?.word();
        let text = format!("tx get T200 says {word}: it left no record");
        self.check(&text, word == "NOT_FOUND");
        let word = self.send(&t200, AMOUNT).await?.word();
        let text = format!("T200 is sent again with the same id and content: {word}");
        self.check(&text, word == "COMMITTED");
        self.settled(3).await
    }

    async fn ledger_dies_after_yes(&mut self) -> Result {
        let title = "ledger-b crashes after voting YES for T300, before it applies the decision";
        self.timeline.step(title);
        let mut t300 = transfer("T300", AMOUNT);
        t300.wait = Wait::Decided;
        let word = self.send(&t300, AMOUNT).await?.word();
        let text = format!("T300: both voted YES, and the caller is told {word}");
        self.check(&text, word == "COMMITTED");
        let died = self.death(LedgerB, "ledger-b has crashed").await?;
        let text = "alice paid; bob's side waits for ledger-b";
        self.becomes(LedgerA, OPENING - 4 * AMOUNT, text).await?;
        self.cluster.start(LedgerB, None).await?;
        self.rejoined(LedgerB, LedgerB, died).await?;
        let in_doubt = self.cluster.process(LedgerB).ready["in_doubt"] == 1;
        let text = "ledger-b has recovered from its log: it is in doubt about T300 and still holds the money";
        self.check(text, in_doubt);
        self.settled(4).await
    }

    async fn event_is_repeated(&mut self) -> Result {
        self.timeline
            .step("The event of T400 is delivered twice, and alice is notified once");
        let events = [operation::transfer_completed(
            "ledger-a/alice",
            "ledger-b/bob",
            AMOUNT,
            "THB",
        )];
        let client = self.client()?;
        for (id, amount, expected) in [("T399", TOO_MUCH, "ABORTED"), ("T400", AMOUNT, "COMMITTED")] {
            let word = client
                .execute_with_events(&transfer(id, amount), &events, TIMEOUT)
                .await?
                .word();
            self.check(&format!("{id} is sent with an event: {word}"), word == expected);
        }
        let count = client.feed().get(TIMEOUT).await?.newest;
        self.check(
            &format!("the feed has {count} event: an aborted transfer publishes none"),
            count == 1,
        );

        let webhook = Receiver::start(Protocol::Http).await?;
        self.deliver_twice(
            "relay",
            &format!("--consumer relay --to http://{}", webhook.address),
        )
        .await?;
        let count = webhook.count("ce-id: T400/1");
        self.check(
            &format!("the webhook got it {count} times, under the same id T400/1"),
            count == 2,
        );

        let mail = Receiver::start(Protocol::Smtp).await?;
        let push = Receiver::start(Protocol::Http).await?;
        let flags = format!(
            "--recipients people.csv --mail-from bank@example.com --smtp smtp+plain://{} --push http://{}",
            mail.address, push.address
        );
        let _notify = self.deliver_twice("notify", &flags).await?;
        let store = self.cluster.notifications();
        let all_sent = async || {
            let rows = store.list(None, None, 0, u32::MAX).await?;
            Ok(rows.iter().all(|row| row.state == State::Sent).then_some(()))
        };
        wait_for("the notifications", all_sent).await?;
        let title = format!("You sent {}", baht(AMOUNT));
        let (mails, pushes) = (mail.count(&title), push.count(&title));
        let text = format!(
            "the inbox recognised the duplicate: alice has {mails} e-mail and {pushes} push, {title:?}"
        );
        self.check(&text, (mails, pushes) == (1, 1));
        self.settled(5).await
    }

    /// Crashes a consumer between delivery and acknowledgement, and restarts it.
    async fn deliver_twice(&mut self, name: &str, flags: &str) -> Result<Child> {
        let feed = self.client()?.feed();
        let lag = async || -> Result<Option<u64>> {
            let consumers = feed.get(TIMEOUT).await?.consumers;
            Ok(consumers.iter().find(|one| one.name == name).map(|one| one.lag))
        };
        let mut dying = self
            .cluster
            .consumer(&format!("{name} {flags} --crash-at e.event.published"))?;
        let status = wait_for(&format!("{name} to crash"), async || Ok(dying.ended())).await?;
        if status.signal() != Some(SIGABRT) {
            return Err(Failure::internal("CHILD", dying.log_tail()));
        }
        let text = format!("`covenant {name}` handles the event, and is killed before it acknowledges");
        self.check(&text, lag().await? == Some(1));
        let again = self.cluster.consumer(&format!("{name} {flags}"))?;
        let text = "it is restarted, gets the event again, and acknowledges";
        wait_for(text, async || Ok(lag().await?.filter(|lag| *lag == 0))).await?;
        self.check(text, true);
        Ok(again)
    }

    async fn adds_up(&mut self) -> Result {
        self.timeline.step("The money adds up");
        let (a, b) = (self.balance(LedgerA).await?.0, self.balance(LedgerB).await?.0);
        let [alice, bob, both] = [a, b, a + b].map(baht);
        let text = format!("alice has {alice}, bob has {bob}: together {both}");
        self.check(&text, a + b == OPENING);
        for (ledger, _) in ACCOUNTS {
            let (name, link) = (ledger.name(), self.cluster.link(ledger)?);
            let accounts = ledger_client::accounts(&link, true).await?.items;
            let sum: i64 = accounts.iter().map(|account| account.posted).sum();
            let text = format!("{name}: all accounts, including the ledger's own, add up to {sum}");
            self.check(&text, sum == 0);
            let holds = ledger_client::holds(&link).await?.items.len();
            self.check(&format!("{name}: {holds} holds are left"), holds == 0);
        }
        let count = left_in_doubt(&self.client()?).await?;
        self.check(&format!("{count} transactions are in doubt"), count == 0);
        Ok(())
    }

    async fn report_holds(mut self) -> Result<Vec<Part>> {
        for (ledger, account) in ACCOUNTS {
            let link = self.cluster.link(ledger)?;
            for entry in ledger_client::entries(&link, account).await?.items {
                let end = entry.posted_at.as_ref().and_then(from_timestamp);
                self.holds.extend(end.zip(entry.held_for).map(|(end, held)| Hold {
                    id: entry.transaction_id,
                    ledger,
                    ended: "COMMITTED",
                    time: end.saturating_sub(millis(&held))..end,
                }));
            }
        }
        self.holds.sort_by_key(|hold| hold.time.start);
        Ok(self.holds.iter().map(|hold| hold.report(&self.outages)).collect())
    }

    fn note(&mut self, text: &str) {
        self.timeline.event(text, None);
    }

    fn check(&mut self, text: &str, held: bool) {
        self.timeline.event(text, Some(held));
    }

    fn client(&self) -> Result<Client> {
        self.cluster.link(Coordinator).map(Client::with_link)
    }

    async fn send(&mut self, sent: &Transaction, amount: i64) -> Result<Outcome> {
        self.note(&format!("{} is sent: alice pays bob {}", sent.id, baht(amount)));
        Ok(self.client()?.execute(sent, TIMEOUT).await?)
    }

    async fn get(&self, sent: &Transaction) -> Result<Outcome> {
        Ok(self.client()?.get(&sent.id, Some(sent.created), TIMEOUT).await?)
    }

    /// Sends a transfer that triggers the coordinator's crash point, and returns the time of the crash.
    async fn send_into_crash(&mut self, sent: &Transaction) -> Result<UnixMillis> {
        let (id, client) = (&sent.id, self.client()?);
        self.note(&format!("{id} is sent: alice pays bob {}", baht(AMOUNT)));
        let death = self.death(Coordinator, "the coordinator has crashed");
        let (outcome, died) = tokio::join!(client.execute(sent, CRASH_TIMEOUT), death);
        let (word, died) = (outcome?.word(), died?);
        let text = format!("{id}: the caller is told {word}, neither success nor failure");
        self.check(&text, word == "UNKNOWN");
        Ok(died)
    }

    async fn death(&mut self, node: Node, text: &str) -> Result<UnixMillis> {
        let ended = async || Ok(self.cluster.process(node).ended());
        let status = wait_for(&format!("{} to crash", node.name()), ended).await?;
        self.check(text, status.signal() == Some(SIGABRT));
        Ok(unix_now())
    }

    async fn restart_coordinator(&mut self, died: UnixMillis, crash_at: Option<&str>) -> Result {
        self.cluster.start(Coordinator, crash_at).await?;
        self.rejoined(LedgerA, Coordinator, died).await?;
        self.rejoined(LedgerB, Coordinator, died).await?;
        let ready = self.cluster.process(Coordinator).ready.clone();
        self.note(&format!(
            "the coordinator is back: it replayed {} records, was serving after {} ms, and both \
             ledgers have joined again",
            ready["replayed"], ready["start_ms"]
        ));
        Ok(())
    }

    /// Waits until a ledger has joined after a crash, and notes the outage.
    async fn rejoined(&mut self, ledger: Node, dead: Node, died: UnixMillis) -> Result {
        let operators = self.client()?.operators();
        let joined = async || {
            let found = operators.participant(ledger.name(), READ_TIMEOUT).await?;
            let since = found.and_then(|one| from_timestamp(&one.joined_since?).filter(|_| one.joined));
            Ok(since.filter(|since| *since >= died))
        };
        let time = died..wait_for(&format!("{} to join again", ledger.name()), joined).await?;
        self.outages.push(Outage { ledger, dead, time });
        Ok(())
    }

    /// The ledgers that hold money for this transaction, and since when.
    async fn holders(&self, id: &str) -> Result<Vec<(Node, UnixMillis)>> {
        let mut holders = Vec::new();
        for (ledger, account) in ACCOUNTS {
            let mut holds = ledger_client::holds(&self.cluster.link(ledger)?).await?.items;
            holds.retain(|one| one.transaction_id == id && one.account == account && one.amount == AMOUNT);
            let since = holds.first().and_then(|hold| from_timestamp(&hold.since?));
            holders.extend(since.map(|since| (ledger, since)));
        }
        Ok(holders)
    }

    /// Posted, pending debit and pending credit of a ledger's only customer.
    async fn balance(&self, ledger: Node) -> Result<(i64, i64, i64)> {
        let accounts = ledger_client::accounts(&self.cluster.link(ledger)?, false).await?;
        let amounts = |one: &Account| (one.posted, one.pending_debit, one.pending_credit);
        let missing = || Failure::internal("ACCOUNT", format!("{} has no account", ledger.name()));
        accounts.items.first().map(amounts).ok_or_else(missing)
    }

    /// Waits until the ledger's customer has this balance and nothing is held.
    async fn becomes(&mut self, ledger: Node, posted: i64, text: &str) -> Result {
        let is_so = async || Ok((self.balance(ledger).await? == (posted, 0, 0)).then_some(()));
        wait_for(text, is_so).await?;
        self.check(text, true);
        Ok(())
    }

    /// Waits until both accounts show exactly this many transfers.
    async fn settled(&mut self, transfers: i64) -> Result {
        let moved = transfers * AMOUNT;
        for ((ledger, account), posted) in ACCOUNTS.into_iter().zip([OPENING - moved, moved]) {
            let text = format!("{account} has {}, and nothing is held", baht(posted));
            self.becomes(ledger, posted, &text).await?;
        }
        Ok(())
    }
}

/// A transfer from alice to bob that is answered when both ledgers have done it.
fn transfer(id: &str, amount: i64) -> Transaction {
    let branch = |(ledger, account): (Node, &str), amount| {
        Branch::new(ledger.name(), operation::post(&[(account, amount)], "THB"))
    };
    Transaction {
        id: id.to_owned(),
        created: unix_now(),
        branches: vec![branch(ACCOUNTS[0], -amount), branch(ACCOUNTS[1], amount)],
        timeout: Some(Duration::from_millis(DEADLINE_MS)),
        wait: Wait::Completed,
        trace: None,
    }
}

/// Polls until `probe` finds something. Its errors are retried, because a server may be restarting.
pub(super) async fn wait_for<T>(what: &str, mut probe: impl AsyncFnMut() -> Result<Option<T>>) -> Result<T> {
    let (progress, mut last) = (Progress::default(), String::new());
    progress.show(&format!("waiting: {what}"));
    let tolerant = async || {
        let remember = |failure: Failure| last = format!("; last error: {}", failure.message);
        Ok(probe().await.map_err(remember).unwrap_or(None))
    };
    let found = poll(TIMEOUT, tolerant).await?;
    let why = format!("timed out after {TIMEOUT:?} waiting for: {what}{last}");
    found.ok_or_else(|| Failure::internal("DEADLINE", why))
}

/// How many transactions stay in doubt. The coordinator lists one until its participants have confirmed the outcome,
/// which can be after the application was told.
pub(super) async fn left_in_doubt(client: &Client) -> Result<usize> {
    let mut count = 0;
    let is_none = async || {
        let page = client.list(v1::StateFilter::InDoubt, 0, "", READ_TIMEOUT).await?;
        count = page.transactions.len();
        Ok((count == 0).then_some(()))
    };
    poll(TIMEOUT, is_none).await?;
    Ok(count)
}

/// Formats minor units as `1,000.00 THB`.
fn baht(minor: i64) -> String {
    amount_text(minor, "THB")
}
