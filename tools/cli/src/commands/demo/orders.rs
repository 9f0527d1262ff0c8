//! `covenant demo --orders`: three orders as sagas, and the same three without an orchestrator. The shop is `covenant-shop`.

use std::path::PathBuf;

use covenant_client::Client;
use covenant_client::v1::{Saga, SagaState, StepState};
use covenant_kit::child::{Child, START_TIMEOUT, poll};
use covenant_kit::ledger_client::open_account;
use covenant_kit::object::Object;
use covenant_reconcile::{Ledger, reconcile, reconcile_sagas};
use covenant_shop::{Books, CREDIT, Choreography, PATIENCE, PRICE, Shop, order};

use super::cluster::Cluster;
use super::cluster::Node::{Coordinator, LedgerA, LedgerB};
use super::ledger_kind::Kind;
use super::timeline::Timeline;
use crate::exit::{Exit, Failure};
use crate::servers::print_ready;
use crate::stop::{StopArgs, unless_stopped};

type Result<T = ()> = std::result::Result<T, Failure>;

/// How an order changes the books.
type Changes = &'static [(&'static str, i64)];

const DELIVERED: Changes = &[
    ("alice", -PRICE),
    ("shop", PRICE),
    ("orders", 1),
    ("authorized", 1),
    ("stock", -1),
    ("cooked", 1),
    ("deliveries", 1),
    ("notified", 1),
];
const NOT_DELIVERED: Changes = &[("alice", CREDIT), ("shop", -CREDIT), ("cooked", 1)];

#[derive(clap::Args)]
pub(crate) struct ShopArgs {
    /// The directory of the services' databases.
    #[arg(long)]
    data_dir: PathBuf,
    /// The coordinator's address.
    #[arg(long)]
    endpoint: String,
    #[command(flatten)]
    stop: StopArgs,
}

/// Runs the shop's services until they are stopped.
pub(crate) async fn run_shop(args: ShopArgs) -> Result<Exit> {
    let (stop, shop) = (args.stop.start()?, Shop::open(&args.data_dir)?);
    print_ready(Object::default())?;
    unless_stopped(stop, shop.serve(&args.endpoint))
        .await
        .transpose()?;
    Ok(Exit::Done)
}

struct Story<'a> {
    cluster: &'a Cluster,
    timeline: &'a mut Timeline,
    client: Client,
    shop: Shop,
    services: Child,
    expected: Books,
}

/// Starts the processes and runs all orders.
pub(super) async fn tell(cluster: &mut Cluster, timeline: &mut Timeline, [a, b]: [Kind; 2]) -> Result {
    cluster.add_ledger(LedgerA, a, "alice=5000:THB").await?;
    cluster.add_ledger(LedgerB, b, "shop=1000:THB").await?;
    for node in [Coordinator, LedgerA, LedgerB] {
        cluster.start(node, None).await?;
    }
    open_account(&cluster.link(LedgerB)?, "escrow".into(), "THB", 0).await?;
    let mut story = Story {
        client: Client::with_link(cluster.link(Coordinator)?),
        shop: Shop::open(cluster.directory())?,
        services: start_services(cluster).await?,
        expected: Books::new(),
        cluster,
        timeline,
    };
    story.expected = story.books().await?;
    story.note(&format!(
        "a meal costs {PRICE}; at the start: {}",
        listed(&story.expected)
    ));
    story.good("order-1").await?;
    story.delivery_fails("order-2").await?;
    story.late_payment("order-3").await?;
    story.without_orchestrator().await?;
    story.reconcile().await
}

async fn start_services(cluster: &Cluster) -> Result<Child> {
    let mut child = cluster.consumer("demo-shop --data-dir .")?;
    child.line_with("ready", START_TIMEOUT).await?;
    Ok(child)
}

fn listed(books: &Books) -> String {
    Vec::from_iter(books.iter().map(|(name, count)| format!("{name} {count}"))).join(", ")
}

