//! Runs the commands of "On hosts", in a private network whose hosts are loopback addresses.
//!
//! The script `ssh` stands for the real one. `systemctl` only notes its arguments, and the test then runs the unit's
//! command as the unit's user.

use std::path::Path;

use covenant_tests::faults::private::ran_in_child;
use covenant_tests::machine::start;
use covenant_tests::metrics::page;
use covenant_tests::prelude::*;
use covenant_tests::production::{Shop, blocks};
use covenant_tests::python::python;
use tempfile::TempDir;

/// The host at place N has the address 127.0.1.N.
const HOSTS: [&str; 5] = ["host1", "host2", "e1", "e2", "e3"];

const PAIR: &str = "## Start a secure pair";

const AS_ADMIN: &str =
    "export COVENANT_TLS_DIR=pki/operator-admin COVENANT_ENDPOINT=https://host1:7400,https://host2:7400";

fn address(host: &str) -> String {
    format!(
        "127.0.1.{}",
        1 + HOSTS.iter().take_while(|one| **one != host).count()
    )
}

struct Site {
    /// Not in the checkout, which other users may be unable to enter.
    directory: TempDir,
    shop: Shop,
}

impl Site {
    async fn new(python: &Path) -> Result<Self> {
        let directory = tempfile::tempdir_in("/var/tmp")?;
        let names = String::from_iter(HOSTS.map(|host| format!("{} {host}\n", address(host))));
        std::fs::write(directory.path().join("names"), names + "127.0.0.1 localhost\n")?;
        let (repository, binary, hosts) = (repository(), binary()?, HOSTS.join(" "));
        let script = format!(
            r#"chmod 755 .; mkdir bin; touch bin/covenant
            mount --bind names /etc/hosts; mount --bind {binary:?} bin/covenant
            cp {repository:?}/tests/suites/databases/production/ssh bin
            printf '#!/bin/sh\necho "$@" >>/var/lib/systemctl\n' >bin/systemctl
            printf '#!/bin/sh\nexec {python:?} "$@"\n' >bin/python
            chmod +x bin/systemctl bin/python
            cp {repository:?}/examples/python/order.py {repository:?}/deploy/alerts/covenant.yml .
            for host in {hosts}; do
              mkdir -p $host/var/lib $host/mnt; cp -a /etc $host
              mkdir -p $host/etc/covenant $host/etc/cron.d
              systemd-sysusers --root=$host - <{repository:?}/deploy/systemd/sysusers.conf
            done"#
        );
        shell(script).dir(&directory).exits(0).await?;
        let shop = Shop::start(directory.path()).await?;
        Ok(Self { directory, shop })
    }

    /// A script on the operator's machine.
    fn sh(&self, script: &str) -> Cmd {
        let (root, [orders, stock]) = (self.directory.path(), self.shop.urls());
        let sh = program("sh -ec")
            .arg(script.replace("/backups", "/mnt"))
            .dir(root)
            .env("HOSTS", root);
        let path = format!("{}/bin:/usr/bin:/usr/sbin", root.display());
        sh.env("PATH", path)
            .env("ORDERS_URL", orders)
            .env("STOCK_URL", stock)
    }

    fn ssh(&self, host: &str, script: &str) -> Cmd {
        self.sh("exec ssh \"$0\" \"$1\"")
            .arg(host)
            .arg(script.replace("/backups", "/mnt"))
    }

    /// The unit's command. Only the address in its file is replaced.
    fn unit(&self, host: &str) -> Result<Cmd> {
        let unit = std::fs::read_to_string(repository().join("deploy/systemd/covenant-coordinator.service"))?;
        let unit = unit
            .replace("\\\n", " ")
            .replace("%S", "/var/lib")
            .replace("/usr/local/bin/", "");
        let value = |key: &str| {
            unit.lines()
                .find_map(|line| line.strip_prefix(key))
                .context(key.to_owned())
        };
        let (user, state, command) = (value("User=")?, value("StateDirectory=")?, value("ExecStart=")?);
        let script = format!(
            "grep -qx 'enable --now covenant-coordinator' /var/lib/systemctl
             sed -i s/0.0.0.0/{}/ /etc/covenant/covenant.toml
             install -d -o {user} -m 700 /var/lib/{state}
             exec setpriv --reuid {user} --regid {user} --clear-groups --pdeathsig KILL {command}",
            address(host)
        );
        Ok(self.ssh(host, &script))
    }

