//! The limits of etcd: sizes, quota, compaction, lost data, passwords and certificates.

use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use covenant_proto::events::MAX_EVENTS_BYTES;
use covenant_tests::etcd::Etcd;
use covenant_tests::faults::{Cut, proxy::Proxy};
use covenant_tests::load::Load;
use covenant_tests::prelude::*;
use covenant_tests::relay::{event, publish};
use futures_util::future::try_join_all;

use super::take_over::{LONG_LEASE_MS, SHORT_LEASE_MS, plan};

/// The smallest `cluster.keep_bytes`.
const KEEP_BYTES: u64 = 64 << 10;

/// Commits transfers with the largest events, all at once.
async fn fill(cluster: &Cluster, prefix: &str, count: usize) -> Result<()> {
    let send = async |number: usize| {
        // Checkpoints compress events.
        let noise = |at| {
            BuildHasherDefault::<DefaultHasher>::new()
                .hash_one((number, at))
                .to_le_bytes()
        };
        let mut events = [event("s", 0)];
        events[0].data = (8..MAX_EVENTS_BYTES / 8).flat_map(noise).collect();
        publish(cluster, &format!("{prefix}{number}"), &events).await
    };
    try_join_all((0..count).map(send)).await.map(drop)
}

async fn compact(etcd: &Etcd) -> Result<()> {
    let revision = etcd.revision().await?;
    etcd.ctl(&format!("compact --physical {revision}"))
        .exits(0)
        .await
        .map(drop)
}

async fn is_trimmed(etcd: &Etcd) -> Result<()> {
    eventually(async || {
        let batches = etcd
            .ctl("get --prefix /covenant/batch: -w protobuf")
            .output()?
            .stdout;
        ensure!(batches.chars().count() < 2 * KEEP_BYTES as usize);
        Ok(())
    })
    .await
}

async fn ends(server: &mut Server, code: i32, texts: &[&str]) -> Result<()> {
    server
        .process()
        .finished(WAIT_LIMIT)
        .await?
        .exits(code)?
        .says(texts)
}

#[tokio::test]
async fn the_largest_rounds_fit_the_smallest_limits_and_smaller_limits_are_refused() -> Result<()> {
    let mut etcd = Etcd::start(1, "--max-request-bytes 1048576 --max-txn-ops 3").await?;
    let line = Proxy::start(etcd.addresses()[0]).await?;
    line.cut(Cut::Slow);
    let plan = plan(&etcd.url(), 1)?.set("cluster.url", line.url().replace("http", "etcd"));
    let mut cluster = plan.set("log.checkpoint_records", 20).start().await?;
    ensure!(
        line.passed().1 < 1 << 20,
        "a slow line got copies of a large request"
    );
    line.heal(Cut::Slow);
    fill(&cluster, "T", 40).await?;
    // The first limit meets a running owner, and the others a start.
    for flags in [
        "--max-txn-ops 2",
        "--max-request-bytes 500000",
        "--max-request-bytes 10000",
    ] {
        etcd.kill(0);
        etcd.flags = flags.into();
        etcd.restart().await?;
        ends(
            &mut cluster.coordinator,
            2,
            &["--max-request-bytes", "--max-txn-ops"],
        )
        .await?;
        etcd.kill(0);
        cluster.coordinator.respawn()?;
    }
    Ok(())
}

#[tokio::test]
async fn work_goes_on_after_a_quota_alarm_and_a_compaction_by_somebody_else() -> Result<()> {
    let etcd = Etcd::start(1, "--quota-backend-bytes 2000000").await?;
    let mut cluster = plan(&etcd.url(), 2)?
        .set("cluster.lease_ms", SHORT_LEASE_MS)
        .start()
        .await?;
    cluster.member(1).kill()?;
    let load = Load::start(&cluster, 2, WAIT_LIMIT, Duration::from_millis(100));
    let file = cluster.directory().join("ballast");
    fs::write(&file, vec![b'x'; 900_000])?;
    let put = async || {
        etcd.ctl("put ballast")
            .stdin(fs::File::open(&file)?)
            .await?
            .says(&["space exceeded"])
    };
    eventually(put).await?;
    cluster.coordinator.says(&["ETCD_FULL", "alarm disarm"]).await?;
    etcd.ctl("del ballast").exits(0).await?;
    compact(&etcd).await?;
    for line in ["defrag", "alarm disarm"] {
        etcd.ctl(line).exits(0).await?;
    }
    load.advance(4).await?;
    cluster.member(1).restart().await?;
    cluster.coordinator.stop().await?;
    load.advance(4).await?;
    cluster.check(&load.end().await).await.map(drop)
}

