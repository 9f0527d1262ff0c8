//! Reads the orders and the stock in one snapshot.

use std::time::Duration;

use covenant_client::Client;
use covenant_database::Database;
use covenant_database::snapshot::{Holder, Reader};
use covenant_rules::coordinator::MAX_HOLD_MS;
use covenant_site::databases::failed;

use super::Result;
use super::stores::{COUNT_ORDERS, ORDERS, STOCK, SUM_STOCK};
use crate::exit::Failure;

pub(super) struct Report(Vec<Reader>);

impl Report {
    pub(super) async fn open(client: &Client, urls: [String; 2]) -> Result<Self> {
        let mut readers = Vec::new();
        for (name, url) in [ORDERS, STOCK].into_iter().zip(urls) {
            let database =
                Database::new(&url).map_err(|why| Failure::internal("DATABASE_URL", why.to_string()))?;
            readers.push(Reader::connect(name, &database).await.map_err(failed)?);
        }
        let holder = Holder {
            operators: client.operators(),
            actor: "demo".into(),
            reason: "a report".into(),
            max_hold: Duration::from_millis(MAX_HOLD_MS),
        };
        holder.open(&mut readers).await.map_err(failed)?;
        Ok(Self(readers))
    }

    pub(super) async fn orders(&mut self) -> Result<i64> {
        self.number(0, COUNT_ORDERS).await
    }

    pub(super) async fn stock(&mut self) -> Result<i64> {
        self.number(1, SUM_STOCK).await
    }

    async fn number(&mut self, at: usize, sql: &str) -> Result<i64> {
        let rows = self.0[at].query(sql).await.map_err(failed)?;
        rows.number()
            .ok_or_else(|| Failure::internal("CHILD", format!("{sql} returned {rows:?}")))
    }
}
