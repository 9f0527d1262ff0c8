//! Orders under load, with the log in a PostgreSQL that a real Patroni manages. `tests/scripts/patroni` runs this.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::Instant;

use covenant_tests::databases::{Session, with_programs};
use covenant_tests::etcd::Etcd;
use covenant_tests::server::free_port;
use serde_json::json;
use tokio::net::TcpSocket;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::*;

/// Patroni's shortest lease is 20 s.
const FAILOVER_LIMIT: Duration = Duration::from_secs(120);

/// A Patroni with its PostgreSQL.
struct Node {
    address: SocketAddr,
    api: SocketAddr,
    process: Process,
    directory: TempDir,
    _ports: [Arc<TcpSocket>; 2],
}

impl Node {
    /// Starts a member of the cluster `scope`, on a base backup of `original` if that is given.
    async fn start(etcd: &Etcd, scope: &str, is_synchronous: bool, original: Option<&Self>) -> Result<Self> {
        let ((address, first), (api, second), directory) = (free_port()?, free_port()?, scratch()?);
        let settings = json!({
            "scope": scope,
            "name": format!("n{}", address.port()),
            "restapi": {"listen": api, "connect_address": api},
            "etcd3": {"hosts": etcd.addresses()},
            "bootstrap": {"dcs": {
                "ttl": 20, "loop_wait": 1, "retry_timeout": 5, "synchronous_mode": is_synchronous,
                "maximum_lag_on_failover": 1 << 30,
            }},
            "postgresql": {
                "listen": address, "connect_address": address,
                "data_dir": directory.path().join("data"), "pgpass": directory.path().join("pgpass"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
                "parameters": {"unix_socket_directories": ""},
                "basebackup": {"checkpoint": "fast"},
            },
        });
        std::fs::write(directory.path().join("patroni.yml"), settings.to_string())?;
        std::fs::set_permissions(directory.path(), PermissionsExt::from_mode(0o755))?;
        if let Some(original) = original {
            let copy = with_programs(r#"pg_basebackup -d "$URL" -D data --checkpoint fast"#);
            copy.env("URL", original.url()).dir(&directory).exits(0).await?;
        }
        // In a PID namespace of its own, PostgreSQL dies with its Patroni, as on a host that is lost.
        let run = "chown -R postgres .; exec unshare --pid --kill-child --mount-proc \
            sh -c 'setpriv --reuid postgres --regid postgres --clear-groups patroni patroni.yml; exit'";
        Ok(Self {
            process: with_programs(run).dir(&directory).spawn()?,
            _ports: [first, second],
            address,
            api,
            directory,
        })
    }

    fn url(&self) -> String {
        format!("postgres://postgres@{}/postgres", self.address)
    }

    async fn run(&self, sql: &str) -> Result<()> {
        Session::open(&self.url()).await?.run(sql).await
    }

    /// Waits until Patroni's health check for this role passes.
    async fn is(&self, role: &str) -> Result<()> {
        let ask = || {
            program(format!(
                "curl --silent --fail --noproxy * http://{}/{role}",
                self.api
            ))
        };
        let began = Instant::now();
        let passed = wait_until(role, FAILOVER_LIMIT, async || ask().exits(0).await).await;
        eprintln!("a node was {role} after {:.1?}", began.elapsed());
        passed.map(drop).with_context(|| self.process.tail())
    }
}

struct Patroni {
    nodes: [Node; 2],
    etcd: Etcd,
}

impl Site<Patroni> {
    async fn managed(is_synchronous: bool) -> Result<Self> {
        let etcd = Etcd::start(1, "").await?;
        let leader = Node::start(&etcd, "log", is_synchronous, None).await?;
        leader.is("primary").await?;
        leader.run("CREATE ROLE covenant LOGIN").await?;
        leader.run("CREATE DATABASE log OWNER covenant").await?;
        let standby = Node::start(&etcd, "log", is_synchronous, None).await?;
        standby.is(if is_synchronous { "sync" } else { "async" }).await?;
        let url = format!("postgres://covenant@{},{}/log", leader.address, standby.address);
        let nodes = [leader, standby];
        Self::on(&url, Patroni { nodes, etcd }, crashing).await
    }

    /// The orders that have a row in only one database. Each must still be prepared in the other.
    async fn half_done(&self, told: &[String]) -> Result<Vec<String>> {
        let mut rows = Vec::new();
        for database in [&self.orders, &self.stock] {
            rows.push(BTreeSet::from_iter(
                database.rows("SELECT id FROM item").await?.concat(),
            ));
        }
        let prepared = [self.orders.prepared().await?, self.stock.prepared().await?].concat();
        let half = Vec::from_iter(rows[0].symmetric_difference(&rows[1]).cloned());
        for name in &half {
            ensure!(prepared.concat().contains(&id(name)), "the order {name} is split");
        }
        let is_lost = |name: &&String| !rows[0].contains(*name) && !rows[1].contains(*name);
        ensure!(
            told.iter().find(is_lost).is_none(),
            "a committed order has no row"
        );
        Ok(half)
    }
}

/// Four applications that write each order into both databases.
struct Orders {
    committed: watch::Receiver<usize>,
    callers: JoinSet<Vec<String>>,
}

impl Orders {
    fn start(site: &Site<Patroni>) -> Self {
        let ((counter, committed), mut callers) = (watch::channel(0), JoinSet::new());
        for caller in 0..4 {
            let (client, counter) = (site.client.clone(), counter.clone());
            let databases = [site.orders.clone(), site.stock.clone()];
            callers.spawn(async move {
                let mut told = Vec::new();
                for number in (0..).take_while(|_| !counter.is_closed()) {
                    let name = format!("o{caller}-{number}");
                    match Self::place(&client, &databases, &name).await {
                        Ok(()) => told.push(name),
                        Err(_) => continue,
                    }
                    counter.send_modify(|count| *count += 1);
                }
                told
            });
        }
        Self { committed, callers }
    }

    async fn place(client: &Client, databases: &[Database], name: &str) -> Result<()> {
        let mut order = Manual::begin(client, Duration::from_secs(5))?;
        order.id = id(name);
        for database in databases {
            order
                .prepare(database, &format!("INSERT INTO item VALUES ('{name}')"))
                .await?;
        }
        order.execute().await?.is("COMMITTED")
    }

    async fn advance(&mut self) -> Result<()> {
        let (goal, began) = (*self.committed.borrow() + 100, Instant::now());
        tokio::time::timeout(FAILOVER_LIMIT, self.committed.wait_for(|count| *count >= goal)).await??;
        eprintln!("100 orders took {:.1?}", began.elapsed());
        Ok(())
    }

    /// The orders whose callers were told COMMITTED.
    async fn end(self) -> Vec<String> {
        drop(self.committed);
        self.callers.join_all().await.concat()
    }
}

#[tokio::test]
async fn a_switchover_and_a_synchronous_failover_need_no_command_and_a_clone_decides_nothing() -> Result<()> {
    let mut site = Site::managed(true).await?;
    let mut orders = Orders::start(&site);
    orders.advance().await?;
    let [first, second] = &site.log.nodes;
    let switch = program("patronictl -c patroni.yml switchover --force");
    switch.dir(&first.directory).exits(0).await?;
    second.is("primary").await?;
    orders.advance().await?;
    first.is("sync").await?;

    let copy = Node::start(&site.log.etcd, "clone", false, Some(second)).await?;
    copy.is("primary").await?;
    let on_copy = site.members[0].launch().without("--log").sibling("clone")?;
    let on_copy = on_copy.argument(format!("--log=postgres://covenant@{}/log", copy.address));
    let mut clone = on_copy.start().await?;
    clone.says(&["LOG_MOVED", "a clone or a new address"]).await?;
    orders.advance().await?;

    // The owner is lost with the primary, so only a standby can vouch for the log.
    let owner = site.complete().await?;
    site.members[owner].kill()?;
    site.log.nodes[1].process.kill()?;
    site.log.nodes[0].is("primary").await?;
    orders.advance().await?;
    let told = orders.end().await;
    tokio::try_join!(site.orders.nothing_prepared(), site.stock.nothing_prepared())?;
    assert_eq!(site.half_done(&told).await?, [""; 0]);
    site.members[owner].restart().await?;
    eventually(async || {
        site.members[1 - owner]
            .json(0, "status")
            .await?
            .has("total_needs=0")
    })
    .await?;
    let audit = site.members[1 - owner].json(0, "audit list").await?;
    ensure!(audit.list("entries")?.is_empty(), "{audit}");
    ensure!(!clone.process().stderr().concat().contains("owns the log"));
    Ok(())
}

/// Lets orders commit that the standby of the log's database never gets.
async fn lag() -> Result<(Site<Patroni>, Orders)> {
    let site = Site::managed(false).await?;
    let mut orders = Orders::start(&site);
    orders.advance().await?;
    let leader = &site.log.nodes[0];
    leader.run("ALTER ROLE replicator NOLOGIN").await?;
    leader
        .run("SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_replication")
        .await?;
    orders.advance().await?;
    Ok((site, orders))
}

#[tokio::test]
async fn an_asynchronous_failover_that_loses_commits_stops_decisions_until_a_replica_restores_them()
-> Result<()> {
    let (mut site, orders) = lag().await?;
    site.log.nodes[0].process.kill()?;
    site.log.nodes[1].is("primary").await?;
    let accept = eventually(async || {
        let accept = command_for(&site.members[0], "LOG_WENT_BACK").await?;
        accept.json(0).await
    });
    accept.await?.has("doubt=WENT_BACK accepted=true")?;
    let owner = site.complete().await?;
    need(&site.members[owner], "SUSPECT").await?;
    let told = orders.end().await;
    eventually(async || {
        let half = site.half_done(&told).await?;
        ensure!(half.is_empty(), "{half:?}");
        Ok(())
    })
    .await?;
    for name in told.iter().rev().take(10) {
        let outcome = site.members[owner]
            .json(0, &format!("tx get {}", id(name)))
            .await?;
        outcome.has("outcome=COMMITTED")?;
    }
    Ok(())
}

#[tokio::test]
async fn without_a_replica_a_lost_commit_stays_prepared_and_is_reported_even_after_a_false_accept()
-> Result<()> {
    let (mut site, orders) = lag().await?;
    site.members[1].kill()?;
    site.commit_half().await?;
    site.lose_coordinators()?;
    site.log.nodes[0].process.kill()?;
    site.log.nodes[1].is("primary").await?;
    site.members[1].restart().await?;
    let c2 = &site.members[1];
    command_for(c2, "LOG_MOVED").await?.exits(0).await?;
    need(c2, "SUSPECT").await?;
    need(c2, "BRANCH_UNDECIDED").await?;
    let told = orders.end().await;
    ensure!(site.half_done(&told).await?.contains(&"lost".to_owned()));
    Ok(())
}
