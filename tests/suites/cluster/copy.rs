//! Checks `covenant log copy`, and the way out after etcd is lost.

use std::path::Path;

use covenant_tests::etcd::Etcd;
use covenant_tests::prelude::*;
use covenant_tests::store::Store;

fn copy(from: impl AsRef<Path>, to: impl AsRef<Path>) -> String {
    format!("log copy --yes --from {:?} --to {:?}", from.as_ref(), to.as_ref())
}

fn on(launch: &Launch, url: &str) -> Launch {
    launch.clone().argument("--log").argument(url)
}

/// Runs a command, which is killed at its first such system call on this file.
async fn killed(line: &str, call: &str, file: &Path) -> Result<()> {
    let strace = program(format!("strace -f -o /dev/null -e inject={call}:signal=KILL -P"));
    let ran = strace.arg(file).arg(binary()?).words(line).await?;
    ensure!(ran.code.is_none(), "{ran:?}");
    Ok(())
}

#[tokio::test]
async fn killed_moves_in_and_out_leave_one_live_log_and_a_repeat_finishes_them() -> Result<()> {
    let (store, mut cluster) = tokio::try_join!(Store::start(), Cluster::with_ledger_b_in_doubt(100))?;
    let (url, plain) = (store.url(), cluster.coordinator.launch().clone());
    let [c2, new, file] = ["c2", "new", "c.backup"].map(|name| cluster.directory().join(name));
    let (c1, second) = (plain.data_dir(), on(&Launch::coordinator(&c2)?, &url));
    let lineage = cluster.coordinator.ready().text("lineage")?.to_owned();
    let (inward, outward) = (copy(c1, &url), copy(&url, c1));
    cluster
        .json(6, "cluster list")
        .await?
        .has("error.code=NO_CLUSTER")?;
    covenant(&inward).exits(6).await?;
    cluster.coordinator.kill()?;
    covenant(&inward).arg("--dry-run").exits(0).await?;
    on(&plain, &url)
        .command()?
        .exits(2)
        .await?
        .says(&["covenant log copy --from"])?;
    for (call, file) in [("/rename", "format.tmp"), ("fdatasync", "end")] {
        killed(&inward, call, &c1.join(file)).await?;
        second.command()?.exits(6).await?.says(&["has not finished"])?;
    }
    plain
        .command()?
        .exits(2)
        .await?
        .says(&["--log", "covenant log copy"])?;
    covenant(&inward).exits(0).await?;
    covenant(&inward).exits(0).await?;

    // It has only the store to learn from.
    let mut owner = second.start().await?;
    owner.json(0, "tx get T").await?.has("outcome=COMMITTED")?;
    // In PostgreSQL, it would wait for ledger B before it lets the log be moved out.
    let accepted = owner
        .json(0, "log accept --without-proofs --yes --reason test")
        .await?;
    let accepted = accepted.has("accepted=true").ok().map(|()| "AcceptLog");
    owner.exits(0, "tx pause T --yes --reason on-etcd").await?;
    owner.exits(0, "tx resume T --yes --reason on-etcd").await?;
    covenant(copy(&url, &file))
        .json(0)
        .await?
        .has("role=coordinator")?;
    covenant(&outward).json(6).await?.has("error.code=LOG_IN_USE")?;
    owner.kill()?;
    killed(&outward, "/rename", &c1.join("format.tmp")).await?;
    second.command()?.exits(6).await?.says(&["was moved"])?;
    for other in [&c2, &new] {
        covenant(copy(&url, other))
            .json(6)
            .await?
            .has("error.code=LOG_CLOSED")?;
    }
    covenant(&outward).exits(0).await?;
    covenant(&outward).exits(0).await?;
    covenant(&inward).json(6).await?.has("error.code=OTHER_LOG")?;

    cluster.coordinator.restart().await?;
    cluster
        .coordinator
        .ready()
        .has(&format!("lineage={lineage} suspect=false"))?;
    let audit = cluster.json(0, "audit list").await?;
    let mut orders = vec!["CopyLog", "Pause", "Resume", "CopyLog"];
    orders.splice(1..1, accepted);
    assert_eq!(audit.column("entries", "order")?, orders);
    cluster.ledger_b.restart().await?;
    cluster.ends_with(100).await
}

