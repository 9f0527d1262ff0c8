//! A server creates a store only on request, and shows which store it has.

use covenant_tests::machine::start;
use covenant_tests::metrics::page;
use covenant_tests::prelude::*;
use covenant_tests::server::free_port;

#[tokio::test]
async fn a_start_that_nobody_meant_creates_nothing() -> Result<()> {
    let (empty, (coordinator, _held)) = (scratch()?, free_port()?);
    let ledger = format!("ledger --name a --coordinator http://{coordinator}");
    let defaults = format!("--config {:?}", repository().join("deploy/covenant.toml"));
    let (serve, both) = (&["serve"][..], &["serve", &ledger][..]);
    for (servers, flags, says) in [
        (serve, "", "or --init"),
        (serve, "--config /dev/null", "or --init"),
        (serve, &defaults, "or --init"),
        (both, "--data-dir ''", "--data-dir"),
        (both, "--data-dir postgresql://u:hunter2@db/x --init", "URL"),
        (both, "--data-dir 'host=db password=hunter2'", "connection string"),
        (both, "--data-dir '~/data'", "unexpanded variable"),
        (both, "--data-dir . --no-init", "mount its volume"),
    ] {
        for server in servers {
            let command = covenant(format!("{server} --listen 127.0.0.1:0 {flags}"));
            let ran = command.dir(&empty).exits(2).await?;
            ran.says(&[says])?;
            ensure!(!ran.stderr.contains("hunter2"), "{ran}");
            ensure!(empty.path().read_dir()?.count() == 0, "{ran}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_store_made_by_init_is_reopened_with_any_flag_and_is_in_status_and_metrics() -> Result<()> {
    let directory = scratch()?;
    let store = directory.path().canonicalize()?.join("covenant-data");
    for (incarnation, flag) in (1..).zip(["--init", "", "--no-init", "--init"]) {
        let serve = covenant("serve --listen 127.0.0.1:0 --metrics-listen 127.0.0.1:0");
        let (_running, ready) = start(serve.words(flag).dir(&directory)).await?;
        ready.has(&format!("incarnation={incarnation}"))?;
        let status = covenant(format!("status --endpoint http://{}", ready.text("listen")?));
        assert_eq!(store.to_str(), status.json(0).await?["store"].as_str());
        let metrics = page(ready.text("metrics_listen")?, "/metrics").await?.text;
        contains(&metrics, &[&format!("covenant_store_info{{store={store:?}}}")])?;
    }
    Ok(())
}

#[tokio::test]
async fn config_show_gives_the_origin_and_the_variable_of_a_key() -> Result<()> {
    let shown = covenant("config show --name n").json(0).await?;
    shown.has("config.name=n origin.listen=default")?;
    let wide = covenant("config show --name n -o wide").exits(0).await?;
    wide.prints(&["flag --name", "COVENANT_LOG__OPEN_TIMEOUT_MS"])
}