#[tokio::test]
async fn h7_etcd_keeps_what_too_few_disks_have_and_stays_bounded() -> Result<()> {
    let etcd = Etcd::start(1, "").await?;
    let cluster = plan(&etcd.url(), 1)?
        .set("cluster.keep_bytes", KEEP_BYTES)
        .start()
        .await?;
    // The last of them may be refused already.
    let _ = fill(&cluster, "T", 33).await;
    eventually(async || cluster.covenant("status").await?.prints(&["ETCD_FULL"])).await?;
    let refused = cluster
        .client()
        .execute(&Transfer::new("U", 1).transaction(), Duration::from_secs(2))
        .await;
    contains(&format!("{refused:?}"), &["cluster.copies"])?;
    etcd.ctl("get /covenant/state:start")
        .await?
        .prints(&["\"offset\":0"])?;
    let _standby = cluster.coordinator.launch().sibling("c2")?.start().await?;
    eventually(async || fill(&cluster, "U", 10).await).await?;
    is_trimmed(&etcd).await?;
    eventually(async || etcd.ctl("get x --rev 2").await?.says(&["has been compacted"])).await
}

#[tokio::test]
async fn a_new_standby_saves_the_log_of_a_lone_owner_whose_directory_is_deleted() -> Result<()> {
    let etcd = Etcd::start(1, "").await?;
    let plan = plan(&etcd.url(), 1)?.set("cluster.keep_bytes", KEEP_BYTES);
    let mut cluster = plan.set("cluster.copies", 1).start().await?;
    for prefix in "K L M N O P Q R S T".split(' ') {
        eventually(async || fill(&cluster, prefix, 10).await).await?;
    }
    is_trimmed(&etcd).await?;
    fs::remove_dir_all(cluster.coordinator.data_dir())?;
    eventually(async || {
        let presence = etcd.ctl("get --prefix /covenant/member:");
        presence.await?.prints(&["\"durable\":null"])
    })
    .await?;
    let standby = cluster.coordinator.launch().sibling("c2")?.start().await?;
    covenant_tests::etcd::owner(&[standby.launch()]).await?;
    cluster
        .coordinator
        .process()
        .finished(WAIT_LIMIT)
        .await?
        .exits(70)?;
    standby.json(0, "tx get K0").await?.has("outcome=COMMITTED")
}

#[tokio::test]
async fn a_wiped_member_is_killed_while_it_copies_a_replica_and_later_knows_every_outcome() -> Result<()> {
    let etcd = Etcd::start(1, "").await?;
    let plan = Plan::new()?
        .with_tls()?
        .on_etcd(&etcd, 2)?
        .set("cluster.lease_ms", LONG_LEASE_MS);
    let plan = plan
        .set("cluster.keep_bytes", KEEP_BYTES)
        .set("cluster.copies", 1)
        .set("log.checkpoint_records", 50);
    let proxy = Proxy::start(plan.coordinator.address()).await?;
    let advertised = format!("--advertise={}", proxy.url().replace("http", "https"));
    let mut cluster = plan
        .with(Who::Coordinator, |c1| c1.argument(advertised))
        .start()
        .await?;
    cluster.member(1).stop_cleanly().await?;
    fs::remove_dir_all(cluster.member(1).data_dir())?;
    for prefix in "K L M N O P Q R S T".split(' ') {
        eventually(async || fill(&cluster, prefix, 10).await).await?;
    }
    is_trimmed(&etcd).await?;
    let load = Load::start(&cluster, 2, WAIT_LIMIT, Duration::from_millis(50));
    proxy.cut(Cut::Slow);
    let member = cluster.member(1);
    member.respawn()?;
    member.says(&["copying a replica"]).await?;
    let half_way = proxy.passed().1 + 200_000;
    eventually(async || {
        (proxy.passed().1 > half_way)
            .then_some(())
            .context("it has only begun")
    })
    .await?;
    member.kill()?;
    proxy.heal(Cut::Slow);
    member.restart().await?;
    member.says(&["copying a replica"]).await?;
    cluster.complete().await?;
    cluster.coordinator.stop_cleanly().await?;
    load.advance(4).await?;
    let world = cluster.check(&load.end().await).await?;
    ensure!(i64::try_from(world.transactions.len())? >= world.account("bob")?.posted);
    cluster.outcome("T0").await?.is("COMMITTED")
}

