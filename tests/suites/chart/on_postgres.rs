//! The manual's installation, which has its log in PostgreSQL.

use covenant_tests::prelude::*;

use crate::application::Application;
use crate::kubelet::Network;
use crate::site::{END, RESTORE, Site, test};

/// Without the default of 35 s, which only the test of DNS needs.
fn quick(log: &str) -> String {
    format!("{log}\nreadyAfterSeconds: 0")
}

#[tokio::test]
async fn it_outlives_an_upgrade_and_the_loss_of_all_pods_and_is_restored_elsewhere_as_root() -> Result<()> {
    test(Network::default(), async |site| {
        site.save_values(quick)?;
        site.install().await?;
        assert_eq!(site.get("statefulsets,pvc", ".items[*].metadata.name").await?, "covenant backups");
        let application = Application::new(&site, 0).await?;
        application.goes_through(&site, site.is_healthy()).await?;

        let upgrade = site.upgrade("-f values.yaml --set image.tag=next,config.cluster.lease_ms=4000");
        application.goes_through(&site, upgrade).await?;
        let images = site.get("pods -l app.kubernetes.io/component=coordinator", "..image").await?;
        assert_eq!(images, ["example/covenant:next"; 3].join(" "));
        let lose_all = async {
            site.run("kubectl -n shop delete pods --all --force --grace-period 0").await?;
            site.has_ready("covenant", 3).await?;
            site.is_healthy().await
        };
        application.goes_through(&site, lose_all).await?;
        site.shop.knows_one_log().await?;

        let (backups, backed_up) = (site.back_up().await?, application.placed.get());
        // The next owner knows when a backup is due.
        let hand_over = site.operator("cluster hand-over --reason test --yes").await?;
        hand_over.exits(0).await?;
        let owner = site.owner().await?;
        let scrape = format!(
            "cd pki/monitor-main
             curl --noproxy '*' --cacert ca.crt --cert tls.crt --key tls.key https://{owner}.covenant-members.shop.svc:7401/metrics"
        );
        contains(&site.run(&scrape).await?, &["\ncovenant_site_backup_due_timestamp_seconds "])?;
        application.order().await?;

        site.api.add_namespace("rescue").await?;
        let copy = Site::new(site.api, "rescue", site.shop.empty().await?, "log_2").await?;
        copy.prepare("ReadWriteMany").await?;
        copy.run(&format!("cp -a {backups:?}/* {:?}", copy.volume("backups").await?)).await?;
        copy.save_values(quick)?;
        copy.follow(RESTORE).await?;
        copy.follow(END).await?;
        copy.shop.has_sold(backed_up).await?;
        Application::new(&copy, backed_up).await?.goes_through(&copy, copy.is_healthy()).await?;
        let first = copy.operator("tx show --key order-0").await?.json(0).await?;
        first.has("transaction.outcome=COMMITTED branches.1.participant=stock")?;
        application.goes_through(&site, site.is_healthy()).await
    })
    .await
}

#[tokio::test]
async fn an_upgrade_never_leaves_the_log_to_a_pod_that_dns_does_not_know_yet_as_root() -> Result<()> {
    let network = Network {
        dns_delay: Duration::from_secs(30),
        ..Network::default()
    };
    test(network, async |site| {
        site.save_values(str::to_owned)?;
        site.install().await?;
        let application = Application::new(&site, 0).await?;
        application
            .goes_through(&site, site.upgrade("-f values.yaml --set image.tag=next"))
            .await?;
        let longest = application.longest.get();
        ensure!(
            longest < network.dns_delay / 3,
            "an order has waited for {longest:?}"
        );
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_drain_and_maintenance_spare_the_pods_only_while_they_may_have_the_only_copy_as_root() -> Result<()>
{
    test(Network::default(), async |site| {
        site.save_values(quick)?;
        site.install().await?;
        let drained = site.operator("coordinator drain --reason unready --yes").await?;
        drained.exits(0).await?;
        site.has_ready("covenant", 2).await?;
        ensure!(site.may_evict(&site.owner().await?).await?);

        let log = &site.log.name;
        let cut_off = format!("ALTER DATABASE {log} ALLOW_CONNECTIONS false");
        site.shop.orders.admin(&cut_off).await?;
        let end = format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{log}'");
        site.shop.orders.admin(&end).await?;
        site.has_ready("covenant", 0).await?;
        ensure!(!site.may_evict("covenant-0").await?);
        let stop = "-f values.yaml --set maintenance=true";
        site.helm(stop)
            .exits(1)
            .await?
            .says(&["save /data/log of each"])?;
        let save = "kubectl -n shop exec covenant-0 -- tar -cC /data log | tar -x
            covenant log verify --data-dir log
            kubectl -n shop delete statefulset covenant";
        site.run(save).await?;
        site.upgrade(stop).await
    })
    .await
}
