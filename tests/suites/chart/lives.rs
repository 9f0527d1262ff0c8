//! Installs the chart as the manual says, and places orders through everything that may happen to it.

use std::cell::Cell;

use covenant_client::{Client, Link};
use covenant_net::{Credentials, Files};
use covenant_sql::{Covenant, Error, Event};
use covenant_tests::databases::postgres_pool;
use covenant_tests::faults::private::ran_in_child;
use covenant_tests::prelude::*;
use covenant_tests::production::{Shop, blocks};

use crate::api::{Api, CHART};
use crate::pods::Pods;

const INSTALL: &str = "## Install the chart";

/// The manual's values, on these databases.
fn save_values(api: &Api, shop: &Shop, change: impl Fn(String) -> String) -> Result<()> {
    let values = shop.localize(&blocks(INSTALL, "yaml")?.concat(), ["db1", "db2"]);
    Ok(std::fs::write(api.path("values.yaml"), change(values))?)
}

/// Runs a test in a private network, after the manual's installation.
async fn installed(
    change: impl Fn(String) -> String,
    test: impl AsyncFnOnce(&Api, &Shop, &mut Pods) -> Result<()>,
) -> Result<()> {
    binary()?;
    if ran_in_child(true)? {
        return Ok(());
    }
    program("ip link set lo up").output()?;
    let api = Api::start().await?;
    let (shop, mut pods) = (Shop::start(&api.path("")).await?, Pods::new(&api)?);
    save_values(&api, &shop, change)?;
    api.run(&blocks(INSTALL, "sh")?.concat()).await?;
    pods.follow().await?;
    test(&api, &shop, &mut pods).await
}

fn upgrade(flags: &str) -> String {
    format!("helm upgrade covenant {CHART} -f values.yaml {flags}")
}

async fn endpoint(api: &Api) -> Result<String> {
    Ok(api
        .run("kubectl get configmap covenant -o jsonpath={.data.endpoint}")
        .await?
        .stdout)
}

async fn operator(api: &Api, line: &str) -> Result<Cmd> {
    let command = covenant(line).env("COVENANT_ENDPOINT", endpoint(api).await?);
    Ok(command.env("COVENANT_TLS_DIR", api.path("pki/operator-admin")))
}

/// The README's application.
struct Application {
    covenant: Covenant,
    placed: Cell<i64>,
}

impl Application {
    async fn new(api: &Api, shop: &Shop, placed: i64) -> Result<Self> {
        let credentials = Credentials::load(&Files::in_dir(api.path("pki/caller-shop")))?;
        let link = Link::with_credentials(&endpoint(api).await?, &credentials)?;
        let [orders, stock] = shop.urls();
        let builder = Covenant::builder(Client::with_link(link))
            .postgres("orders", postgres_pool(&orders)?)
            .mysql("stock", mysql_async::Pool::from_url(stock)?);
        Ok(Self {
            covenant: builder
                .keys_in("orders")
                .timeout(Duration::from_secs(5))
                .build()?,
            placed: placed.into(),
        })
    }

    /// Places the next order, and repeats it under its key until it is answered.
    async fn order(&self) -> Result<()> {
        let key = format!("order-{}", self.placed.get());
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
        Ok(())
    }

    /// Places orders before, during and after an event. Each must then be in both databases once.
    async fn goes_through(&self, shop: &Shop, event: impl Future<Output = Result<()>>) -> Result<()> {
        self.order().await?;
        let is_over = Cell::new(false);
        let event = async { event.await.map(|()| is_over.set(true)) };
        let orders = async {
            let mut pace = tokio::time::interval(Duration::from_millis(100));
            while !is_over.get() {
                pace.tick().await;
                self.order().await?;
            }
            self.order().await
        };
        tokio::try_join!(event, orders)?;
        shop.has_sold(self.placed.get()).await
    }
}

async fn owner(api: &Api) -> Result<String> {
    eventually(async || {
        let cluster = operator(api, "cluster list").await?.json(0).await?;
        Ok(cluster.row("members", "role=OWNER")?.text("name")?.to_owned())
    })
    .await
}

