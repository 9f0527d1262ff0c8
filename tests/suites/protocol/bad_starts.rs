//! Starts that must be refused: a wrong data directory, a port in use, a wrong configuration, a name that is taken.
//! Each gives one line with the value and the way out, and the right exit code. Nothing is lost.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use covenant_tests::prelude::*;
use covenant_tests::server::{READY_TIMEOUT, STOP_TIMEOUT, free_port};

use super::goes_on;

const SERVE: &str = "serve --listen 127.0.0.1:0";
const LEDGER: &str = "ledger --listen 127.0.0.1:0 --coordinator http://127.0.0.1:1 --name ledger-a";

/// The command refuses this data directory with this exit code, in one line that contains these words.
async fn refuses(line: &str, data_dir: &Path, exit: i32, words: &[&str]) -> Result<()> {
    let ran = covenant(line).arg("--data-dir").arg(data_dir).exits(exit).await?;
    one_clear_line(&ran, words)
}

async fn both_refuse(data_dir: &Path, exit: i32, words: &[&str]) -> Result<()> {
    refuses(SERVE, data_dir, exit, words).await?;
    refuses(LEDGER, data_dir, exit, words).await
}

fn one_clear_line(ran: &Ran, words: &[&str]) -> Result<()> {
    let said = ran.stderr.lines().filter(|line| line.starts_with("covenant: "));
    let said: Vec<&str> = said.collect();
    ensure!(said.len() == 1 && ran.stdout.is_empty(), "{ran}");
    contains(said[0], words)
}

#[tokio::test]
async fn a_data_directory_that_is_a_file_or_lies_in_one_is_refused_and_the_file_is_kept() -> Result<()> {
    let scratch = scratch()?;
    let file = scratch.path().join("file");
    fs::write(&file, "mine")?;
    both_refuse(&file, 2, &["file is not a directory", "name a directory"]).await?;
    both_refuse(&file.join("below"), 2, &["not a directory", "name a directory"]).await?;
    ensure!(fs::read(&file)? == b"mine", "the file was touched");
    Ok(())
}

#[tokio::test]
async fn a_directory_of_something_else_is_refused_and_nothing_is_written_into_it() -> Result<()> {
    let scratch = scratch()?;
    fs::write(scratch.path().join("letter.txt"), "mine")?;
    both_refuse(scratch.path(), 2, &["letter.txt", "name an empty directory"]).await?;
    assert_eq!(fs::read_dir(&scratch)?.count(), 1);
    Ok(())
}

#[tokio::test]
async fn a_directory_in_memory_is_refused_as_usage() -> Result<()> {
    let memory = tempfile::tempdir_in("/dev/shm")?;
    both_refuse(memory.path(), 2, &["tmpfs", "name a directory on a disk"]).await
}

#[tokio::test]
async fn an_unreadable_directory_is_refused() -> Result<()> {
    let holder = scratch()?;
    fs::create_dir(holder.path().join("lock"))?;
    both_refuse(holder.path(), 70, &["cannot open", "lock", "owner and mode"]).await?;
    fs::remove_dir(holder.path().join("lock"))?;
    fs::create_dir(holder.path().join("format"))?;
    both_refuse(holder.path(), 70, &["cannot read", "format", "owner and mode"]).await
}

#[tokio::test]
async fn a_directory_without_permission_is_refused_as_not_allowed() -> Result<()> {
    // Another user must be able to reach the binary and the directory, which the target directory may not allow.
    let open = tempfile::tempdir()?;
    fs::set_permissions(open.path(), fs::Permissions::from_mode(0o755))?;
    // Not copied by this process: a child of another test could inherit the open file, which then cannot be run.
    program("install -m 755")
        .arg(binary()?)
        .arg(open.path())
        .output()?;
    program("mkdir -m 000 closed").dir(&open).output()?;
    let mut line = format!("./covenant {SERVE} --data-dir closed");
    if rustix::process::geteuid().is_root() {
        line.insert_str(0, "setpriv --reuid 65534 --regid 65534 --clear-groups ");
    }
    let ran = program(line).dir(&open).exits(5).await?;
    one_clear_line(&ran, &["closed", "ermission denied", "owner and mode"])
}

