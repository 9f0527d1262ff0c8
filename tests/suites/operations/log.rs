//! The log of a stopped server, whole and damaged, by commands alone: what is wrong is named, what is left is shown, and nothing in
//! the directory changes.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Stdio;

use covenant_tests::prelude::*;
use rustix::process::{Pid, Signal, kill_process};

/// How many transfers are in the logs.
const TRANSFERS: usize = 40;

/// Runs a command of the log on a directory, which must stay as it is.
async fn log(verb: &str, directory: &Path) -> Result<Ran> {
    let before = files(directory)?;
    let ran = covenant(verb).arg("--data-dir").arg(directory).await?;
    ensure!(files(directory)? == before, "it changed the directory: {ran}");
    Ok(ran)
}

/// Every file with its content.
fn files(directory: &Path) -> Result<BTreeMap<String, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            let name = entry.file_name().to_string_lossy().into_owned();
            files.insert(name, fs::read(entry.path())?);
        }
    }
    Ok(files)
}

fn copy(from: &Path, into: &Path) -> Result<()> {
    fs::create_dir_all(into)?;
    fs::create_dir_all(into.join("blobs"))?;
    for (name, content) in files(from)? {
        fs::write(into.join(name), content)?;
    }
    Ok(())
}

/// The ids that a dump shows.
fn ids(dump: &Ran) -> Result<Vec<String>> {
    let mut ids = Vec::new();
    for line in dump.stdout.lines() {
        let record: Value = serde_json::from_str(line).with_context(|| line.to_owned())?;
        ids.extend(record["transaction_id"].as_str().map(str::to_owned));
    }
    ids.sort_unstable();
    ids.dedup();
    Ok(ids)
}

#[tokio::test]
async fn a_stopped_log_is_shown_and_checked_and_one_in_use_is_refused() -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(1_000).await?;
    for number in 0..TRANSFERS {
        // Ledger B is away: only what A alone does can end.
        let transfer = format!(
            "transfer --from ledger-a/alice --to ledger-a/@clearing --amount 1 --id U{number} --wait completed"
        );
        cluster.covenant(&transfer).await?.exits(0)?;
    }
    // END is lazy, so a kill may take the last ones. An ABORT that was told is durable, and so is all before it.
    let too_much = "transfer --from ledger-a/alice --to ledger-a/@clearing --amount 999999999 --id V";
    cluster.covenant(too_much).await?.exits(1)?;
    let directory = cluster.coordinator.launch().data_dir().to_path_buf();
    covenant("log verify --data-dir")
        .arg(&directory)
        .exits(6)
        .await?
        .says(&["in use"])?;
    cluster.coordinator.kill()?;

    log("log verify", &directory).await?.exits(0)?;
    let dump = log("log dump -o jsonl", &directory).await?.exits(0)?;
    ensure!(ids(&dump)?.contains(&"T".to_owned()), "{}", dump.stdout);
    let unfinished = log("log dump --unfinished -o jsonl", &directory)
        .await?
        .exits(0)?;
    ensure!(ids(&unfinished)? == ["T"], "{}", unfinished.stdout);
    let object = log("log dump --unfinished -o json", &directory).await?.exits(0)?;
    let records = object.json()?["records"].take();
    ensure!(
        records.as_array().is_some_and(|records| records.len() == 1),
        "{records}"
    );
    let at_b = cluster.ledger_b.launch().data_dir();
    let waits = log("log dump --unfinished -o jsonl", at_b).await?.exits(0)?;
    ensure!(
        ids(&waits)? == ["T"] && waits.stdout.contains("bob"),
        "{}",
        waits.stdout
    );
    Ok(())
}

#[tokio::test]
async fn a_damaged_copy_is_named_by_place_and_what_is_left_is_shown() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    for number in 0..TRANSFERS {
        cluster.commits(&Transfer::new(format!("T{number}"), 1)).await?;
    }
    cluster.coordinator.stop_cleanly().await?;
    let whole = cluster.coordinator.launch().data_dir().to_path_buf();
    log("log verify", &whole).await?.exits(0)?;
    let log_file = fs::read(whole.join("db"))?;
    // Where the records are: the first id, and the end of what was written.
    let first = find(&log_file, b"T0").context("T0 is in the log")?;
    let end = log_file
        .iter()
        .rposition(|byte| *byte != 0)
        .context("it has records")?;
    let middle = first + (end - first) / 2;
    for (damage, content, most_are_left) in [
        ("a cut tail", log_file[..middle].to_vec(), false),
        (
            "a flipped byte in the middle",
            flipped(&log_file, middle..middle + 1),
            true,
        ),
        ("a page of zeros", zeroed(&log_file, middle..middle + 4096), false),
        ("a lost first segment header", zeroed(&log_file, 0..20), true),
    ] {
        let copied = cluster.directory().join(damage);
        copy(&whole, &copied)?;
        fs::write(copied.join("db"), content)?;
        let verified = log("log verify -o json", &copied)
            .await?
            .exits(1)
            .context(damage)?;
        let report = verified.json()?;
        let is_named = report["faults"] != serde_json::json!([]);
        ensure!(is_named, "{damage}: {report}");
        let why = report["why"].as_str().unwrap_or_default();
        ensure!(
            !why.contains("backtrace") && !why.contains("/start"),
            "{damage}: {why}"
        );
        let dump = log("log dump -o jsonl", &copied)
            .await?
            .exits(1)
            .context(damage)?;
        let left = ids(&dump)?.len();
        ensure!(
            left > if most_are_left { TRANSFERS / 2 } else { 0 },
            "{damage}: {left} are left"
        );
    }
    for end in [None, Some(b"nonsense")] {
        let copied = cluster.directory().join(format!("end {}", end.is_some()));
        copy(&whole, &copied)?;
        match end {
            Some(nonsense) => fs::write(copied.join("end"), nonsense)?,
            None => fs::remove_file(copied.join("end"))?,
        }
        let report = log("log verify -o json", &copied).await?.exits(1)?.json()?;
        ensure!(report["faults"][0]["place"] == "the file `end`", "{report}");
    }
    // sled makes it again.
    let copied = cluster.directory().join("no snapshot");
    copy(&whole, &copied)?;
    for name in files(&copied)?.keys().filter(|name| name.starts_with("snap.")) {
        fs::remove_file(copied.join(name))?;
    }
    let ran = log("log dump -o jsonl", &copied).await?;
    ensure!(ids(&ran)?.len() >= TRANSFERS, "{}", ran.stderr);
    Ok(())
}

