//! One release of the chart with its databases, and the manual's commands for it.

use std::path::PathBuf;

use covenant_tests::databases::{Database, USER};
use covenant_tests::faults::private::ran_in_child;
use covenant_tests::prelude::*;
use covenant_tests::production::{Shop, blocks};

use crate::api::{Api, CHART};
use crate::kubelet::{self, Network};

pub(crate) const INSTALL: &str = "## Install the chart";
pub(crate) const LOST_VOLUME: &str = "## When a volume is lost";
pub(crate) const RESTORE: &str = "## Restore a site";
pub(crate) const END: &str = "## Start after a restore or a move";

const LIMIT: Duration = Duration::from_secs(240);

/// Runs a test in a private network, with a control plane and the namespace `shop`. A failure shows the pods' logs.
pub(crate) async fn test(network: Network, test: impl AsyncFnOnce(Site) -> Result<()>) -> Result<()> {
    binary()?;
    if ran_in_child(true)? {
        return Ok(());
    }
    program("ip link set lo up").output()?;
    let api = Api::start().await?;
    let (_controllers, shop) = (api.start_controllers().await?, Shop::start(&api.path("")).await?);
    let site = Site::new(&api, "shop", shop, "log").await?;
    let result = tokio::select! {
        biased;
        failed = kubelet::run(&api, network) => failed,
        result = test(site) => result,
    };
    if result.is_err() {
        let state = api
            .sh("kubectl get pods,pvc -A -o wide; tail -n 12 pods/*.log | cut -c -400")
            .await?;
        return result.context(state.stdout);
    }
    Ok(())
}

pub(crate) struct Site<'a> {
    pub(crate) api: &'a Api,
    namespace: &'static str,
    pub(crate) shop: Shop,
    /// The database for the value `log`.
    pub(crate) log: Database,
}

impl<'a> Site<'a> {
    /// Its operator works in a directory with the namespace's name.
    pub(crate) async fn new(api: &'a Api, namespace: &'static str, shop: Shop, log: &str) -> Result<Self> {
        let files = "cp -P ../deploy ../*.password .; cp orders.password log.password";
        api.run(&format!("mkdir -p {namespace}; cd {namespace}; {files}"))
            .await?;
        let log = shop.orders.another(log).await?;
        Ok(Self {
            api,
            namespace,
            shop,
            log,
        })
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.api.path(self.namespace).join(name)
    }

    /// A script that is written for the namespace `shop`.
    pub(crate) fn sh(&self, script: &str) -> Cmd {
        let own = self.namespace;
        let script = script
            .replace("-n shop", &format!("-n {own}"))
            .replace(".shop.svc", &format!(".{own}.svc"));
        self.api.sh(&script).dir(self.path("")).timeout(LIMIT)
    }

    pub(crate) async fn run(&self, script: &str) -> Result<String> {
        Ok(self.sh(script).exits(0).await?.stdout)
    }

    /// Runs the commands under a heading of the manual.
    pub(crate) async fn follow(&self, heading: &str) -> Result<String> {
        self.run(&blocks(heading, "sh")?.concat()).await
    }

    /// Saves the manual's values. `store` takes the place of the line `log`.
    pub(crate) fn save_values(&self, store: impl Fn(&str) -> String) -> Result<()> {
        let log = format!("{USER}@{}/{}", self.log.address, self.log.name);
        let values = blocks(INSTALL, "yaml")?
            .concat()
            .replace("covenant@db1/covenant", &log);
        let values = self.shop.localize(&values, ["db1", "db2"]);
        let line = values
            .lines()
            .find(|line| line.starts_with("log:"))
            .context("no log")?;
        Ok(std::fs::write(
            self.path("values.yaml"),
            values.replace(line, &store(line)),
        )?)
    }