#[tokio::test]
async fn a_directory_in_use_is_refused_and_its_holder_is_undisturbed() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    cluster.commits(&Transfer::new("before", 100)).await?;
    let holder = cluster.coordinator.process().id().to_string();
    let directory = cluster.coordinator.data_dir();
    let words = ["in use by process", &holder, "name another directory"];
    refuses(SERVE, &directory, 6, &words).await?;
    goes_on(cluster).await
}

#[tokio::test]
async fn a_newer_format_another_role_and_a_damaged_format_are_refused_and_nothing_is_lost() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let before = cluster.commits(&Transfer::new("before", 100)).await?;
    cluster.check(std::slice::from_ref(&before)).await?;
    cluster.coordinator.stop_cleanly().await?;
    let directory = cluster.coordinator.data_dir();
    let words = ["belongs to a coordinator, not to a ledger", "another directory"];
    refuses(LEDGER, &directory, 2, &words).await?;

    let format = directory.join("format");
    let known = fs::read(&format)?;
    fs::write(
        &format,
        r#"{"format": 99, "role": "coordinator", "something": "new"}"#,
    )?;
    refuses(SERVE, &directory, 6, &["format 99", "up to 6", "newer version"]).await?;
    fs::write(&format, "{")?;
    refuses(SERVE, &directory, 70, &["format does not decode", "from a copy"]).await?;
    fs::write(&format, known)?;

    cluster.coordinator.restart().await?;
    cluster.wait_joined().await?;
    let after = cluster.commits(&Transfer::new("after", 100)).await?;
    cluster.check(&[before, after]).await?;
    cluster.stop_and_check_logs().await
}

#[tokio::test]
async fn a_ledgers_directory_under_another_name_is_refused_and_its_books_are_kept() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let before = cluster.commits(&Transfer::new("before", 100)).await?;
    cluster.ledger_a.stop_cleanly().await?;
    let directory = cluster.ledger_a.data_dir();
    let words = [LEDGER_A, "other", "use another directory"];
    refuses(&LEDGER.replace(LEDGER_A, "other"), &directory, 2, &words).await?;
    cluster.ledger_a.restart().await?;
    cluster.wait_joined().await?;
    cluster.check(&[before]).await?;
    cluster.stop_and_check_logs().await
}

#[tokio::test]
async fn a_ledger_whose_log_lost_its_newest_records_does_not_start() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    cluster.commits(&Transfer::new("before", 100)).await?;
    cluster.ledger_a.kill()?;
    let directory = cluster.ledger_a.data_dir();
    let log = directory.join("db");
    let older = fs::read(&log)?;
    cluster.ledger_a.restart().await?;
    cluster.wait_joined().await?;
    let after = cluster.commits(&Transfer::new("after", 100)).await?;
    cluster.ledger_a.kill()?;
    let newer = fs::read(&log)?;

    fs::write(&log, older)?;
    let words = ["the log ends at record", "are lost", "restore from a backup"];
    for _ in 0..2 {
        refuses(LEDGER, &directory, 70, &words).await?;
    }

    fs::write(&log, newer)?;
    cluster.ledger_a.restart().await?;
    cluster.wait_joined().await?;
    cluster.check(&[after]).await?;
    cluster.stop_and_check_logs().await
}

