//! `covenant demo --databases`: an order in one database and its stock in another, both or neither, under kills.

mod application;
mod report;
mod stores;

use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

use covenant_client::Client;
use covenant_kit::READ_TIMEOUT;
use covenant_kit::child::{self, Child, START_TIMEOUT};
use covenant_sql::{Builder, Error, MAX_TIMEOUT};
use tokio::sync::Barrier;

use super::cluster::Cluster;
use super::cluster::Node::Coordinator;
use super::story::{SIGABRT, left_in_doubt, wait_for};
use super::timeline::{Part, Timeline};
use crate::exit::Failure;
use crate::parse::quoted;
use application::{Application, NotPlaced, Rival, SHORT_DEADLINE};
pub(crate) use application::{ApplicationArgs, run_application};
pub(super) use stores::Stores;
use stores::{Books, ITEM, OPENING, ORDERS, SOLD_OUT, STOCK};

type Result<T = (), E = Failure> = std::result::Result<T, E>;

/// The crash point at which COMMIT is on disk and nobody has been told.
const AFTER_DECISION: &str = "c.commit.forced";

/// How long the application that gives up waits for the coordinator.
const SHORT_WAIT: Duration = Duration::from_secs(3);

struct Story<'a> {
    cluster: &'a mut Cluster,
    timeline: &'a mut Timeline,
    stores: &'a mut Stores,
    /// How many orders both databases must have by now.
    placed: i64,
}

/// Starts the coordinator and runs all steps.
pub(super) async fn tell(cluster: &mut Cluster, timeline: &mut Timeline, stores: &mut Stores) -> Result {
    for (name, url) in [ORDERS, STOCK].into_iter().zip(stores.urls()) {
        cluster.add_database(name, &url);
    }
    let mut story = Story {
        cluster,
        timeline,
        stores,
        placed: 0,
    };
    story.start_coordinator(None).await?;
    story.timeline.step("Two databases and one coordinator");
    if let Some(why) = story.stores.missing.clone() {
        story.note(&format!(
            "MariaDB or MySQL was not found ({why}), so the stock is in a second PostgreSQL database"
        ));
    }
    let [orders, stock] = story.stores.versions.clone();
    story.note(&format!(
        "{ORDERS} is in {orders}, and {STOCK} is in {stock}; `covenant serve` runs an agent for each"
    ));
    story.settled().await?;
    story.ordinary().await?;
    story.sold_out().await?;
    story.child_fails().await?;
    story.deadlock().await?;
    story.application_dies().await?;
    story.coordinator_dies().await?;
    story.database_dies().await?;
    story.reports().await?;
    story.adds_up().await
}

/// Leaves the coordinator and the databases running, and says how to use them.
pub(super) fn keep(cluster: Cluster, stores: Stores) -> Part {
    let (endpoint, [orders, stock]) = (cluster.url(Coordinator), stores.urls().map(|url| quoted(&url)));
    let commands = format!(
        "The coordinator and the databases are still running. Try these commands:
  export COVENANT_ENDPOINT={endpoint}
  export COORDINATOR_URL={endpoint}
  export ORDERS_URL={orders}
  export STOCK_URL={stock}
  export COVENANT_DATABASES=\"{ORDERS}=$ORDERS_URL {STOCK}=$STOCK_URL\"
  covenant status
  covenant tx list
In the root of the repository, and in a virtual environment, place an order from Python:
  pip install './participant/python[postgres,mysql]'
  python examples/python/order.py"
    );
    let variables = "COVENANT_ENDPOINT COORDINATOR_URL ORDERS_URL STOCK_URL COVENANT_DATABASES";
    cluster.keep_with(stores.leave(), &commands, variables)
}

