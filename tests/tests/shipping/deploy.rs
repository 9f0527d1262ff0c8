//! Starts the files of deploy/ as systemd, Compose and Prometheus would, with free ports and below a temporary root.
//!
//! Prometheus is real. Units and containers are only read and their commands run, so this shows nothing of the sandbox or
//! of the image's build.

use std::collections::BTreeMap;
use std::fs::read_to_string;
use std::path::PathBuf;
use std::sync::Arc;

use covenant_tests::metrics::page;
use covenant_tests::prelude::*;
use covenant_tests::server::free_port;

use crate::start;

/// An empty machine: a root directory outside the checkout, and a free port for each port that deploy/ names.
pub(crate) struct Machine {
    root: tempfile::TempDir,
    ports: Vec<(u16, String, Arc<tokio::net::TcpSocket>)>,
}

impl Machine {
    pub(crate) fn new() -> Result<Self> {
        let reserve = |named| free_port().map(|(free, held)| (named, free.to_string(), held));
        let ports = [7400, 7401, 7410, 7411, 7421, 7422, 9090].map(reserve);
        Ok(Self {
            // Not /tmp, which may be in memory.
            root: tempfile::tempdir_in("/var/tmp")?,
            ports: ports.into_iter().collect::<Result<_>>()?,
        })
    }

    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(path.trim_start_matches('/'))
    }

    /// The text with this machine's ports.
    pub(crate) fn localize(&self, text: &str) -> String {
        self.ports.iter().fold(text.to_owned(), |text, (named, free, _)| {
            text.replace(&format!("127.0.0.1:{named}"), free)
        })
    }

    /// A shell line in the root directory, with what is installed there first on the path.
    pub(crate) fn sh(&self, line: &str) -> Cmd {
        let root = self.root.path().display();
        let path =
            format!("{root}/usr/local/bin:{root}/usr/bin:{root}/venv/bin:/usr/bin:/usr/sbin:/bin:/sbin");
        let sh = program("sh -ec").arg(self.localize(line));
        sh.env("PATH", path).dir(&self.root)
    }

    /// Runs a shell line that must succeed.
    pub(crate) async fn run(&self, line: &str) -> Result<Ran> {
        self.sh(line).timeout(Duration::from_secs(300)).exits(0).await
    }

    /// Starts the units of the coordinator, both ledgers and a relay, which are installed below this prefix.
    pub(crate) async fn start_units(&self, prefix: &str) -> Result<Vec<Process>> {
        let config = self.path("etc/covenant/covenant.toml");
        std::fs::write(&config, self.localize(&read_to_string(&config)?))?;
        // These transfers have no events, so nothing is posted.
        let relay = "RELAY_OPTIONS=--endpoint http://127.0.0.1:7400 --to http://127.0.0.1:7401\nCOVENANT_WEBHOOK_SECRET=";
        std::fs::write(
            self.path("etc/covenant/relay-shop.env"),
            [relay, covenant_tests::relay::SECRET].concat(),
        )?;
        let mut running = Vec::new();
        for (unit, instance) in [
            ("coordinator", ""),
            ("ledger@", LEDGER_A),
            ("ledger@", LEDGER_B),
            ("relay@", "shop"),
        ] {
            let file = self.path(&format!("{prefix}/lib/systemd/system/covenant-{unit}.service"));
            let unit = read_to_string(file)?.replace("%i", instance);
            running.push(start(self.service(&unit)?).await?.0);
        }
        Ok(running)
    }

    /// The command of a unit. As in systemd.service(5), `${NAME}` is one argument and `$NAME` is split at spaces.
    fn service(&self, unit: &str) -> Result<Cmd> {
        let unit = unit.replace("\\\n", " ").replace("%S", "/var/lib");
        let (mut assignments, mut line) = (Vec::new(), "");
        for (key, value) in unit.lines().filter_map(|line| line.split_once('=')) {
            match key {
                "Environment" => assignments.extend(shlex::split(value).context("an open quote")?),
                "EnvironmentFile" => {
                    let file = read_to_string(self.path(value.trim_start_matches('-')))?;
                    assignments.extend(file.lines().filter(|line| !line.starts_with('#')).map(Into::into));
                }
                "StateDirectory" => std::fs::create_dir_all(self.path("var/lib").join(value))?,
                "ExecStart" => line = value,
                _ => {}
            }
        }
        let variables: BTreeMap<_, _> = assignments.iter().filter_map(|one| one.split_once('=')).collect();
        let words = line
            .split_whitespace()
            .flat_map(|word| match word.strip_prefix('$') {
                Some(name) if name.starts_with('{') => vec![variables[name.trim_matches(['{', '}'])]],
                Some(name) => variables[name].split_whitespace().collect(),
                None => vec![word],
            });
        let relative = words.map(|word| self.localize(word.trim_start_matches('/')));
        Ok(program("env -i")
            .args(&assignments)
            .args(relative)
            .dir(&self.root))
    }

    /// A list of arguments from a Compose service or an image, with the container's ports replaced by the published ones.
    fn in_container(&self, arguments: &[Value], ports: &[Value]) -> Result<Cmd> {
        let mut line = serde_json::to_string(arguments)?
            .replace("\"/data/", "\"data/")
            .replace("=/data/", "=data/");
        for port in ports {
            let (published, inner) = port.text("")?.rsplit_once(':').context("HOST:PORT:PORT")?;
            for host in ["127.0.0.1", "0.0.0.0"] {
                line = line.replace(&format!("{host}:{inner}"), published);
            }
        }
        ensure!(!line.contains("0.0.0.0"), "a port is not published: {line}");
        let line = self.localize(&line.replace("//coordinator:", "//127.0.0.1:"));
        let words: Vec<String> = serde_json::from_str(&line)?;
        Ok(covenant("").args(words).dir(&self.root))
    }

    /// Sends a transfer from alice to bob.
    pub(crate) async fn transfers(&self) -> Result<()> {
        let line =
            "transfer --from ledger-a/alice --to ledger-b/bob --amount 1 --endpoint http://127.0.0.1:7400";
        eventually(async || covenant(self.localize(line)).json(0).await.map(drop)).await
    }

    /// Prometheus, with the files in this directory, loads the alerts and scrapes the three servers.
    pub(crate) async fn is_watched(&self, directory: &str) -> Result<()> {
        let file = self.path(directory).join("prometheus.yml");
        std::fs::write(&file, self.localize(&read_to_string(&file)?).replace("15s", "1s"))?;
        let address = self.localize("127.0.0.1:9090");
        let flags = format!("--config.file={file:?} --storage.tsdb.path=tsdb --web.listen-address={address}");
        let _running = program("prometheus").words(flags).dir(&self.root).spawn()?;
        eventually(async || {
            let stores = page(&address, "/api/v1/query?query=count(covenant_store_info)").await?;
            let stores: Value = stores.text.parse()?;
            stores.has("data.result.0.value.1=\"3\"")
        })
        .await?;
        contains(&page(&address, "/api/v1/rules").await?.text, &["CovenantDown"])
    }
}

