//! Places orders while something happens to the chart.

use std::cell::Cell;

use covenant_client::{Client, Link};
use covenant_net::{Credentials, Files};
use covenant_sql::{Covenant, Error, Event};
use covenant_tests::databases::postgres_pool;
use covenant_tests::prelude::*;

use crate::site::Site;

/// The README's application.
pub(crate) struct Application {
    covenant: Covenant,
    pub(crate) placed: Cell<i64>,
    /// The longest time that an order has taken, with its repeats.
    pub(crate) longest: Cell<Duration>,
}

impl Application {
    pub(crate) async fn new(site: &Site<'_>, placed: i64) -> Result<Self> {
        let credentials = Credentials::load(&Files::in_dir(site.path("pki/caller-shop")))?;
        let link = Link::with_credentials(&site.endpoint().await?, &credentials)?;
        let [orders, stock] = site.shop.urls();
        let builder = Covenant::builder(Client::with_link(link))
            .postgres("orders", postgres_pool(&orders)?)
            .mysql("stock", mysql_async::Pool::from_url(stock)?);
        Ok(Self {
            covenant: builder
                .keys_in("orders")
                .timeout(Duration::from_secs(5))
                .build()?,
            placed: placed.into(),
            longest: Cell::default(),
        })
    }

    /// Places the next order, and repeats it under its key until it is answered.
    pub(crate) async fn order(&self) -> Result<()> {
        let (key, began) = (format!("order-{}", self.placed.get()), std::time::Instant::now());
        wait_until(&key, 3 * WAIT_LIMIT, async || {
            let run = self.covenant.run(&key, async |tx| {
                tx.emit(Event {
                    data: vec![b'.'; 12_000].into(),
                    ..covenant_tests::relay::event(&key, 1)
                })?;
                let orders = tx.postgres("orders").await?;
                orders
                    .execute("INSERT INTO orders (item) VALUES ('pen')", &[])
                    .await?;
                tx.mysql("stock")
                    .await?
                    .exec_drop("UPDATE stock SET n = n - 1", ())
                    .await
            });
            match run.await {
                Ok(_) | Err(Error::AlreadyDone { .. }) => Ok(()),
                Err(error) => bail!("{error}"),
            }
        })
        .await?;
        self.placed.set(self.placed.get() + 1);
        self.longest.update(|longest| longest.max(began.elapsed()));
        Ok(())
    }

    /// Places orders before, during and after an event. Each must then be in both databases once.
    pub(crate) async fn goes_through<T>(
        &self,
        site: &Site<'_>,
        event: impl Future<Output = Result<T>>,
    ) -> Result<()> {
        self.order().await?;
        let is_over = Cell::new(false);
        let event = async { event.await.map(|_| is_over.set(true)) };
        let orders = async {
            let mut pace = tokio::time::interval(Duration::from_millis(100));
            while !is_over.get() {
                pace.tick().await;
                self.order().await?;
            }
            self.order().await
        };
        tokio::try_join!(event, orders)?;
        site.shop.has_sold(self.placed.get()).await
    }
}
