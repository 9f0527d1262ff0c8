//! Coordinators that run, and must not own the log: a wrong prefix, a full disk, a disk that hangs, a stop of all.

use std::sync::{Arc, Mutex};

use covenant_cluster::{About, Member, Replica, Settings};
use covenant_journal::{Batch, Image, ImageError, Key, MemoryImage, Scan, Space};
use covenant_tests::faults::{disk::Disk, private};
use covenant_tests::prelude::*;
use covenant_tests::store::Store;

#[tokio::test]
async fn nobody_creates_a_log_without_init() -> Result<()> {
    let (store, directory) = (Store::start().await?, scratch()?);
    let serve = |more: &str| {
        covenant(format!("serve --listen 127.0.0.1:0 --log {} {more}", store.url()))
            .dir(&directory)
            .spawn()
    };
    let mut waiting = serve("--data-dir a")?;
    waiting.says(&["NO_LOG", "--init"]).await?;
    ensure!(store.is_empty()?);
    let mistyped = covenant(format!("log copy --from {} --to log.bak --yes", store.url()));
    mistyped.dir(&directory).exits(2).await?.says(&[".backup"])?;
    let _first = serve("--data-dir b --init")?;
    contains(
        &waiting.first_line(Duration::from_secs(60)).await?,
        &["\"ready\":true"],
    )
}

#[tokio::test]
async fn an_owner_with_a_full_disk_hands_over_as_root() -> Result<()> {
    if private::ran_in_child(false)? {
        return Ok(());
    }
    let (store, directory) = (Store::start().await?, scratch()?);
    let disk = Disk::mount(directory.path(), "coordinator")?;
    let shared = |path: &std::path::Path| {
        Launch::coordinator(&path.join("data")).map(|launch| {
            launch
                .argument("--init")
                .argument(format!("--log={}", store.url()))
        })
    };
    let full = shared(disk.path())?.start().await?;
    let other = shared(directory.path())?.start().await?;
    disk.fill_but(48 << 20)?;
    covenant_tests::etcd::owner(&[other.launch()]).await?;
    eventually(async || contains(&full.launch().cluster().await?.problem, &["DISK_FULL"])).await
}

#[tokio::test]
async fn an_owner_or_a_standby_whose_directory_is_deleted_leaves() -> Result<()> {
    let store = Store::start().await?;
    let mut cluster = super::take_over::plan(&store.url(), 3)?.start().await?;
    cluster.commits(&Transfer::new("T", 1)).await?;
    ensure!(cluster.complete().await? == 0);
    for number in [2, 0] {
        let member = cluster.member(number);
        let data = member.data_dir();
        std::fs::rename(&data, data.with_extension("gone"))?;
        let ended = member.process().finished(WAIT_LIMIT).await?.exits(70)?;
        ended.says(&["was deleted or replaced", "start again"])?;
        ensure!(!ended.stderr.contains("restore from a backup"), "{ended}");
    }
    cluster.outcome("T").await?.is("COMMITTED")
}

#[tokio::test]
async fn a_coordinator_whose_certificate_lapses_is_named_gives_the_log_away_and_does_not_take_it()
-> Result<()> {
    let store = Store::start().await?;
    let mut plan = Plan::new()?.with_tls()?.sharing(&store.url(), 3)?;
    let (pki, admin) = (plan.pki(), plan.pki().of("operator admin"));
    for (other, name) in plan.others.iter_mut().zip(["c2 --lifetime 1h", "c3"]) {
        *other = other
            .clone()
            .tls(&pki.issue(&format!("coordinator {name}"))?, &admin);
    }
    let cluster = plan.start().await?;
    let status = cluster
        .shows(1, "status", "needs.0.code=CERTIFICATE_EXPIRING")
        .await?;
    contains(status.text("needs.0.detail")?, &["coordinator c2", "standby"])?;
    cluster.complete().await?;
    pki.run("revoke coordinator c2")?;
    eventually(async || {
        let listed = cluster.json(0, "cluster list").await?;
        listed.row("members", "name=c2 role=CATCHING_UP").map(drop)
    })
    .await?;
    pki.run("revoke coordinator c1")?;
    ensure!(covenant_tests::etcd::owner(&[cluster.others[1].launch()]).await? == 0);
    cluster.commits(&Transfer::new("T", 1).within(WAIT_LIMIT)).await?;
    cluster.json(0, "cluster list").await?.has("term=2")
}

