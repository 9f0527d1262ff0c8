//! Places orders as an application does: with its own SQL, on its own pools, through `covenant-sql`.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use covenant_client::{Client, Event};
use covenant_sql::{Builder, Committed, Covenant, Error, Transaction};
use deadpool_postgres::{Manager, Pool};
use serde_json::json;
use tokio::sync::Barrier;
use tokio_postgres::NoTls;

use super::Result;
use super::stores::{ITEM, ORDERS, STOCK};
use crate::exit::{Exit, Failure};
use crate::output;
use crate::stop::StopArgs;

/// The deadline of the transaction whose application is killed. The library's default would make the demo wait for 30 s.
pub(super) const SHORT_DEADLINE: Duration = Duration::from_secs(4);

#[derive(clap::Args)]
pub(crate) struct ApplicationArgs {
    /// The coordinator's address.
    endpoint: String,
    /// The URL of the database with the orders.
    orders: String,
    /// The URL of the database with the stock.
    stock: String,
    #[command(flatten)]
    stop: StopArgs,
}

/// Why an order was not placed.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotPlaced {
    #[error("the item is sold out")]
    SoldOut,
    #[error(transparent)]
    Library(#[from] Error),
}

impl From<NotPlaced> for Failure {
    fn from(error: NotPlaced) -> Self {
        Self::internal("SHOP", format!("an order was not placed: {error}"))
    }
}

/// One of two orders that take the same two locks in opposite order.
#[derive(Default)]
pub(super) struct Rival {
    pub(super) runs: AtomicU32,
    /// The description of the deadlock, if this order was its victim.
    pub(super) deadlock: OnceLock<String>,
}

pub(super) struct Application {
    covenant: Covenant,
    has_mysql: bool,
}

impl Application {
    /// `adjust` changes the library's defaults.
    pub(super) fn new(
        endpoint: &str,
        [orders, stock]: &[String; 2],
        adjust: impl FnOnce(Builder) -> Builder,
    ) -> Result<Self> {
        let has_mysql = stock.starts_with("mysql:");
        let builder = Covenant::builder(Client::new(endpoint)?).postgres(ORDERS, postgres_pool(orders)?);
        let builder = if has_mysql {
            builder.mysql(STOCK, mysql_async::Pool::from_url(stock).map_err(unusable)?)
        } else {
            builder.postgres(STOCK, postgres_pool(stock)?)
        };
        let covenant = adjust(builder.keys_in(ORDERS)).build().map_err(unusable)?;
        Ok(Self { covenant, has_mysql })
    }

    /// Places an order at most once for this key, and returns its id.
    pub(super) async fn place(&self, key: &str, item: &str) -> Result<Committed<i64>, NotPlaced> {
        self.covenant.run(key, |tx| self.work(tx, item)).await
    }

    /// Tries each item in a child of its own, and keeps the first one that is in stock.
    pub(super) async fn place_any(&self, key: &str, items: &[&str]) -> Result<Committed<i64>, NotPlaced> {
        let block = |tx: Transaction| async move {
            for item in items {
                let child = tx.nested(item).await?;
                match self.work(child.clone(), item).await {
                    Ok(id) => return Ok(child.commit().await.map(|()| id)?),
                    Err(NotPlaced::SoldOut) => child.rollback().await?,
                    Err(error) => return Err(error),
                }
            }
            Err(NotPlaced::SoldOut)
        };
        self.covenant.run(key, block).await
    }

    /// Locks the first order's row and takes the stock, in either order. In between, the first run waits for its rival.
    pub(super) async fn place_against(
        &self,
        key: &str,
        is_stock_first: bool,
        rival: &Rival,
        met: &Barrier,
    ) -> Result<Committed<i64>, NotPlaced> {
        let lock = async |tx: &Transaction| {
            let select = "SELECT id FROM orders ORDER BY id LIMIT 1 FOR UPDATE";
            tx.postgres(ORDERS).await?.batch_execute(select).await
        };
        let meet = async || {
            if rival.runs.fetch_add(1, Ordering::Relaxed) == 0 {
                met.wait().await;
            }
        };
        let both = async |tx: Transaction| {
            if is_stock_first {
                let id = self.work(tx.clone(), ITEM).await?;
                meet().await;
                return Ok(lock(&tx).await.map(|()| id)?);
            }
            lock(&tx).await?;
            meet().await;
            self.work(tx, ITEM).await
        };
        let block = |tx| async {
            let placed = both(tx).await;
            if let Err(NotPlaced::Library(Error::Deadlock { description, .. })) = &placed {
                rival.deadlock.get_or_init(|| description.clone());
            }
            placed
        };
        self.covenant.run(key, block).await
    }

    async fn work(&self, tx: Transaction, item: &str) -> Result<i64, NotPlaced> {
        let insert = "INSERT INTO orders (item) VALUES ($1) RETURNING id";
        let orders = tx.postgres(ORDERS).await?;
        let id: i64 = orders.query_one(insert, &[&item]).await?.get(0);
        let taken = if self.has_mysql {
            let take = "UPDATE stock SET n = n - 1 WHERE item = ? AND n > 0";
            tx.mysql(STOCK).await?.exec_drop(take, (item,)).await?
        } else {
            let take = "UPDATE stock SET n = n - 1 WHERE item = $1 AND n > 0";
            tx.postgres(STOCK).await?.execute(take, &[&item]).await?
        };
        if taken == 0 {
            return Err(NotPlaced::SoldOut);
        }
        tx.emit(Event {
            r#type: "OrderPlaced".to_owned(),
            subject: format!("orders/{id}"),
            content_type: "application/json".to_owned(),
            data: json!({ "id": id }).to_string().into(),
            ..Event::default()
        })?;
        Ok(id)
    }

    /// Prepares an order in both databases, and does not commit it. A commit cannot be stopped between its prepare and its
    /// call to the coordinator, so this does the work as a called service does, which ends with the prepare.
    async fn only_prepare(&self, tx: &Transaction) -> Result<(), NotPlaced> {
        let call = tx.call().await?;
        let joined = self.covenant.join(call.context()).await?;
        self.work(joined.transaction().clone(), ITEM).await?;
        Ok(call.accept(Some(&joined.finish().await?))?)
    }
}

/// Prepares an order, prints `{"prepared": TRANSACTION_ID}`, and waits to be killed.
pub(crate) async fn run_application(args: ApplicationArgs) -> Result<Exit> {
    let (stop, urls) = (args.stop.start()?, [args.orders, args.stock]);
    let application = Application::new(&args.endpoint, &urls, |builder| builder.timeout(SHORT_DEADLINE))?;
    let tx = application.covenant.begin();
    application.only_prepare(&tx).await?;
    output::write(&output::compact(&json!({ "prepared": tx.id() }))?)?;
    stop.wait().await;
    Ok(Exit::Done)
}

fn postgres_pool(url: &str) -> Result<Pool> {
    let manager = Manager::new(url.parse().map_err(unusable)?, NoTls);
    Pool::builder(manager).build().map_err(unusable)
}

fn unusable(error: impl std::fmt::Display) -> Failure {
    Failure::internal("START", format!("the demo's application cannot start: {error}"))
}