    /// Runs the page's commands with this file, and waits for a standby.
    async fn start_pair(&self, file: &str) -> Result<[Process; 2]> {
        let file = self.shop.localize(file, ["db1", "db2"]);
        std::fs::write(self.directory.path().join("covenant.toml"), file)?;
        self.sh(&blocks(PAIR, "sh")?.concat()).exits(0).await?;
        self.is_checked_without_warnings().await?;
        let (first, second) = tokio::try_join!(start(self.unit("host1")?), start(self.unit("host2")?))?;
        eventually(async || {
            let cluster = self.sh(&format!(
                "{AS_ADMIN}; covenant status >&2; covenant cluster list -o json"
            ));
            cluster
                .exits(0)
                .await?
                .json()?
                .row("members", "role=STANDBY")
                .map(drop)
        })
        .await?;
        Ok([first.0, second.0])
    }

    async fn is_checked_without_warnings(&self) -> Result<()> {
        // On a busy machine, a member of etcd may be late once.
        eventually(async || {
            let checked = self
                .ssh(
                    "host1",
                    "covenant config check --config /etc/covenant/covenant.toml",
                )
                .exits(0)
                .await?;
            ensure!(!checked.stdout.contains("warning"), "{checked}");
            Ok(())
        })
        .await
    }

    async fn hides_its_passwords(&self) -> Result<()> {
        let peek = "setpriv --reuid nobody --regid nogroup --clear-groups cat /etc/covenant/orders.password";
        self.ssh("host1", peek)
            .exits(1)
            .await?
            .says(&["Permission denied"])
    }

    async fn is_watched(&self) -> Result<()> {
        let settings = blocks("## Turn on the alerts", "yaml")?.concat() + "global: { scrape_interval: 1s }";
        std::fs::write(self.directory.path().join("prometheus.yml"), settings)?;
        self.sh("covenant pki issue monitor prometheus; cp -rL pki/monitor-prometheus .")
            .exits(0)
            .await?;
        let _running = self
            .sh("exec prometheus --config.file=prometheus.yml --storage.tsdb.path=tsdb")
            .spawn()?;
        eventually(async || {
            let owners = page(
                "127.0.0.1:9090",
                "/api/v1/query?query=count(covenant_cluster_owner)",
            )
            .await?;
            owners.text.parse::<Value>()?.has("data.result.0.value.1=\"2\"")
        })
        .await?;
        contains(
            &page("127.0.0.1:9090", "/api/v1/rules").await?.text,
            &["CovenantDown"],
        )
    }

    async fn backs_up_and_restores(&self) -> Result<()> {
        let scripts = blocks("## Back up every night", "sh")?;
        self.sh(&scripts[0]).exits(0).await?;
        let table = self
            .ssh("host2", "cat /etc/cron.d/covenant")
            .exits(0)
            .await?
            .stdout;
        // The command is where the archive puts it, and the path is the one that Debian's cron gives its jobs.
        let cron = "mount --rbind $HOSTS/bin /usr/local/bin; set -a; PATH=/usr/bin:/bin";
        let job = format!("{cron}\n{}", table.replace("0 2 * * * root ", ""));
        // The two must not be on different days.
        let (today, copy) = (
            |script: &str| script.replace("$(date -I)", "today"),
            self.shop.empty().await?,
        );
        self.ssh("host2", &today(&job)).exits(0).await?;
        self.ssh("host2", &today(&copy.localize(&scripts[1], ["db3", "db4"])))
            .exits(0)
            .await?;
        copy.has_sold(2).await
    }
}

