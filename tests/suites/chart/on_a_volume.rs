//! The chart with a single coordinator, and the moves of its log.

use covenant_tests::prelude::*;

use crate::application::Application;
use crate::kubelet::Network;
use crate::site::{END, LOST_VOLUME, RESTORE, Site, test};

const MOVE: &str = "## Move the log";
const TAKE_OUT: &str = "### Take a shared log out";

#[tokio::test]
async fn it_works_on_ipv6_and_can_be_evicted_while_it_is_not_ready_as_root() -> Result<()> {
    let network = Network {
        is_ipv6: true,
        ..Network::default()
    };
    test(network, async |site| {
        site.save_values(|_| String::new())?;
        site.install().await?;
        let application = Application::new(&site, 0).await?;
        application.goes_through(&site, site.is_healthy()).await?;
        site.run("curl --fail --insecure --noproxy '*' https://127.0.0.1:7401/readyz")
            .await?;

        site.follow(LOST_VOLUME).await?;
        site.says("covenant-0", &["NO_STORE", "has worked with the log"])
            .await?;
        ensure!(!site.volume("data-covenant-0").await?.join("log").exists());
        site.has_ready("covenant", 0).await?;
        ensure!(site.may_evict("covenant-0").await?);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn it_is_restored_although_its_backups_are_in_another_zone_as_root() -> Result<()> {
    test(Network::default(), async |site| {
        site.save_values(|_| String::new())?;
        site.install_released("ReadWriteOnce").await?;
        let application = Application::new(&site, 0).await?;
        application
            .goes_through(&site, site.upgrade("--reuse-values"))
            .await?;
        let node = site.get("pod covenant-0", ".spec.nodeName").await?;
        site.run(&format!("kubectl cordon {node}")).await?;
        site.back_up().await?;
        site.run(&format!("kubectl uncordon {node}")).await?;

        let is_stuck = async || {
            site.helm("-f values.yaml --set maintenance=true")
                .exits(0)
                .await?
                .prints(&["stays Pending"])?;
            eventually(async || {
                contains(
                    &site.get("pod covenant-0", ".status.conditions").await?,
                    &["affinity"],
                )
            })
            .await
        };
        is_stuck().await?;
        site.upgrade("-f values.yaml --set maintenance=true --set backup.claim=")
            .await?;
        site.run("kubectl -n shop exec covenant-0 -- covenant log verify --data-dir /data/log")
            .await?;
        is_stuck().await?;
        site.follow(LOST_VOLUME).await?;

        let copy = Site::new(site.api, "shop", site.shop.empty().await?, "unused").await?;
        copy.save_values(|_| String::new())?;
        copy.follow(RESTORE).await?;
        copy.upgrade("-f values.yaml --history-max 1").await?;
        let restored = Application::new(&copy, application.placed.get()).await?;
        restored.goes_through(&copy, copy.is_healthy()).await
    })
    .await
}

#[tokio::test]
async fn its_log_moves_through_etcd_and_postgres_and_no_rollback_leads_back_as_root() -> Result<()> {
    test(Network::default(), async |site| {
        site.save_values(|_| String::new())?;
        site.install_released("ReadWriteMany").await?;
        let application = Application::new(&site, 0).await?;
        while application.placed.get() < 8 {
            application.order().await?;
        }

        // The log is larger than this, so only the first pod has it after the move.
        let on_etcd = "highAvailability: true\nreadyAfterSeconds: 0\nconfig: { etcd: { keep_bytes: 65536 } }";
        site.save_values(|_| on_etcd.to_owned())?;
        site.helm("-f values.yaml")
            .exits(1)
            .await?
            .says(&["set maintenance=true"])?;
        site.follow(MOVE).await?;
        site.follow(END).await?;
        site.says("covenant-1", &["copying a replica"]).await?;
        site.sh("helm -n shop rollback covenant 1")
            .exits(1)
            .await?
            .says(&["has no 1 version"])?;
        let application = Application::new(&site, application.placed.get()).await?;
        application.goes_through(&site, site.is_healthy()).await?;

        site.follow(TAKE_OUT).await?;
        site.save_values(|log| format!("{log}\nreadyAfterSeconds: 0"))?;
        site.helm("-f values.yaml --set maintenance=true")
            .exits(1)
            .await?
            .says(&["lose their volumes"])?;
        site.follow(MOVE).await?;
        site.follow(END).await?;
        site.run("kubectl -n shop delete pvc -l app.kubernetes.io/instance=covenant")
            .await?;
        assert_eq!(
            site.get("statefulsets,pvc", ".items[*].metadata.name").await?,
            "covenant backups"
        );
        application.goes_through(&site, site.is_healthy()).await?;
        let first = site.operator("tx show --key order-0").await?.json(0).await?;
        first.has("transaction.outcome=COMMITTED")?;

        site.run("kubectl -n shop delete statefulset covenant").await?;
        site.follow(TAKE_OUT).await?;
        site.save_values(|_| String::new())?;
        site.upgrade("-f values.yaml --history-max 1").await?;
        let application = Application::new(&site, application.placed.get()).await?;
        application.goes_through(&site, site.is_healthy()).await?;
        site.shop.knows_one_log().await
    })
    .await
}
