//! Starts the files of deploy/ as systemd and Prometheus would, with free ports and below a temporary root.
//!
//! Prometheus is real. Units are only read and their commands run, so this shows nothing of the sandbox.

use std::collections::BTreeMap;
use std::fs::read_to_string;
use std::path::PathBuf;
use std::sync::Arc;

use crate::metrics::page;
use crate::network::commands;
use crate::prelude::*;
use crate::server::{READY_TIMEOUT, free_port};

/// An empty machine: a root directory outside the checkout, and a free port for each port that deploy/ names.
pub struct Machine {
    root: tempfile::TempDir,
    ports: Vec<(u16, String, Arc<tokio::net::TcpSocket>)>,
}

impl Machine {
    /// Makes the directory and reserves the ports.
    pub fn new() -> Result<Self> {
        let reserve = |named| free_port().map(|(free, held)| (named, free.to_string(), held));
        let ports = [7400, 7401, 7410, 7411, 7421, 7422, 9090].map(reserve);
        Ok(Self {
            // Not /tmp, which may be in memory.
            root: tempfile::tempdir_in("/var/tmp")?,
            ports: ports.into_iter().collect::<Result<_>>()?,
        })
    }

    /// Where this path of the machine really is.
    pub fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(path.trim_start_matches('/'))
    }

    /// The text with this machine's ports.
    pub fn localize(&self, text: &str) -> String {
        self.ports.iter().fold(text.to_owned(), |text, (named, free, _)| {
            text.replace(&format!("127.0.0.1:{named}"), free)
        })
    }

    /// A shell line in the root directory, with what is installed there first on the path.
    pub fn sh(&self, line: &str) -> Cmd {
        let root = self.root.path().display();
        let path =
            format!("{root}/usr/local/bin:{root}/usr/bin:{root}/venv/bin:/usr/bin:/usr/sbin:/bin:/sbin");
        let sh = program("sh -ec").arg(self.localize(line));
        sh.env("PATH", path).dir(&self.root)
    }

    /// Runs a shell line that must succeed.
    pub async fn run(&self, line: &str) -> Result<Ran> {
        self.sh(line).timeout(Duration::from_secs(300)).exits(0).await
    }

    /// Runs the lines of a section of docs/operating/bank.md that start with one of these programs.
    pub async fn follow(&self, heading: &str, programs: &[&str]) -> Result<()> {
        let lines = commands("bank.md", heading)?.concat().replace(" /", " ./");
        for line in lines.lines() {
            if programs.iter().any(|name| line.starts_with(name)) {
                shell(line).dir(&self.root).exits(0).await?;
            }
        }
        Ok(())
    }

    /// Starts the units of the coordinator, both ledgers and a relay, which are installed below this prefix.
    pub async fn start_units(&self, prefix: &str) -> Result<Vec<Process>> {
        let config = self.path("etc/covenant/covenant.toml");
        std::fs::write(&config, self.localize(&read_to_string(&config)?))?;
        // These transfers have no events, so nothing is posted.
        let relay = "RELAY_OPTIONS=--to http://127.0.0.1:7401\nCOVENANT_WEBHOOK_SECRET=";
        std::fs::write(
            self.path("etc/covenant/relay-shop.env"),
            [relay, crate::relay::SECRET].concat(),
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
        let mut mount = None;
        // The default, which must move to this machine's port.
        assignments.push("COVENANT_ENDPOINT=http://127.0.0.1:7400".to_owned());
        for (key, value) in unit.lines().filter_map(|line| line.split_once('=')) {
            match key {
                "Environment" => assignments.extend(shlex::split(value).context("an open quote")?),
                "BindReadOnlyPaths" => mount = value.trim_start_matches(['-', '/']).split_once(':'),
                "EnvironmentFile"
                    if value
                        .strip_prefix('-')
                        .is_some_and(|file| !self.path(file).exists()) => {}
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
        let (source, target) = mount.context("no credentials are mounted")?;
        let local = |one: &String| self.localize(&one.replace(target, source));
        Ok(program("env -i")
            .args(assignments.iter().map(local))
            .args(relative)
            .dir(&self.root))
    }

    /// Sends a transfer from alice to bob; over TLS, as the README's operator.
    pub async fn transfers(&self, endpoint: &str) -> Result<()> {
        let line = self.localize(&format!("{TRANSFER} --amount 1 --endpoint {endpoint}"));
        let tls = endpoint
            .starts_with("https")
            .then_some("--tls-dir=pki/operator-admin");
        eventually(async || covenant(&line).args(tls).dir(&self.root).json(0).await.map(drop)).await
    }

    /// Prometheus, with the files in this directory, loads the alerts and scrapes the three servers.
    pub async fn is_watched(&self, directory: &str) -> Result<()> {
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

/// Starts a server and waits for its ready line.
pub async fn start(server: Cmd) -> Result<(Process, Value)> {
    let mut process = server.spawn()?;
    let ready: Value = process.first_line(READY_TIMEOUT).await?.parse()?;
    ready.has("ready=true")?;
    Ok((process, ready))
}

/// Commits the working tree into a new bare repository at this path, and returns its URL. The dates are fixed, so
/// cargo builds an unchanged tree only once.
pub fn publish(bare: &str) -> Result<String> {
    let script = r#"
        unset GIT_DIR GIT_INDEX_FILE
        export GIT_CONFIG_GLOBAL=/dev/null GIT_AUTHOR_DATE='@0 +0000' GIT_COMMITTER_DATE='@0 +0000'
        rm -rf "$0" && git init --bare "$0"
        export GIT_DIR="$0" GIT_WORK_TREE=.
        git add . && git -c user.name=test -c user.email=test@localhost commit -m test"#;
    program("sh -ec")
        .arg(script)
        .arg(bare)
        .dir(repository())
        .output()?;
    // The pip of Debian 12 rejects a URL without a host.
    Ok(format!("file://localhost{bare}"))
}

/// Runs the demo, then a coordinator and two ledgers, of which the second is this program.
pub async fn demo_and_serve(machine: &Machine, kinds: &str, ledger: &str) -> Result<()> {
    machine.run(&format!("covenant demo --ledgers {kinds}")).await?;
    let joins = "--listen 127.0.0.1:0 --coordinator http://127.0.0.1:7400";
    let mut running = Vec::new();
    for server in [
        "covenant serve --init --listen 127.0.0.1:7400",
        &format!("covenant ledger --name ledger-a --data-dir a --open alice=1:THB {joins}"),
        &format!("{ledger} --name ledger-b --data-dir b --open bob=0:THB {joins}"),
    ] {
        running.push(start(machine.sh(&format!("exec {server}"))).await?);
    }
    machine.transfers("http://127.0.0.1:7400").await
}