    /// Creates the backups' claim with this access mode, and follows the installation up to its `helm` command.
    pub(crate) async fn prepare(&self, mode: &str) -> Result<()> {
        let claim = format!(
            "echo '{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: backups}},
                spec: {{accessModes: [{mode}], resources: {{requests: {{storage: 10Gi}}}}}}}}' | sed '1i ---' | kubectl -n shop create -f -"
        );
        self.run(&claim).await?;
        let script = blocks(INSTALL, "sh")?.concat();
        self.run(script.split("\nhelm ").next().unwrap()).await.map(drop)
    }

    pub(crate) async fn install(&self) -> Result<()> {
        self.prepare("ReadWriteMany").await?;
        let script = blocks(INSTALL, "sh")?.concat();
        self.run(script.lines().last().unwrap()).await?;
        self.settles().await
    }

    /// Installs the last release's chart, which runs today's command.
    pub(crate) async fn install_released(&self, mode: &str) -> Result<()> {
        self.prepare(mode).await?;
        let script = format!(
            "mkdir released; git -C {:?} archive c062d1bb deploy/helm deploy/alerts | tar -xC released
             helm -n shop install covenant released/{CHART} -f values.yaml",
            repository()
        );
        self.run(&script).await?;
        self.settles().await
    }

    pub(crate) fn helm(&self, flags: &str) -> Cmd {
        self.sh(&format!("helm -n shop upgrade covenant {CHART} {flags}"))
    }

    pub(crate) async fn upgrade(&self, flags: &str) -> Result<()> {
        self.helm(flags).exits(0).await?;
        self.settles().await
    }

    /// Waits until all pods are up to date and ready.
    pub(crate) async fn settles(&self) -> Result<()> {
        self.run("kubectl -n shop rollout status statefulsets,deployments --timeout 200s")
            .await
            .map(drop)
    }

    /// The values of a JSONPath for the objects that `kubectl get` lists.
    pub(crate) async fn get(&self, objects: &str, path: &str) -> Result<String> {
        let printed = self
            .run(&format!("kubectl -n shop get {objects} -o 'jsonpath={{{path}}}'"))
            .await?;
        Ok(printed.trim().to_owned())
    }

    pub(crate) async fn endpoint(&self) -> Result<String> {
        self.get("configmap covenant", ".data.endpoint").await
    }

    pub(crate) async fn operator(&self, line: &str) -> Result<Cmd> {
        let command = covenant(line).env("COVENANT_ENDPOINT", self.endpoint().await?);
        Ok(command.env("COVENANT_TLS_DIR", self.path("pki/operator-admin")))
    }

    pub(crate) async fn owner(&self) -> Result<String> {
        eventually(async || {
            let cluster = self.operator("cluster list").await?.json(0).await?;
            Ok(cluster.row("members", "role=OWNER")?.text("name")?.to_owned())
        })
        .await
    }

    pub(crate) async fn says(&self, pod: &str, texts: &[&str]) -> Result<()> {
        eventually(async || contains(&self.run(&format!("kubectl -n shop logs {pod}")).await?, texts)).await
    }

    pub(crate) async fn is_healthy(&self) -> Result<()> {
        self.settles().await?;
        let page = self
            .get(
                "pods -l app.kubernetes.io/component=page",
                ".items[-1].metadata.name",
            )
            .await?;
        eventually(async || {
            self.run(&format!("kubectl -n shop exec {page} -- covenant status"))
                .await?;
            let checked = self
                .run("kubectl -n shop exec covenant-0 -- covenant config check -o json")
                .await?;
            let results = checked.parse::<Value>()?.column("checks", "result")?.concat();
            ensure!(results.replace("ok", "").is_empty(), "{checked}");
            Ok(())
        })
        .await
    }

    /// Runs the backup's job, and returns the directory of the backups' claim.
    pub(crate) async fn back_up(&self) -> Result<PathBuf> {
        let script = "kubectl -n shop create job now --from cronjob/covenant-backup
            kubectl -n shop wait job/now --for condition=complete --timeout 90s
            kubectl -n shop delete job now --cascade=foreground";
        self.run(script).await?;
        self.volume("backups").await
    }

    pub(crate) async fn volume(&self, claim: &str) -> Result<PathBuf> {
        let path = self
            .api
            .path("volumes")
            .join(self.get(&format!("pvc {claim}"), ".metadata.uid").await?);
        std::fs::create_dir_all(&path)?;
        Ok(path)
    }

    /// Asks to evict a pod as a drain does, without doing it.
    pub(crate) async fn may_evict(&self, pod: &str) -> Result<bool> {
        let eviction =
            serde_json::json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}});
        let path = format!("namespaces/{}/pods/{pod}/eviction?dryRun=All", self.namespace);
        let answer = self.api.call("POST", &path, Some(eviction)).await?;
        ensure!(answer["code"] == 201 || answer["code"] == 429, "{answer}");
        Ok(answer["code"] == 201)
    }

    pub(crate) async fn has_ready(&self, set: &str, count: u32) -> Result<()> {
        let wait = async || {
            let ready = self.get(&format!("pdb {set}"), ".status.currentHealthy").await?;
            ensure!(ready == count.to_string(), "{ready} pods of {set} are ready");
            Ok(())
        };
        wait_until(set, LIMIT, wait).await
    }
}