#[tokio::test]
async fn a_port_in_use_is_refused_with_the_way_out() -> Result<()> {
    let taken = std::net::TcpListener::bind("127.0.0.1:0")?;
    let listen = taken.local_addr()?.to_string();
    let scratch = scratch()?;
    for line in [SERVE, LEDGER] {
        let line = line.replace("127.0.0.1:0", &listen);
        refuses(&line, scratch.path(), 6, &[&listen, "another --listen"]).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_wrong_configuration_is_refused_with_the_key_its_value_and_the_bound() -> Result<()> {
    let scratch = scratch()?;
    let file = scratch.path().join("covenant.toml");
    let data = scratch.path().join("data");
    for (text, words) in [
        (
            "[transactions]\nmax_in_progres = 5\n",
            vec!["max_in_progres", "line 2"],
        ),
        (
            "[transactions]\nmax_deadline_ms = 60001\n",
            vec!["transactions.max_deadline_ms", "60001", "1 to 60000"],
        ),
        (
            "[log]\ncheckpoint_records = \"many\"\n",
            vec!["covenant.toml", "line 2"],
        ),
        ("name = ", vec!["covenant.toml", "line 1"]),
    ] {
        fs::write(&file, text)?;
        refuses(&format!("{SERVE} --config {file:?}"), &data, 2, &words).await?;
    }
    ensure!(!data.exists(), "a refused start made a directory");
    for (line, words) in [
        (
            "serve --crash-at c.nowhere",
            &["c.nowhere", "c.commit.forced"][..],
        ),
        (
            "serve --listen 0.0.0.0:0 --crash-at c.commit.forced",
            &["--crash-at", "loopback", "0.0.0.0:0"],
        ),
        (
            "ledger --name x --crash-at c.commit.forced",
            &["--crash-at", "c.commit.forced", "never reaches", "p.vote.sent"],
        ),
        (
            "ledger --name x --coordinator 127.0.0.1:1",
            &["--coordinator", "http://"],
        ),
    ] {
        refuses(line, &data, 2, words).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_ledger_with_a_wrong_coordinator_port_says_that_it_is_not_joined_and_why() -> Result<()> {
    let ((nobody, _held), scratch) = (free_port()?, scratch()?);
    let launch = Launch::ledger("lonely", scratch.path(), &format!("http://{nobody}"))?;
    let mut ledger = launch.open("alice=5:THB").start().await?;
    ledger.ready().has("joined=false")?;
    ledger.says(&["cannot be reached", "refused"]).await?;
    assert_eq!(ledger.ready().text("away")?.matches("refused").count(), 1);
    let listed = covenant("accounts --ledger").arg(ledger.url()).json(0).await?;
    listed.has("accounts.0.posted=5")?;
    ledger.stop_cleanly().await
}

#[tokio::test]
async fn another_data_directory_under_a_joined_name_is_refused_while_the_first_lives() -> Result<()> {
    let cluster = Cluster::start().await?;
    cluster.commits(&Transfer::new("before", 100)).await?;
    let launch = Launch::ledger(
        LEDGER_A,
        &cluster.directory().join("other"),
        &cluster.coordinator.url(),
    )?;
    let mut other = launch.open("alice=9:THB").start().await?;
    ensure!(other.ready()["joined"] == false, "it says {}", other.ready());
    other.says(&["OTHER_LINEAGE_JOINED", "another name"]).await?;
    cluster.commits(&Transfer::new("after", 100)).await?;
    let alice = cluster.check(&[]).await?.account("alice")?.posted;
    ensure!(alice == 499_800, "alice has {alice}: the other ledger took part");
    other.stop_cleanly().await?;
    cluster.stop_and_check_logs().await
}

#[tokio::test]
async fn port_0_is_honoured_and_a_server_says_one_line() -> Result<()> {
    let scratch = scratch()?;
    let mut process = covenant(SERVE).arg("--data-dir").arg(scratch.path()).spawn()?;
    let ready: Value = process.first_line(READY_TIMEOUT).await?.parse()?;
    let list = format!("tx list --endpoint http://{}", ready.text("listen")?);
    covenant(list).exits(0).await?;
    process.terminate()?;
    let ran = process.finished(STOP_TIMEOUT).await?.exits(0)?;
    ran.json()?.has("ready=true")
}

#[tokio::test]
async fn servers_whose_messages_cannot_be_written_go_on() -> Result<()> {
    let shell = ["sh", "-c", r#"exec "$0" "$@" 2>/dev/full"#];
    let silenced = |plan: Plan, who| plan.with(who, |launch| launch.under(&shell));
    goes_on(Who::ALL.into_iter().fold(Plan::new()?, silenced).start().await?).await
}
