//! The chart with an etcd of its own.

use covenant_tests::prelude::*;
use covenant_tests::production::blocks;

use crate::application::Application;
use crate::kubelet::Network;
use crate::site::{END, LOST_VOLUME, RESTORE, Site, test};

const OWN_ETCD: &str = "highAvailability: true\nreadyAfterSeconds: 0";

fn etcdctl(site: &Site, directory: &str, member: u32, line: &str) -> Cmd {
    site.sh(&format!(
        "cd pki/{directory}; etcdctl --endpoints https://covenant-etcd-{member}.covenant-members.shop.svc:2379 \
         --command-timeout 2s --dial-timeout 1s --cacert ca.crt --cert tls.crt --key tls.key {line}"
    ))
}

async fn ask(site: &Site<'_>, member: u32, line: &str) -> Result<String> {
    eventually(async || {
        Ok(etcdctl(site, "coordinator-main", member, line)
            .exits(0)
            .await?
            .stdout)
    })
    .await
}

async fn members(site: &Site<'_>) -> Result<String> {
    site.get(
        "pods -l app.kubernetes.io/component=etcd",
        ".items[*].metadata.uid",
    )
    .await
}

/// The pod stays Pending until its node is uncordoned, because its volume is there.
async fn take_down(site: &Site<'_>, pod: &str) -> Result<String> {
    let node = site.get(&format!("pod {pod}"), ".spec.nodeName").await?;
    site.run(&format!(
        "kubectl cordon {node}; kubectl -n shop delete pod {pod}"
    ))
    .await?;
    Ok(format!("kubectl uncordon {node}"))
}

async fn lose_volume(site: &Site<'_>, pod: &str) -> Result<()> {
    site.run(&blocks(LOST_VOLUME, "sh")?.concat().replace("covenant-0", pod))
        .await
        .map(drop)
}