/// Enters a private network, and returns `None` if the test has already run there.
async fn site() -> Result<Option<Site>> {
    let python = binary().and(python().await)?;
    if ran_in_child(true)? {
        return Ok(None);
    }
    program("ip link set lo up").output()?;
    // Otherwise every connection comes from 127.0.0.1, and etcd refuses a peer whose address its certificate lacks.
    for host in HOSTS {
        program("ip address add dev lo")
            .arg(address(host) + "/32")
            .output()?;
    }
    Site::new(&python).await.map(Some)
}

#[tokio::test]
async fn the_page_gives_tls_a_standby_alerts_and_a_backup_as_root() -> Result<()> {
    let Some(site) = site().await? else { return Ok(()) };
    let _pair = site.start_pair(&blocks(PAIR, "toml")?.concat()).await?;
    let ordered = site
        .sh(&blocks("## Place an order", "sh")?.concat())
        .exits(0)
        .await?;
    ordered.prints(&["placed order 1", "order-17"])?;
    // The owner is another one now, so one of the two orders has gone to the second address.
    let again =
        format!("{AS_ADMIN}; sed s/order-17/order-18/ order.py | COVENANT_TLS_DIR=pki/caller-shop python -");
    site.sh(&again).exits(0).await?;
    site.shop.has_sold(2).await?;
    for host in ["host1", "host2"] {
        let curl =
            format!("curl -sSL --fail --noproxy '*' --cacert pki/ca.crt -b jar -c jar https://{host}:7480");
        let visit = format!(
            "{curl}/sign-in -d token=$(cat pki/operator-admin/token); {curl}/transactions?key=order-17"
        );
        site.sh(&visit).exits(0).await?.prints(&["The key took effect"])?;
    }
    tokio::try_join!(
        site.hides_its_passwords(),
        site.is_watched(),
        site.backs_up_and_restores()
    )?;
    site.shop.knows_one_log().await
}

#[cfg(feature = "long")]
mod long {
    use super::*;

    const CERTIFICATES: &str = "## Give etcd its certificates";

    impl Site {
        fn etcd(&self, host: &str) -> Result<Process> {
            let variables = blocks(CERTIFICATES, "ini")?.concat().replace('\n', " ");
            let (at, all) = (
                address(host),
                ["e1", "e2", "e3"]
                    .map(|one| format!("{one}=https://{one}:2380"))
                    .join(","),
            );
            let script = format!(
            "install -d -o etcd /var/lib/etcd
             {variables} exec setpriv --reuid etcd --regid etcd --clear-groups --pdeathsig KILL etcd --name {host} \
             --data-dir /var/lib/etcd --initial-cluster {all} --listen-client-urls https://{at}:2379 \
             --advertise-client-urls https://{host}:2379 --listen-peer-urls https://{at}:2380 \
             --initial-advertise-peer-urls https://{host}:2380"
        );
            self.ssh(host, &script).spawn()
        }
    }

    #[tokio::test]
    async fn the_pair_also_runs_on_an_etcd_that_keeps_applications_out_as_root() -> Result<()> {
        let Some(site) = site().await? else { return Ok(()) };
        site.sh(&blocks(CERTIFICATES, "sh")?.concat()).exits(0).await?;
        let members = [site.etcd("e1")?, site.etcd("e2")?, site.etcd("e3")?];
        for member in &members {
            member.says(&["ready to serve client requests"]).await?;
        }
        let mut file = blocks(PAIR, "toml")?.concat();
        let table = file
            .find("[cluster]")
            .zip(file.find("[page]"))
            .context("no tables")?;
        file.replace_range(table.0..table.1, &(blocks(CERTIFICATES, "toml")?.concat() + "\n"));
        let _pair = site.start_pair(&file).await?;
        site.sh(&blocks("## Place an order", "sh")?.concat())
            .exits(0)
            .await?;
        site.shop.has_sold(1).await?;
        let forge = "etcdctl --endpoints https://e1:2379 --dial-timeout 1s --command-timeout 2s --cacert ca.crt --cert tls.crt \
                 --key tls.key put /other forged";
        let with = |identity: &str| site.sh(&format!("cd pki/{identity}; {forge}"));
        eventually(async || with("coordinator-main").exits(0).await).await?;
        ensure!(
            with("caller-shop").await?.code != Some(0),
            "etcd admits an application"
        );
        Ok(())
    }
}
