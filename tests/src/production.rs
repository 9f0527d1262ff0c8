//! What the tests of docs/operating/production.md and kubernetes.md share: their text, databases and application.

use std::path::Path;

use crate::databases::{Database, PASSWORD, Setup, USER};
use crate::prelude::*;

/// The code blocks in this language under a heading of these pages, or of etcd.md.
pub fn blocks(heading: &str, language: &str) -> Result<Vec<String>> {
    let read = |page| std::fs::read_to_string(repository().join("docs/operating").join(page));
    let pages = read("production.md")? + &read("kubernetes.md")? + &read("etcd.md")?;
    Ok(markdown::blocks(markdown::section(&pages, heading)?, language))
}

/// The README's two databases, on servers that ask for a password.
pub struct Shop {
    /// In PostgreSQL.
    pub orders: Database,
    /// In MariaDB.
    pub stock: Database,
}

/// How many pens there are at first.
const PENS: i64 = 1_000_000;

impl Shop {
    /// Starts the servers, and writes the page's two password files into the directory.
    pub async fn start(directory: &Path) -> Result<Self> {
        let (orders, stock) = Setup::default().servers().await?;
        // PostgreSQL 13 would store the password as MD5, which the rules below refuse.
        let scram = "SET password_encryption = 'scram-sha-256'";
        orders
            .admin(&format!("{scram}; ALTER ROLE {USER} PASSWORD '{PASSWORD}'"))
            .await?;
        orders.run("CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, item text NOT NULL)").await?;
        let pens = format!(
            "CREATE TABLE stock (item varchar(64) PRIMARY KEY, n int); INSERT INTO stock VALUES ('pen', {PENS})"
        );
        stock.run(&pens).await?;
        let rules = "local all all trust\nhost all all all scram-sha-256\n";
        std::fs::write(orders.data().await?.join("pg_hba.conf"), rules)?;
        orders.admin("SELECT pg_reload_conf()").await?;
        eventually(async || orders.session().await.err().context("no password is asked for")).await?;
        // As `echo` writes it, and as an editor on Windows saves it.
        std::fs::write(directory.join("orders.password"), format!("{PASSWORD}\n"))?;
        std::fs::write(
            directory.join("stock.password"),
            format!("\u{feff}{PASSWORD}\r\n"),
        )?;
        Ok(Self { orders, stock })
    }

    /// Two empty databases on the same servers.
    pub async fn empty(&self) -> Result<Self> {
        let (orders, stock) =
            tokio::try_join!(self.orders.another("orders_2"), self.stock.another("stock_2"))?;
        Ok(Self { orders, stock })
    }

    /// The page's text, with these databases in the place of those on the two named hosts.
    pub fn localize(&self, text: &str, [orders, stock]: [&str; 2]) -> String {
        let place = |one: &Database| format!("{USER}@{}/{}", one.address, one.name);
        let text = text.replace(&format!("shop@{orders}/orders"), &place(&self.orders));
        text.replace(&format!("shop@{stock}/stock"), &place(&self.stock))
    }

    /// The application's URLs, with their passwords.
    pub fn urls(&self) -> [String; 2] {
        [
            self.orders.url().replace('@', &format!(":{PASSWORD}@")),
            self.stock.url(),
        ]
    }

    /// Waits until nothing is prepared, and then expects this many orders and this many sold pens.
    pub async fn has_sold(&self, count: i64) -> Result<()> {
        tokio::try_join!(self.orders.nothing_prepared(), self.stock.nothing_prepared())?;
        let orders = self.orders.number("SELECT count(*) FROM orders").await?;
        let sold = PENS - self.stock.number("SELECT n FROM stock").await?;
        ensure!(
            [orders, sold] == [count; 2],
            "{orders} orders and {sold} sold pens, instead of {count}"
        );
        Ok(())
    }

    /// Fails unless the databases have worked with exactly one log.
    pub async fn knows_one_log(&self) -> Result<()> {
        for (database, table) in [
            (&self.orders, "covenant_agent.mark"),
            (&self.stock, "covenant_mark"),
        ] {
            let tag = covenant_agent::xa::Tag::of(&database.name);
            let logs = database
                .rows(&format!("SELECT log FROM {table} WHERE tag = '{tag}'"))
                .await?;
            ensure!(logs.len() == 1, "{} has worked with {logs:?}", database.name);
        }
        Ok(())
    }
}