#[tokio::test]
async fn it_outlives_a_kill_and_lost_volumes_and_is_restored_in_place_as_root() -> Result<()> {
    test(Network::default(), async |site| {
        site.save_values(|_| OWN_ETCD.to_owned())?;
        site.install().await?;
        let application = Application::new(&site, 0).await?;
        application.goes_through(&site, site.is_healthy()).await?;
        ask(&site, 0, "put /other allowed").await?;
        let forged = etcdctl(&site, "caller-shop", 0, "put /other forged").await?;
        ensure!(forged.code != Some(0), "etcd admits an application");

        let kill = format!(
            "kubectl -n shop delete pod {} --force --grace-period 0",
            site.owner().await?
        );
        application.goes_through(&site, site.run(&kill)).await?;
        for pod in [site.owner().await?, "covenant-etcd-0".to_owned()] {
            let lose = async {
                site.settles().await?;
                let old = site.volume(&format!("data-{pod}")).await?;
                lose_volume(&site, &pod).await?;
                site.is_healthy().await?;
                ensure!(site.volume(&format!("data-{pod}")).await? != old);
                Ok(())
            };
            application.goes_through(&site, lose).await?;
        }
        site.shop.knows_one_log().await?;

        let backups = site.volume("backups").await?;
        site.run(&format!("cd {backups:?}; mkdir covenant-20000101T000000Z other"))
            .await?;
        site.upgrade("--reuse-values --set backup.keep=1").await?;
        let kept = site.run(&format!("ls {:?}", site.back_up().await?)).await?;
        ensure!(
            kept.lines().count() == 2 && kept.contains("other") && !kept.contains("20000101"),
            "{kept}"
        );
        let backed_up = application.placed.get();
        application.order().await?;
        let copy = Site::new(site.api, "shop", site.shop.empty().await?, "unused").await?;
        copy.save_values(|_| format!("{OWN_ETCD}\netcd: {{ prefix: restored }}"))?;
        copy.follow(RESTORE).await?;
        copy.run(&blocks(END, "sh")?.concat().replace("--history-max 1", ""))
            .await?;
        // The first revision has the old prefix, and the one before the last is that of the maintenance.
        for (revision, why) in [(1, "the log has left"), (3, "one of maintenance")] {
            copy.sh(&format!("helm -n shop rollback covenant {revision}"))
                .exits(1)
                .await?;
            let pod = copy
                .get(
                    "pods -l app.kubernetes.io/component=rollback --sort-by .metadata.creationTimestamp",
                    ".items[-1].metadata.name",
                )
                .await?;
            copy.says(&pod, &[why]).await?;
            contains(
                &copy.get("configmap covenant", ".data").await?,
                &["/restored", r#""maintenance":"false""#],
            )?;
        }
        copy.run("helm -n shop rollback covenant 4").await?;
        copy.shop.has_sold(backed_up).await?;
        Application::new(&copy, backed_up)
            .await?
            .goes_through(&copy, copy.is_healthy())
            .await
    })
    .await
}

#[tokio::test]
async fn a_member_without_its_volume_waits_for_both_others_and_gets_a_new_id_as_root() -> Result<()> {
    let network = Network {
        dns_delay: Duration::from_secs(5),
        ..Network::default()
    };
    test(network, async |site| {
        site.save_values(|_| OWN_ETCD.to_owned())?;
        site.install().await?;
        let before = ask(&site, 0, "member list").await?;
        let old = before
            .lines()
            .find(|line| line.contains("covenant-etcd-0,"))
            .context("no member 0")?;
        let second_returns = take_down(&site, "covenant-etcd-2").await?;
        ask(&site, 0, "put /decision COMMIT").await?;
        // Now only member 1 has the write, and it is away when the other two are back.
        let first_returns = take_down(&site, "covenant-etcd-1").await?;
        site.run("kubectl -n shop delete pvc data-covenant-etcd-0 --wait=false")
            .await?;
        site.run(&format!(
            "kubectl -n shop delete pod covenant-etcd-0; rm ../pods/*etcd-[02].log; {second_returns}"
        ))
        .await?;
        site.says("covenant-etcd-2", &["starting a new election"]).await?;
        // Five tries outlast the delay of DNS.
        let read = wait_until("five tries, or a majority", 3 * WAIT_LIMIT, async || {
            let read = etcdctl(&site, "coordinator-main", 2, "get /decision").await?;
            let log = site.run("kubectl -n shop logs covenant-etcd-0").await?;
            ensure!(read.code == Some(0) || log.matches("has no data, and waits").count() >= 5);
            Ok(read)
        });
        ensure!(
            read.await?.code != Some(0),
            "two members without the write have a majority"
        );

        site.run(&first_returns).await?;
        site.has_ready("covenant-etcd", 3).await?;
        for member in 0..3 {
            assert_eq!(
                ask(&site, member, "get /decision --print-value-only").await?,
                "COMMIT\n"
            );
        }
        let after = ask(&site, 0, "member list").await?;
        ensure!(after.lines().count() == 3 && !after.contains(old), "{after}");
        Application::new(&site, 0)
            .await?
            .goes_through(&site, site.is_healthy())
            .await
    })
    .await
}

#[tokio::test]
async fn only_a_change_of_its_own_restarts_etcd_and_never_while_a_member_is_down_as_root() -> Result<()> {
    test(Network::default(), async |site| {
        site.save_values(|_| "highAvailability: true".to_owned())?;
        site.install_released("ReadWriteMany").await?;
        let application = Application::new(&site, 0).await?;
        application
            .goes_through(&site, site.upgrade("--reuse-values --set readyAfterSeconds=0"))
            .await?;
        contains(&ask(&site, 0, "endpoint status").await?, &[", 3.5."])?;

        let running = members(&site).await?;
        application
            .goes_through(&site, site.upgrade("--reuse-values --set image.tag=next"))
            .await?;
        assert_eq!(members(&site).await?, running);

        let returns = take_down(&site, "covenant-etcd-0").await?;
        site.has_ready("covenant-etcd", 2).await?;
        ensure!(!site.may_evict("covenant-etcd-1").await?);
        let resize = "--reuse-values --set etcd.resources.requests.memory=1Gi";
        site.helm(resize)
            .exits(1)
            .await?
            .says(&["would lose its majority"])?;
        site.helm("--reuse-values --set backup.keep=2").exits(0).await?;
        site.run(&returns).await?;
        site.settles().await?;
        application.goes_through(&site, site.upgrade(resize)).await?;
        let images = site
            .get("pods -l app.kubernetes.io/component=etcd", "..image")
            .await?;
        assert_eq!(images, ["example/covenant:next-tools"; 3].join(" "));

        // A change that leaves the last member down can be corrected.
        site.helm("--reuse-values --set etcd.resources.requests.memory=1Ti")
            .exits(0)
            .await?;
        site.has_ready("covenant-etcd", 2).await?;
        application.goes_through(&site, site.upgrade(resize)).await?;

        // So can an image that has not reached all members.
        site.helm("--reuse-values --set image.tag=typo,etcd.resources.requests.memory=1Ti")
            .exits(0)
            .await?;
        site.has_ready("covenant-etcd", 2).await?;
        site.helm("--reuse-values --set image.tag=right").exits(0).await?;
        assert_eq!(
            site.get("statefulset covenant-etcd", "..image").await?,
            "example/covenant:right-tools"
        );
        Ok(())
    })
    .await
}
