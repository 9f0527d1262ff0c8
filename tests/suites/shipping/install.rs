//! Installs the packages on an empty [`Machine`], then runs the demo and serves there.

use std::path::Path;

use covenant_tests::machine::{Machine, start};
use covenant_tests::postgres::Postgres;
use covenant_tests::prelude::*;

#[tokio::test]
async fn the_archive_and_the_debian_package_install_and_their_units_start() -> Result<()> {
    let built = scratch()?;
    // A debug build is large, and most of this test's time would go into compressing it twice.
    let command = built.path().join("covenant");
    program("strip -o").arg(&command).arg(binary()?).exits(0).await?;
    let package = Cmd::new(repository().join("deploy/package")).env("COMPRESSION", "1");
    package.arg(built.path()).arg(command).exits(0).await?;
    tokio::try_join!(archive(built.path()), debian(built.path())).map(drop)
}

async fn archive(built: &Path) -> Result<()> {
    let machine = Machine::new()?;
    let install = format!(
        "mkdir -p usr/local etc/covenant
         tar -xf {built:?}/covenant-*.tar.gz -C usr/local --strip-components=1 --no-overwrite-dir
         cp usr/local/share/covenant/covenant.toml usr/local/share/covenant/*.env etc/covenant"
    );
    machine.run(&install).await?;
    check_installed(&machine, "usr/local").await.map(drop)
}

/// Here ledger-b is in PostgreSQL.
async fn debian(built: &Path) -> Result<()> {
    let (machine, postgres) = (Machine::new()?, Postgres::shared()?);
    let database = postgres.database("ledger").await?.replace('&', r"\&");
    let dpkg = "dpkg --root=$PWD --log=dpkg.log --force-depends,not-root,script-chrootless";
    let install = format!(
        r"mkdir -p var/lib/dpkg
          {dpkg} --install {built:?}/covenant_*.deb
          cp usr/share/covenant/ledger-*.env etc/covenant
          sed -i 's|^#LEDGER_STORE|LEDGER_STORE|; s|postgresql:.*|{database}\&password=secret|' etc/covenant/ledger-b.env"
    );
    machine.run(&install).await?;
    let private = "test $(stat -c %a etc/covenant/coordinator.env) = 600; grep ^covenant: etc/passwd";
    machine.run(private).await?;
    let upgrade = format!(
        "chmod 644 etc/covenant/coordinator.env; {dpkg} --install {built:?}/covenant_*.deb
         test $(stat -c %a etc/covenant/coordinator.env) = 640"
    );
    machine.run(&upgrade).await?;
    // As after an upgrade: the new units, without tls.env or credentials.
    let clear = machine.start_units("usr").await?;
    machine.transfers("http://127.0.0.1:7400").await?;
    drop(clear);
    machine.run("cp usr/share/covenant/tls.env etc/covenant").await?;
    let running = check_installed(&machine, "usr").await?;
    let curl = "cd pki/monitor-prometheus
                curl --noproxy '*' --cacert ca.crt --cert tls.crt --key tls.key https://127.0.0.1:7422/metrics";
    let metrics = machine.run(curl).await?.stdout;
    contains(&metrics, &["covenant_store_info{store=\"postgresql://"])?;
    ensure!(!metrics.contains("secret"), "{metrics}");
    drop(running);
    machine.run(&format!("{dpkg} --purge covenant")).await?;
    ensure!(!machine.path("usr/bin/covenant").exists());
    ensure!(machine.path("var/lib/covenant-coordinator/db").exists());
    Ok(())
}

async fn check_installed(machine: &Machine, prefix: &str) -> Result<Vec<Process>> {
    let checks = format!(
        "covenant demo
         cd {prefix}/share
         bash -c '. bash-completion/completions/covenant; complete -p covenant'
         test -s zsh/*/_covenant -a -s fish/vendor_completions.d/covenant.fish
         zgrep 'librdkafka - Apache Kafka C' doc/covenant/third-party-licences.gz
         grep 'Apache License' doc/covenant/copyright"
    );
    machine.run(&checks).await?;
    machine.follow("Create the certificates", &["covenant"]).await?;
    machine
        .follow("Install with systemd", &["install", "rsync"])
        .await?;
    let others = format!(
        "covenant pki issue consumer shop
         cp -rL pki/consumer-shop etc/covenant/tls
         rsync -aL pki/monitor-prometheus {prefix}/share/covenant/tls"
    );
    machine.run(&others).await?;
    let running = machine.start_units(prefix).await?;
    machine.transfers("https://127.0.0.1:7400").await?;
    machine.is_watched(&format!("{prefix}/share/covenant")).await?;
    Ok(running)
}

#[tokio::test]
async fn the_unit_keeps_an_existing_metrics_address() -> Result<()> {
    let file = std::fs::read_to_string(repository().join("deploy/systemd/coordinator.env"))?;
    let options = file.split_once("\nCOORDINATOR_OPTIONS=").context("no options")?.1;
    let line = format!("serve --data-dir data --listen 127.0.0.1:7400 {options}");
    for (variable, value) in [
        ("COVENANT_METRICS_LISTEN", "127.0.0.1:7422"),
        ("COVENANT_CONFIG", "own.toml"),
    ] {
        let machine = Machine::new()?;
        let own = machine.localize("127.0.0.1:7422");
        std::fs::write(machine.path("own.toml"), format!("metrics_listen = {own:?}"))?;
        let serve = covenant(machine.localize(&line)).dir(machine.path(""));
        let (_running, ready) = start(serve.env(variable, machine.localize(value))).await?;
        ensure!(ready.text("metrics_listen")? == own, "{variable}: {ready}");
    }
    Ok(())
}