#[tokio::test]
async fn the_services_of_compose_are_healthy_and_watched() -> Result<()> {
    let machine = Machine::new()?;
    machine.run(&format!("cp -r {:?}/deploy .", repository())).await?;
    let compose: Value = serde_saphyr::from_str(&read_to_string(machine.path("deploy/compose.yaml"))?)?;
    let mut running = Vec::new();
    for service in compose["services"].as_object().context("services")?.values() {
        let ports = service.list("ports")?;
        running.push(start(machine.in_container(service.list("command")?, ports)?).await?);
        service.has("healthcheck.test.0=CMD healthcheck.test.1=covenant")?;
        let check = &service.list("healthcheck.test")?[2..];
        machine.in_container(check, ports)?.exits(0).await?;
    }
    machine.transfers().await?;
    machine.is_watched("deploy").await
}

#[tokio::test]
async fn the_command_of_the_image_serves_on_exposed_ports() -> Result<()> {
    let (machine, file) = (
        Machine::new()?,
        read_to_string(repository().join("deploy/Containerfile"))?,
    );
    let instruction = |name| {
        file.lines()
            .find_map(|line| line.strip_prefix(name))
            .context(name)
    };
    let publish = |port| format!("127.0.0.1:{port}:{port}").into();
    let ports: Vec<Value> = instruction("EXPOSE ")?.split(' ').map(publish).collect();
    let arguments: Vec<Value> = serde_json::from_str(instruction("CMD ")?)?;
    let _running = start(machine.in_container(&arguments, &ports)?).await?;
    let metrics = page(&machine.localize("127.0.0.1:7401"), "/metrics").await?;
    contains(&metrics.text, &["/data/c1"])?;
    keeps_existing_metrics_settings(|machine| machine.in_container(&arguments, &ports)).await
}

#[tokio::test]
async fn the_unit_keeps_an_existing_metrics_address() -> Result<()> {
    let file = read_to_string(repository().join("deploy/systemd/coordinator.env"))?;
    let options = file.split_once("\nCOORDINATOR_OPTIONS=").context("no options")?.1;
    let line = format!("serve --data-dir data --listen 127.0.0.1:7400 {options}");
    keeps_existing_metrics_settings(|machine| Ok(covenant(machine.localize(&line)).dir(&machine.root))).await
}

/// The command serves metrics where a variable or a configuration file says.
async fn keeps_existing_metrics_settings(serve: impl Fn(&Machine) -> Result<Cmd>) -> Result<()> {
    for (variable, value) in [
        ("COVENANT_METRICS_LISTEN", "127.0.0.1:7422"),
        ("COVENANT_CONFIG", "own.toml"),
    ] {
        let machine = Machine::new()?;
        let own = machine.localize("127.0.0.1:7422");
        std::fs::write(machine.path("own.toml"), format!("metrics_listen = {own:?}"))?;
        let (_running, ready) = start(serve(&machine)?.env(variable, machine.localize(value))).await?;
        ensure!(ready.text("metrics_listen")? == own, "{variable}: {ready}");
    }
    Ok(())
}