async fn is_healthy(pods: &Pods<'_>) -> Result<()> {
    eventually(async || {
        pods.exec("covenant-page")?
            .words("covenant status")
            .exits(0)
            .await?;
        let checked = pods
            .exec("covenant-0")?
            .words("covenant config check")
            .json(0)
            .await?;
        ensure!(
            checked
                .column("checks", "result")?
                .iter()
                .all(|result| *result == "ok"),
            "{checked}"
        );
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_cluster_outlives_an_upgrade_a_kill_and_lost_volumes_and_is_restored_as_root() -> Result<()> {
    installed(std::convert::identity, async |api, shop, pods| {
        let application = Application::new(api, shop, 0).await?;
        application.goes_through(shop, is_healthy(pods)).await?;
        let forge = "etcdctl --endpoints https://covenant-etcd-0.covenant-members.shop.svc:2379 --command-timeout 2s \
                     --dial-timeout 1s --cacert ca.crt --cert tls.crt --key tls.key put /other forged";
        eventually(async || api.sh(&format!("cd pki/coordinator-main; {forge}")).exits(0).await).await?;
        ensure!(api.sh(&format!("cd pki/caller-shop; {forge}")).await?.code != Some(0), "etcd admits an application");

        let (first, rolling) = (pods.process("covenant-0")?.id(), upgrade("--set config.sessions.drain_ms=9000"));
        application.goes_through(shop, pods.run_lines(rolling.lines())).await?;
        ensure!(pods.process("covenant-0")?.id() != first, "a changed configuration replaces the pods");
        let kill = async {
            pods.process(&owner(api).await?)?.kill()?;
            pods.follow().await
        };
        application.goes_through(shop, kill).await?;
        for pod in [owner(api).await?, "covenant-etcd-0".to_owned()] {
            let lose = async {
                pods.lose_volume(&pod)?;
                pods.follow().await
            };
            application.goes_through(shop, lose).await?;
        }
        is_healthy(pods).await?;
        shop.knows_one_log().await?;

        api.run("mkdir -p backups/covenant-20000101T000000Z backups/other").await?;
        pods.run_lines(upgrade("--reuse-values --set backup.keep=1").lines()).await?;
        pods.run_backup_job().await?;
        let kept = api.run("ls backups").await?.stdout;
        ensure!(kept.lines().count() == 2 && kept.contains("other") && !kept.contains("20000101"), "{kept}");
        let (backed_up, copy) = (application.placed.get(), shop.empty().await?);
        application.order().await?;
        save_values(api, &copy, |values| values + "etcd: { prefix: restored }")?;
        pods.run_lines(blocks("## Restore a site", "sh")?.concat().lines()).await?;
        copy.has_sold(backed_up).await?;
        Application::new(api, &copy, backed_up).await?.goes_through(&copy, is_healthy(pods)).await?;
        let first = operator(api, "tx show --key order-0").await?.json(0).await?;
        first.has("transaction.outcome=COMMITTED branches.1.participant=stock")
    })
    .await
}

#[tokio::test]
async fn one_coordinator_gets_no_second_log_and_moves_to_etcd_as_root() -> Result<()> {
    let single = |values: String| values.replace("highAvailability: true", "");
    installed(single, async |api, shop, pods| {
        let application = Application::new(api, shop, 0).await?;
        let restart = upgrade("--set config.log_level=warn");
        application
            .goes_through(shop, pods.run_lines(restart.lines()))
            .await?;

        pods.process("covenant-0")?.kill()?;
        api.run("cp -a data-covenant-0 saved").await?;
        pods.lose_volume("covenant-0")?;
        let refused = pods.process("covenant-0")?.finished(WAIT_LIMIT).await?.exits(2)?;
        refused.says(&["NO_STORE", "has worked with the log"])?;
        api.run("test ! -e data-covenant-0/log; mv saved/log data-covenant-0")
            .await?;
        pods.follow().await?;
        application.goes_through(shop, is_healthy(pods)).await?;

        // By now the log is larger than this, so only the first pod has it after the move.
        save_values(api, shop, |values| {
            values + "config: { etcd: { keep_bytes: 65536 } }"
        })?;
        api.sh(&upgrade(""))
            .exits(1)
            .await?
            .says(&["set maintenance=true"])?;
        pods.run_lines(blocks("## Add high availability later", "sh")?.concat().lines())
            .await?;
        pods.process("covenant-1")?.says(&["copying a replica"]).await?;
        let application = Application::new(api, shop, application.placed.get()).await?;
        application.goes_through(shop, is_healthy(pods)).await?;
        shop.knows_one_log().await
    })
    .await
}