#[tokio::test]
async fn h8_a_restored_snapshot_and_an_emptied_etcd_are_refused() -> Result<()> {
    let mut etcd = Etcd::start(1, "").await?;
    let mut cluster = plan(&etcd.url(), 2)?.start().await?;
    cluster.member(1).kill()?;
    let snapshot = cluster.directory().join("snapshot");
    etcd.ctl("snapshot save").arg(&snapshot).exits(0).await?;
    cluster.commits(&Transfer::new("T", 100)).await?;
    let members = etcd.ctl("member list -w json").output()?.json()?;
    let peer = members.text("members.0.peerURLs.0")?;
    etcd.kill(0);
    fs::remove_dir_all(etcd.data_dir(0))?;
    // Since etcd 3.6, only etcdutl restores.
    let tool = shell("command -v etcdutl || command -v etcdctl").output()?.stdout;
    Cmd::new(tool.trim())
        .words(format!("snapshot restore --name e0 --initial-cluster e0={peer}"))
        .words(format!("--initial-advertise-peer-urls {peer} --data-dir"))
        .args([etcd.data_dir(0), snapshot])
        .exits(0)
        .await?;
    etcd.restart().await?;
    ends(cluster.member(0), 6, &["LOG_CLOSED", "an old copy"]).await?;
    // This one has nothing that the snapshot lacks.
    cluster.member(1).respawn()?;
    ends(cluster.member(1), 6, &["LOG_CLOSED"]).await?;

    etcd.ctl("del --prefix /").exits(0).await?;
    cluster.coordinator.respawn()?;
    ends(cluster.member(0), 6, &["OTHER_LOG", "has no log"]).await?;
    let _new = cluster.coordinator.launch().sibling("c3")?.start().await?;
    cluster.coordinator.respawn()?;
    ends(cluster.member(0), 6, &["OTHER_LOG", "has another log"]).await
}

#[tokio::test]
async fn a_user_with_rights_only_to_the_prefix_signs_in_again_when_its_token_expires() -> Result<()> {
    let directory = scratch()?;
    let (key, password) = (directory.path().join("key"), directory.path().join("password"));
    fs::write(&key, "signs tokens")?;
    fs::write(&password, "mistyped")?;
    let flags = format!(
        "--bcrypt-cost 4 --auth-token jwt,sign-method=HS256,ttl=2s,priv-key={}",
        key.display()
    );
    let etcd = Etcd::start(1, &flags).await?;
    let set_up = "user add root:root, user add app:sesame, role add app, user grant-role app app, \
                  role grant-permission app --prefix readwrite /covenant/, auth enable";
    set_up
        .split(',')
        .try_for_each(|line| etcd.ctl(line).output().map(drop))?;
    let plan = plan(&etcd.url(), 1)?
        .set("cluster.user", "app")
        .set("cluster.password_file", password.display());
    plan.coordinator
        .spawn()?
        .says(&["ETCD_UNAVAILABLE", "invalid user ID or password"])
        .await?;
    fs::write(&password, "\u{feff}sesame\r\n")?;
    let cluster = plan.start().await?;
    etcd.process(0)?.says(&["is expired"]).await?;
    cluster.commits(&Transfer::new("T", 1)).await?;
    // A change of users makes every token invalid.
    eventually(async || etcd.ctl("--user root:root role add other").exits(0).await).await?;
    cluster.commits(&Transfer::new("U", 1)).await.map(drop)
}

#[tokio::test]
async fn etcd_may_ask_for_a_client_certificate_of_its_own_authority() -> Result<()> {
    let directory = scratch()?;
    let new =
        || program("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes").dir(&directory);
    new().words("-subj /CN=ca -keyout ca.key -out ca.crt").output()?;
    let leaf = "-subj /CN=app -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key \
                -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
    new().words(leaf).output()?;
    let at = directory.path().display();
    let flags = format!(
        "--client-cert-auth --trusted-ca-file {at}/ca.crt --cert-file {at}/tls.crt --key-file {at}/tls.key"
    );
    let (etcd, anonymous) = (Etcd::start(1, &flags).await?, scratch()?);
    fs::copy(directory.path().join("ca.crt"), anonymous.path().join("ca.crt"))?;
    let plan = plan(&etcd.url(), 1)?.set("cluster.tls_dir", anonymous.path().display());
    plan.coordinator
        .spawn()?
        .says(&["ETCD_UNAVAILABLE", "cluster.tls_dir"])
        .await?;
    let cluster = plan.set("cluster.tls_dir", at).start().await?;
    cluster.commits(&Transfer::new("T", 1)).await.map(drop)
}