#[tokio::test]
async fn a_replica_of_a_lost_etcd_is_only_restored_and_a_large_log_is_copied_from_its_directory() -> Result<()>
{
    let etcd = Etcd::start(1, "").await?;
    let mut cluster = Plan::new()?.on_etcd(&etcd, 1)?.start().await?;
    // The audit is not compressed, so this makes the log larger than 64 KiB.
    for verb in ["drain", "undrain"].repeat(26) {
        let (who, why) = ("x".repeat(256), "x".repeat(1024));
        let order = format!("coordinator {verb} --yes --actor {who} --reason {why}");
        cluster.exits(0, &order).await?;
    }
    let old_head = etcd.ctl("get --print-value-only /covenant/state:head").await?;
    cluster.commits(&Transfer::new("T", 1)).await?;
    cluster.stop().await?;
    let (url, c1, folder) = (etcd.url(), cluster.coordinator.data_dir(), cluster.directory());
    let run = |line: &str| covenant(line).dir(folder);
    let at_c1 = |line| run(line).arg("--data-dir").arg(&c1);
    let put_back = etcd.ctl("put /covenant/state:head").arg(old_head.stdout.trim());
    put_back.exits(0).await?;
    for to in [&c1, Path::new("empty")] {
        run(&copy(&url, to)).exits(6).await?.says(&["has lost data"])?;
    }
    etcd.ctl("del --prefix /covenant/").exits(0).await?;
    run(&copy(&c1, &url))
        .exits(6)
        .await?
        .says(&["must be restored"])?;
    at_c1("move --yes --to c1.move")
        .exits(6)
        .await?
        .says(&["is a replica"])?;
    at_c1("retire --yes --force").exits(0).await?;
    ensure!(at_c1("log verify").json(0).await?.number("replica_offset")? > 0.0);
    at_c1("log dump").exits(0).await?.prints(&["LINEAGE"])?;
    at_c1("backup --to c1.backup").exits(0).await?;
    let restored = run("restore --from c1.backup --data-dir first").json(0).await?;
    let moved = run(&copy("first", &url)).env("COVENANT_CLUSTER__KEEP_BYTES", "65536");
    moved.exits(0).await?.says(&["larger than"])?;
    run(&copy(&url, "new"))
        .json(6)
        .await?
        .has("error.code=NO_REPLICA")?;

    let mut first = on(&Launch::coordinator(&folder.join("first"))?, &url)
        .start()
        .await?;
    let second = Launch::coordinator(&folder.join("second"))?;
    on(&second, &url).start().await?.stop().await?;
    run(&copy(&url, "later.backup"))
        .exits(0)
        .await?
        .says(&["is asked"])?;
    first.stop().await?;
    run(&copy(&url, "second")).exits(0).await?;
    run("log verify --data-dir second")
        .json(0)
        .await?
        .has("replica_offset=null")?;
    let second = second.start().await?;
    second
        .ready()
        .has(&format!("suspect=true lineage={}", restored.text("lineage")?))?;
    second.json(0, "tx get T").await?.has("outcome=COMMITTED")
}

#[tokio::test]
async fn a_copy_that_finds_a_deleted_batch_leaves_the_log_open() -> Result<()> {
    let store = Store::start().await?;
    let cluster = Plan::new()?.sharing(&store.url(), 1)?.start().await?;
    cluster.commits(&Transfer::new("T", 1)).await?;
    store.delete_batch(1)?;
    let copy_to = |to| covenant(copy(store.url(), to)).dir(cluster.directory());
    copy_to("c.backup").exits(0).await?.says(&["is asked"])?;
    // The second try finds what the first has left.
    for _ in 0..2 {
        copy_to("new").exits(6).await?.says(&["was deleted"])?;
    }
    cluster.commits(&Transfer::new("U", 1)).await.map(drop)
}