impl Story<'_> {
    async fn good(&mut self, id: &str) -> Result {
        self.timeline.step("A successful order, as a saga");
        self.start_until(id, "payments").await?;
        self.note("the courier confirms before the payment provider does, and both replies arrive twice");
        for service in ["delivery", "payments", "payments", "delivery"] {
            self.shop.reply(service, &[id], true)?;
        }
        self.ends(id, SagaState::Completed, &[]).await?;
        self.check_books(DELIVERED).await
    }

    async fn delivery_fails(&mut self, id: &str) -> Result {
        self.timeline.step("The delivery fails after the kitchen began");
        self.shop.reply("payments", &[id], true)?;
        self.start_until(id, "delivery").await?;
        self.note(&format!(
            "others can see the half-finished order: {}",
            listed(&self.books().await?)
        ));
        self.note("the services are killed, the courier declines, and the services restart");
        self.services.kill();
        self.shop.reply("delivery", &[id], false)?;
        self.services = start_services(self.cluster).await?;
        self.ends(id, SagaState::Compensated, &["a refund", "a credit"])
            .await?;
        self.check_books(NOT_DELIVERED).await
    }

    async fn late_payment(&mut self, id: &str) -> Result {
        self.timeline
            .step("PaymentAuthorized arrives after the cancellation");
        self.start_until(id, "payments").await?;
        self.client
            .sagas()
            .cancel(id, "alice changed her mind", PATIENCE)
            .await?;
        let is_closed = |saga: &Saga| {
            saga.steps[0]
                .undo
                .iter()
                .any(|run| run.state() == StepState::Done)
        };
        self.wait(id, "CancelOrder", is_closed).await?;
        self.shop.reply("payments", &[id], true)?;
        self.ends(id, SagaState::Compensated, &["ReleasePayment"]).await?;
        self.check_books(&[]).await
    }

    async fn without_orchestrator(&mut self) -> Result {
        self.shop.reply("delivery", &["order-5"], false)?;
        for (id, title, is_cancelled, changes) in [
            ("order-4", "a successful order", false, DELIVERED),
            ("order-5", "the delivery fails", false, NOT_DELIVERED),
            (
                "order-6",
                "a cancellation arrives before PaymentAuthorized",
                true,
                &[],
            ),
        ] {
            self.timeline.step(&format!("Without an orchestrator: {title}"));
            self.note(&format!(
                "each event has the correlation id {id}; at the end, all are delivered again in \
                 reverse order"
            ));
            let mut order = Choreography::place(&self.shop, &self.client, id).await?;
            let (mut events, mut lines) = (Vec::new(), Vec::new());
            while let Some(event) = order.next().await? {
                if is_cancelled && event.id.contains("PaymentAuthorized") {
                    order.cancel().await?;
                } else {
                    lines.extend(order.deliver(&event).await?);
                }
                events.push(event);
            }
            for event in events.iter().rev() {
                lines.extend(order.deliver(event).await?);
            }
            lines.iter().for_each(|line| self.note(line));
            self.check_books(changes).await?;
        }
        Ok(())
    }

    async fn reconcile(&mut self) -> Result {
        self.timeline.step("Ledgers, transactions and sagas agree");
        let mut ledgers = Vec::new();
        for node in [LedgerA, LedgerB] {
            let (name, link) = (node.name().into(), self.cluster.link(node)?);
            ledgers.push(Ledger { name, link });
        }
        let mut report = reconcile(self.client.clone(), &ledgers, String::new(), None).await?;
        reconcile_sagas(&self.client, "", &mut report).await?;
        let text = format!("reconcile finds {} differences", report.differences.len());
        self.timeline.event(&text, Some(report.differences.is_empty()));
        Ok(())
    }

    /// Starts an order, and waits until this service has accepted its step.
    async fn start_until(&self, id: &str, service: &str) -> Result<Saga> {
        self.client.sagas().start(&order(id), PATIENCE).await?;
        let is_accepted = |saga: &Saga| {
            let mut runs = saga.steps.iter().flat_map(|step| &step.forward);
            runs.any(|run| run.service == service && run.state() == StepState::Accepted)
        };
        self.wait(id, service, is_accepted).await
    }

    async fn wait(&self, id: &str, what: &str, holds: impl Fn(&Saga) -> bool) -> Result<Saga> {
        let look = async || Ok(Some(self.client.sagas().get(id, PATIENCE).await?.0).filter(&holds));
        poll(PATIENCE, look).await?.ok_or_else(|| {
            let why = format!(
                "{id} did not reach {what} in {PATIENCE:?}\n{}",
                self.services.log_tail()
            );
            covenant_shop::Error::Stalled(why).into()
        })
    }

    /// Waits for the end and prints the history, which must mention these words.
    async fn ends(&mut self, id: &str, state: SagaState, words: &[&str]) -> Result {
        let word = covenant_saga::word(state);
        let saga = self.wait(id, word, |saga| saga.state() == state).await?;
        self.timeline.event(&format!("{id} is {word}"), Some(true));
        for note in &saga.history {
            let step = note
                .step
                .checked_sub(1)
                .map_or(id, |at| &saga.steps[at as usize].name);
            let kind = note.kind().as_str_name().trim_start_matches("SAGA_NOTE_KIND_");
            let way = if note.undo { "undo" } else { "" };
            self.note(format!("{way:4} {step:16} {kind:11} {}", note.text).trim_end());
        }
        for word in words {
            let held = saga.history.iter().any(|note| note.text.contains(word));
            self.timeline
                .event(&format!("the history mentions {word}"), Some(held));
        }
        Ok(())
    }

    async fn books(&self) -> Result<Books> {
        let ledgers = [self.cluster.link(LedgerA)?, self.cluster.link(LedgerB)?];
        Ok(self.shop.books(&ledgers).await?)
    }

    async fn check_books(&mut self, changes: Changes) -> Result {
        for &(name, change) in changes {
            *self.expected.entry(name.into()).or_default() += change;
        }
        let books = self.books().await?;
        self.timeline.event(&listed(&books), Some(books == self.expected));
        if books != self.expected {
            self.note(&format!("expected: {}", listed(&self.expected)));
        }
        Ok(())
    }

    fn note(&mut self, text: &str) {
        self.timeline.event(text, None);
    }
}