#[tokio::test]
async fn a_stop_that_nobody_follows_lists_what_is_unfinished() -> Result<()> {
    let store = Store::start().await?;
    let mut cluster = Plan::new()?.sharing(&store.url(), 2)?.start().await?;
    let owner = cluster.complete().await?;
    cluster.ledger_b.kill()?;
    let _caller = covenant(format!(
        "{TRANSFER} --amount 1 --id T --timeout 60s --endpoint {}",
        cluster.endpoints()
    ))
    .spawn()?;
    cluster.shows(0, "tx get T", "outcome=IN_PROGRESS").await?;
    cluster.member(1 - owner).kill()?;
    cluster.member(owner).process().terminate()?;
    assert_eq!(
        cluster
            .member(owner)
            .process()
            .exited(Duration::from_secs(60))
            .await?
            .code(),
        Some(8)
    );
    Ok(())
}

/// A disk whose sync hangs while the lock is held.
struct Hanging(MemoryImage, Arc<Mutex<()>>);

impl Image for Hanging {
    fn apply(&self, batch: &Batch<'_>) -> Result<(), ImageError> {
        self.0.apply(batch)
    }

    fn sync(&self) -> Result<(), ImageError> {
        drop(self.1.lock());
        Ok(())
    }

    fn get(&self, space: Space, key: &Key) -> Result<Option<Vec<u8>>, ImageError> {
        self.0.get(space, key)
    }

    fn scan(&self, space: Space, from: &Key) -> Scan {
        self.0.scan(space, from)
    }

    fn scan_back(&self, space: Space, to: &Key) -> Scan {
        self.0.scan_back(space, to)
    }
}

#[tokio::test]
async fn an_owner_whose_disk_hangs_loses_the_log() -> Result<()> {
    let (store, mut settings) = (Store::start().await?, Settings::default());
    (settings.url, settings.create) = (store.url(), true);
    let join = move |port: u16, disk| {
        let about = About {
            name: "c".into(),
            listen: ([127, 0, 0, 1], port).into(),
            credentials: Default::default(),
        };
        let member = Member::new(&settings, about, || {
            Replica::on(Arc::new(Hanging(MemoryImage::new(), disk)))
        })?;
        member.stand_by(&mut ())?.context("it has left")
    };
    let (done, result) = tokio::sync::oneshot::channel();
    let story = move || -> Result<bool> {
        let disk = Arc::<Mutex<()>>::default();
        let first = join(1, Arc::clone(&disk))?;
        let (_hangs, writer) = (disk.lock(), Arc::clone(&first));
        std::thread::spawn(move || covenant_journal::add_to_chain(&*writer, b"an order"));
        Ok(join(2, Arc::default())?.lasts() && !first.lasts())
    };
    std::thread::spawn(move || done.send(story()));
    assert!(tokio::time::timeout(Duration::from_secs(60), result).await???);
    Ok(())
}

#[tokio::test]
async fn a_newcomer_gets_past_a_deleted_batch_and_says_when_its_address_is_taken() -> Result<()> {
    let store = Store::start().await?;
    let mut cluster = Plan::new()?.sharing(&store.url(), 1)?.start().await?;
    store.delete_batch(0)?;
    let first = cluster.member(0).launch().clone();
    let second = first.sibling("c2")?.start().await?;
    cluster.commits(&Transfer::new("T", 1)).await?;
    let twin = first
        .sibling("c3")?
        .argument("--advertise")
        .argument(second.launch().url());
    twin.start()
        .await?
        .says(&["another coordinator advertises"])
        .await
}
