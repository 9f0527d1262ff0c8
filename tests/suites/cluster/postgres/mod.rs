//! What only a log in PostgreSQL has. The long tier also runs the other cluster tests on it.

mod accidents;
mod around;
mod cold_starts;
mod gone_back;
mod hosted;
#[cfg(feature = "long")]
mod long;
mod replicas;
mod requests;
mod upkeep;

use covenant_client::Client;
use covenant_tests::databases::{Database, Manual, describe};
use covenant_tests::etcd::complete;
use covenant_tests::prelude::*;
use tempfile::TempDir;

/// A takeover after a failover waits for one lease.
const LEASE_MS: u64 = 3_000;

fn hex(text: &str) -> String {
    String::from_iter(text.bytes().map(|byte| format!("{byte:02x}")))
}

/// The id of the transaction with this name.
fn id(name: &str) -> String {
    format!("{:0>32}", hex(name))
}

fn crashing(c1: Launch) -> Launch {
    c1.crash_at(format!("c.commit.forced:{}", id("lost")))
}

/// Two coordinators on the database `log`, with two application databases on another server.
struct Site<Log = Database> {
    log: Log,
    orders: Database,
    stock: Database,
    members: [Server; 2],
    client: Client,
    directory: TempDir,
}

impl Site {
    /// `first` changes how c1 is started, which is the first owner.
    async fn start(first: impl FnOnce(Launch) -> Launch) -> Result<Self> {
        let log = Database::postgres("log", &[]).await?;
        Self::on(&log.url(), log, first).await
    }
}

impl<Log> Site<Log> {
    async fn on(url: &str, log: Log, first: impl FnOnce(Launch) -> Launch) -> Result<Self> {
        let orders = Database::postgres("orders", &[]).await?;
        let (stock, directory) = (orders.another("stock").await?, scratch()?);
        for database in [&orders, &stock] {
            database.run("CREATE TABLE item (id text)").await?;
        }
        let c1 = Launch::coordinator(&directory.path().join("c1"))?
            .argument("--init")
            .argument(format!("--log={url}"))
            .variable("COVENANT_CLUSTER__LEASE_MS", LEASE_MS)
            .variable("COVENANT_CLUSTER__ALLOW_ASYNC_STANDBYS", true)
            .with_database(&orders)
            .with_database(&stock);
        let c2 = c1.sibling("c2")?;
        let client = Client::new(&format!("{},{}", c1.url(), c2.url()))?;
        let members = [first(c1).start().await?, c2.start().await?];
        let site = Self {
            log,
            orders,
            stock,
            members,
            client,
            directory,
        };
        site.complete().await?;
        Ok(site)
    }

    async fn complete(&self) -> Result<usize> {
        complete(&self.members.each_ref().map(Server::launch)).await
    }

    /// Prepares a row with this name in both databases. Its deadline has passed after `duration`.
    async fn prepare(&self, name: &str, duration: Duration) -> Result<Manual> {
        for database in [&self.orders, &self.stock] {
            eventually(async || describe(&self.client, &database.name).await).await?;
        }
        let mut order = Manual::begin(&self.client, duration)?;
        order.id = id(name);
        for database in [&self.orders, &self.stock] {
            order
                .prepare(database, &format!("INSERT INTO item VALUES ('{name}')"))
                .await?;
        }
        Ok(order)
    }

    async fn commit(&self, name: &str) -> Result<()> {
        self.prepare(name, WAIT_LIMIT)
            .await?
            .execute()
            .await?
            .is("COMMITTED")
    }

    /// Lets a c1 that is [`crashing`] die, and delivers that COMMIT to "orders" alone.
    async fn commit_half(&mut self) -> Result<Manual> {
        let order = self.prepare("lost", Duration::from_secs(3)).await?;
        let sent = order.clone();
        let call = tokio::spawn(async move { sent.execute().await });
        self.members[0].died_at("c.commit.forced").await?;
        call.abort();
        self.orders.commit_manually(&order.branches[0].1).await?;
        Ok(order)
    }

    /// Kills both coordinators, and deletes their directories.
    fn lose_coordinators(&mut self) -> Result<()> {
        for member in &mut self.members {
            if !member.process().has_ended()? {
                member.kill()?;
            }
            std::fs::remove_dir_all(member.data_dir())?;
        }
        Ok(())
    }
}

/// Kills a coordinator, and deletes its directory.
fn lose(member: &mut Server) -> Result<()> {
    member.kill()?;
    Ok(std::fs::remove_dir_all(member.data_dir())?)
}

/// Waits until a coordinator reports this problem, and returns the command that `covenant status` then gives.
async fn command_for(member: &Server, code: &str) -> Result<Cmd> {
    eventually(async || contains(&member.launch().cluster().await?.problem, &[code])).await?;
    let said = member.exits(4, "status").await?.stderr;
    let line = said
        .split('`')
        .find_map(|part| part.strip_prefix("covenant log accept"));
    let flags = line.with_context(|| said.clone())?;
    Ok(covenant(format!("log accept --yes {flags}")))
}

/// Waits until `covenant status` lists this code, and returns its detail.
async fn need(member: &Server, code: &str) -> Result<String> {
    eventually(async || {
        let status = member.json(1, "status").await?;
        Ok(status
            .row("needs", &format!("code={code}"))?
            .text("detail")?
            .to_owned())
    })
    .await
}
