//! Servers with so many databases that their agents share their work (A27). `covenant bench --many-databases` has the costs.

mod cluster;
mod idle;
mod reload;
mod starts;

use covenant_client::Client;
use covenant_tests::databases::{Database, Kind, Manual, Setup};
use covenant_tests::prelude::*;
use tempfile::TempDir;

/// The databases of each server. Both together are more than `status` lists.
const COUNT: usize = 11;

struct Crowd {
    coordinator: Server,
    client: Client,
    /// Those in PostgreSQL, and those in MariaDB.
    servers: [Vec<Database>; 2],
    _directory: TempDir,
}

impl Crowd {
    /// Returns when all agents are idle. `prepare` may change the databases and their URLs before the start.
    async fn start(period: &str, prepare: impl AsyncFn(&Database) -> Result<String>) -> Result<Self> {
        let (directory, mut servers) = (scratch()?, [Vec::new(), Vec::new()]);
        let firsts = Setup::default().servers().await?;
        let launch = Launch::coordinator(directory.path())?.argument("--page=127.0.0.1:0");
        let mut launch = launch.argument(format!("--idle-check-period={period}"));
        for (first, all) in [firsts.0, firsts.1].iter().zip(&mut servers) {
            for at in 0..COUNT {
                let database = first.another(&format!("{}{at:02}", first.name)).await?;
                database.run("CREATE TABLE item (id INT PRIMARY KEY)").await?;
                launch = launch.argument(format!(
                    "--database={}={}",
                    database.name,
                    prepare(&database).await?
                ));
                all.push(database);
            }
        }
        let crowd = Self {
            client: Client::with_link(launch.link()?),
            coordinator: launch.start().await?,
            servers,
            _directory: directory,
        };
        crowd.is_green().await?;
        crowd.is_idle().await.map(|()| crowd)
    }

    async fn plain(period: &str) -> Result<Self> {
        Self::start(period, async |database| Ok(database.url())).await
    }

    /// One database of each server.
    fn pair(&self, at: usize) -> [&Database; 2] {
        self.servers.each_ref().map(|all| &all[at])
    }

    async fn is_green(&self) -> Result<()> {
        eventually(async || {
            let status = self.coordinator.json(0, "status").await?;
            ensure!(status.list("databases")?.len() == 2 * COUNT, "{status}");
            status.has(&format!("joined={}", 2 * COUNT))
        })
        .await
    }

    /// Waits until each database has one connection.
    async fn is_idle(&self) -> Result<()> {
        for database in self.pair(0) {
            let sessions = match database.kind {
                Kind::Postgres => {
                    "SELECT datname FROM pg_stat_activity WHERE application_name = 'covenant' ORDER BY 1"
                }
                _ => {
                    "SELECT db FROM information_schema.processlist WHERE db IS NOT NULL AND id <> CONNECTION_ID() ORDER BY 1"
                }
            };
            wait_until("one connection in each database", 3 * WAIT_LIMIT, async || {
                let found = database.admin_session().await?.rows(sessions).await?.concat();
                ensure!(
                    found.len() == COUNT && found.is_sorted_by(|a, b| a < b),
                    "{found:?}"
                );
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    async fn insert(&self, at: usize, item: u32, duration: Duration) -> Result<Manual> {
        let mut transaction = Manual::begin(&self.client, duration)?;
        for database in self.pair(at) {
            transaction
                .prepare(database, &format!("INSERT INTO item VALUES ({item})"))
                .await?;
        }
        Ok(transaction)
    }

    /// Waits until `status` is red because of this database, and for this cause.
    async fn shows(&self, database: &Database, cause: &str) -> Result<()> {
        eventually(async || {
            let status = self.coordinator.json(1, "status").await?;
            contains(
                status
                    .row("databases", &format!("name={}", database.name))?
                    .text("problem")?,
                &[cause],
            )
        })
        .await
    }
}