impl Story<'_> {
    async fn ordinary(&mut self) -> Result {
        self.timeline
            .step("An order is inserted, its stock is taken, and an event is emitted");
        let application = self.application(|builder| builder)?;
        let committed = application.place("order-1", ITEM).await?;
        self.is_placed("order-1", committed.value).await?;
        self.timeline.step("The same key is sent again");
        self.is_done("order-1", &committed.transaction_id).await
    }

    async fn sold_out(&mut self) -> Result {
        self.timeline
            .step("An order is inserted, but its item is sold out");
        let application = self.application(|builder| builder)?;
        let placed = application.place("order-2", SOLD_OUT).await;
        let text = format!("order-2: the UPDATE finds no {SOLD_OUT}, and the application rolls back");
        self.expect(&text, matches!(placed, Err(NotPlaced::SoldOut)), &placed);
        self.holds_now([0, 0]).await
    }

    async fn child_fails(&mut self) -> Result {
        self.timeline
            .step("A nested transaction fails, and its parent goes on with another item");
        let application = self.application(|builder| builder)?;
        let committed = application.place_any("order-3", &[SOLD_OUT, ITEM]).await?;
        self.note(&format!(
            "order-3: the first child inserts an order, finds no {SOLD_OUT}, and is rolled back; the second takes a {ITEM}"
        ));
        self.is_placed("order-3", committed.value).await
    }

    async fn deadlock(&mut self) -> Result {
        self.timeline
            .step("Two orders deadlock across the databases, and neither server can see it");
        self.note(&format!(
            "order-4 locks a row in {ORDERS} and then waits in {STOCK}, and order-5 does the opposite"
        ));
        // No lock timeout ends before the deadline, so only the coordinator can help.
        let application = self.application(|builder| builder.lock_timeout(MAX_TIMEOUT))?;
        let (rivals, met) = ([Rival::default(), Rival::default()], Barrier::new(2));
        let (first, second) = tokio::try_join!(
            application.place_against("order-4", false, &rivals[0], &met),
            async {
                // Of two orders from the same millisecond, either could lose if they deadlock once more.
                tokio::time::sleep(Duration::from_millis(5)).await;
                application.place_against("order-5", true, &rivals[1], &met).await
            }
        )?;
        let victims = Vec::from_iter(rivals.iter().filter_map(|rival| rival.deadlock.get()));
        let text = "the coordinator finds the cycle, and one of the two is told DEADLOCK";
        self.expect(text, victims.len() == 1, &victims);
        victims.iter().for_each(|description| self.note(description));
        let has_both =
            self.stores.has_order(first.value).await? && self.stores.has_order(second.value).await?;
        self.check(
            "`run` repeats the victim, and both orders are COMMITTED",
            has_both,
        );
        self.placed += 2;
        self.holds_now([0, 0]).await
    }

    async fn application_dies(&mut self) -> Result {
        self.timeline
            .step("The application is killed after it has prepared, before it calls the coordinator");
        let ([orders, stock], began) = (self.stores.urls(), Instant::now());
        let endpoint = self.cluster.url(Coordinator);
        let arguments = ["demo-application", endpoint, &orders, &stock, "--stop-with-stdin"];
        let log = self.cluster.directory().join("application.log");
        let mut application = Child::spawn(&mut child::covenant(&arguments)?, &log)?;
        let line = application.line_with("prepared", START_TIMEOUT).await?;
        application.kill();
        self.note("kill -9: the application keeps no log, and is not restarted");
        self.holds_now([1, 1]).await?;
        self.note(&format!(
            "the transaction's deadline is {SHORT_DEADLINE:?} after its begin"
        ));
        self.settled().await?;
        let id = line["prepared"].as_str().unwrap_or_default();
        let word = self.client()?.get(id, None, READ_TIMEOUT).await?.word();
        let text = format!("the agents rolled both branches back after the deadline, and tx get says {word}");
        self.check(&text, word == "ABORTED" && began.elapsed() >= SHORT_DEADLINE);
        Ok(())
    }

    async fn coordinator_dies(&mut self) -> Result {
        self.timeline
            .step("The coordinator crashes after writing COMMIT to disk, and the application gives up");
        self.note(&format!(
            "the coordinator is restarted with --crash-at {AFTER_DECISION}"
        ));
        self.cluster.process(Coordinator).kill();
        self.start_coordinator(Some(AFTER_DECISION)).await?;
        let application = self.application(|builder| builder.commit_timeout(SHORT_WAIT).runs(1))?;
        let (placed, crashed) = tokio::join!(application.place("order-6", ITEM), self.crash());
        let id = match &placed {
            Err(NotPlaced::Library(Error::Unknown { transaction_id, .. })) => transaction_id.clone(),
            _ => None,
        };
        let text =
            format!("order-6: after {SHORT_WAIT:?} the application is told UNKNOWN, which is no failure");
        self.expect(&text, id.is_some(), &placed);
        crashed?;
        // The next step needs the same crash.
        self.start_coordinator(Some(AFTER_DECISION)).await?;
        self.note("the coordinator is back, and its agents commit both branches");
        self.placed += 1;
        self.settled().await?;
        self.is_done("order-6", &id.unwrap_or_default()).await
    }

    async fn database_dies(&mut self) -> Result {
        self.timeline
            .step("A database server is killed while it holds a prepared branch, and the application waits");
        let application = self.application(|builder| builder.commit_timeout(MAX_TIMEOUT))?;
        let place = async { Ok(application.place("order-7", ITEM).await?) };
        let (committed, ()) = tokio::try_join!(place, async {
            self.crash().await?;
            self.stores.kill_stock()?;
            let text = format!("kill -9: the server of {STOCK} does not answer");
            self.check(&text, self.stores.books().await.is_err());
            self.stores.restart_stock()?;
            self.note("it is restarted, and recovers the prepared branch from its own log");
            self.holds_now([1, 1]).await?;
            self.start_coordinator(None).await?;
            self.note("the coordinator is back, and its agents commit both branches");
            Ok::<_, Failure>(())
        })?;
        self.is_placed("order-7", committed.value).await
    }

    async fn reports(&mut self) -> Result {
        self.timeline
            .step("A report adds up both databases, and an order commits between its two queries");
        let mut report = report::Report::open(&self.client()?, self.stores.urls()).await?;
        let orders = (self.stores.books().await?.orders, report.orders().await?);
        let committed = self
            .application(|builder| builder)?
            .place("order-8", ITEM)
            .await?;
        self.is_placed("order-8", committed.value).await?;
        let plain = orders.0 + self.stores.books().await?.stock;
        self.check(
            &format!("two plain queries find only {plain} of the {OPENING} items"),
            plain == OPENING - 1,
        );
        let whole = orders.1 + report.stock().await?;
        self.check(
            &format!("in a snapshot, as `covenant database query` takes it, they find {whole}"),
            whole == OPENING,
        );
        Ok(())
    }

    async fn adds_up(&mut self) -> Result {
        self.timeline.step("The books add up");
        let Books {
            orders,
            stock,
            prepared,
        } = self.stores.books().await?;
        let text = format!("{orders} orders and {stock} items in stock are the {OPENING} of the start");
        self.check(&text, orders + stock == OPENING);
        let (client, prepared) = (self.client()?, prepared.iter().sum::<usize>());
        let events = client.feed().get(READ_TIMEOUT).await?.newest;
        let text = format!("the feed has {events} events: one for each order, and none for the others");
        self.check(&text, events == orders as u64);
        self.check(&format!("{prepared} branches are prepared"), prepared == 0);
        let count = left_in_doubt(&client).await?;
        self.check(&format!("{count} transactions are in doubt"), count == 0);
        Ok(())
    }

    /// The application was told that this order committed, so it must be visible at once.
    async fn is_placed(&mut self, key: &str, id: i64) -> Result {
        self.placed += 1;
        let text = format!("{key}: the application is told COMMITTED, and has the new order's id {id}");
        self.check(&text, self.stores.has_order(id).await?);
        self.holds_now([0, 0]).await
    }

    /// Sends a key again that this transaction has used.
    async fn is_done(&mut self, key: &str, id: &str) -> Result {
        let application = self.application(|builder| builder)?;
        let placed = application.place(key, ITEM).await;
        let is_done = matches!(
            &placed,
            Err(NotPlaced::Library(Error::AlreadyDone { transaction_id, .. })) if transaction_id == id
        );
        let text = format!("{key} is sent again: it has already taken effect, so no SQL of the order runs");
        self.expect(&text, is_done, &placed);
        self.holds_now([0, 0]).await
    }

    /// Waits for the coordinator to reach its crash point, which leaves both branches prepared.
    async fn crash(&mut self) -> Result {
        let ended = async || Ok(self.cluster.process(Coordinator).ended());
        let status = wait_for("the coordinator to crash", ended).await?;
        let text = "the coordinator has decided COMMIT, and crashes with its agents before it tells anybody";
        self.check(text, status.signal() == Some(SIGABRT));
        self.holds_now([1, 1]).await
    }

    async fn start_coordinator(&mut self, crash_at: Option<&str>) -> Result {
        self.cluster.start(Coordinator, crash_at).await?;
        let states = &self.cluster.process(Coordinator).ready["databases"];
        if [ORDERS, STOCK].iter().all(|name| states[name] == "joined") {
            return Ok(());
        }
        Err(Failure::internal(
            "START",
            format!("an agent did not join: {states}"),
        ))
    }

    /// Waits until nothing is prepared, and checks both databases.
    async fn settled(&mut self) -> Result {
        let is_free = async || Ok((self.stores.books().await?.prepared == [0, 0]).then_some(()));
        wait_for("the agents to finish the branches", is_free).await?;
        self.holds_now([0, 0]).await
    }

    /// Shows both databases, and checks that they have the orders so far and this many prepared branches.
    async fn holds_now(&mut self, prepared: [usize; 2]) -> Result {
        let expected = Books {
            orders: self.placed,
            stock: OPENING - self.placed,
            prepared,
        };
        let books = self.stores.books().await?;
        self.check(&books.to_string(), books == expected);
        if books != expected {
            self.note(&format!("expected {expected}"));
        }
        Ok(())
    }

    fn application(&self, adjust: impl FnOnce(Builder) -> Builder) -> Result<Application> {
        Application::new(self.cluster.url(Coordinator), &self.stores.urls(), adjust)
    }

    fn client(&self) -> Result<Client> {
        self.cluster.link(Coordinator).map(Client::with_link)
    }

    /// Like `check`, and shows what the application was told if the check fails.
    fn expect(&mut self, text: &str, held: bool, told: &impl std::fmt::Debug) {
        self.check(text, held);
        if !held {
            self.note(&format!("the application was told {told:?}"));
        }
    }

    fn note(&mut self, text: &str) {
        self.timeline.event(text, None);
    }

    fn check(&mut self, text: &str, held: bool) {
        self.timeline.event(text, Some(held));
    }
}