/// Whatever is no log may be all that a disk holds, the copy itself included.
#[tokio::test]
async fn nothing_is_copied_of_what_is_no_log() -> Result<()> {
    let data = scratch()?;
    let scratch = data.path().join("scratch");
    fs::create_dir(&scratch)?;
    let verify = |more| {
        covenant("log verify --data-dir . --scratch scratch")
            .words(more)
            .dir(&data)
            .exits(2)
    };
    verify("").await?.says(&["the directory has no log"])?;
    fs::write(data.path().join("db"), "")?;
    verify("").await?.says(&["give --role"])?;
    verify("--role ledger").await?.says(&["is inside --data-dir"])?;
    ensure!(fs::read_dir(&scratch)?.next().is_none(), "nothing is left there");
    Ok(())
}

#[tokio::test]
async fn an_interrupted_look_leaves_no_copy() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    for number in 0..TRANSFERS * 5 {
        cluster.commits(&Transfer::new(format!("T{number}"), 1)).await?;
    }
    cluster.coordinator.stop_cleanly().await?;
    let scratch = cluster.directory().join("scratch");
    fs::create_dir(&scratch)?;
    // Nobody reads what it says, so it does not end by itself.
    let mut dump = covenant("log dump -o jsonl --data-dir")
        .into_std()
        .arg(cluster.coordinator.launch().data_dir())
        .arg("--scratch")
        .arg(&scratch)
        .stdout(Stdio::piped())
        .spawn()?;
    let copies = || Ok::<_, std::io::Error>(fs::read_dir(&scratch)?.count());
    wait_until("the copy", WAIT_LIMIT, async || {
        ensure!(copies()? == 1, "there is none");
        Ok(())
    })
    .await?;
    let pid = Pid::from_raw(i32::try_from(dump.id())?).context("a process id")?;
    kill_process(pid, Signal::TERM)?;
    let mut code = None;
    let ended = wait_until("its end", WAIT_LIMIT, async || {
        code = dump.try_wait()?.context("it runs")?.code();
        Ok(())
    });
    let ended = ended.await;
    if ended.is_err() {
        dump.kill()?;
    }
    ended?;
    ensure!(
        code == Some(7) && copies()? == 0,
        "{code:?}, {} copies",
        copies()?
    );
    Ok(())
}

fn find(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}

fn flipped(bytes: &[u8], range: std::ops::Range<usize>) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes[range].iter_mut().for_each(|byte| *byte ^= 0x10);
    bytes
}

fn zeroed(bytes: &[u8], range: std::ops::Range<usize>) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let end = range.end.min(bytes.len());
    bytes[range.start..end].fill(0);
    bytes
}

/// Checkpoints make sled reuse its segments, so a search finds old records, and finds them out of order.
#[tokio::test]
async fn a_well_used_log_with_a_destroyed_segment_gives_one_message_and_lists_little() -> Result<()> {
    const SEGMENT_BYTES: usize = 512 * 1024;
    let plan = Plan::new()?.set("log.checkpoint_records", 1_000);
    let mut cluster = plan.start().await?;
    for round in 0..60 {
        let send = |n| {
            cluster.send(
                Transfer::new(format!("T{round}.{n}"), 1)
                    .completed()
                    .transaction(),
            )
        };
        for caller in Vec::from_iter((0..100).map(send)) {
            caller.await??;
        }
    }
    cluster.coordinator.stop_cleanly().await?;
    let (directory, whole) = (cluster.coordinator.data_dir(), cluster.directory().join("whole"));
    let searched = log("log dump --unfinished --search -o jsonl", &directory).await?;
    ensure!(ids(&searched)?.is_empty(), "{searched}");
    fs::rename(&directory, &whole)?;
    let mut file = fs::read(whole.join("db"))?;
    // Which segments are needed differs from run to run, so one more is destroyed until the start fails.
    for at in (0..file.len() - 24).step_by(SEGMENT_BYTES) {
        file = zeroed(&file, at + 24..at + 4096);
        let directory = cluster.directory().join(at.to_string());
        copy(&whole, &directory)?;
        fs::write(directory.join("db"), &file)?;
        let launch = Launch::coordinator(&directory)?.variable("COVENANT_LOG__OPEN_TIMEOUT_MS", 10_000);
        let mut server = launch.spawn()?;
        if server.wait_ready().await.is_err() {
            let ran = server.process().finished(WAIT_LIMIT).await?.exits(70)?;
            ensure!(!ran.stderr.contains("panicked"), "{ran}");
            return ran.says(&["records are still readable", "next: covenant log dump"]);
        }
    }
    bail!("it started although every segment is destroyed")
}
