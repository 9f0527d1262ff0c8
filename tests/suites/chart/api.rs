//! Runs Kubernetes' control plane, with the namespace `shop` at the restricted Pod Security level.

use std::path::PathBuf;

use covenant_tests::etcd::Etcd;
use covenant_tests::prelude::*;
use covenant_tests::server::free_port;
use serde_json::json;
use tempfile::TempDir;

pub(crate) const CHART: &str = "deploy/helm/covenant";

pub(crate) struct Api {
    _server: Process,
    url: String,
    _etcd: Etcd,
    directory: TempDir,
}

pub(crate) fn tools() -> PathBuf {
    repository().join("target/kubernetes")
}

impl Api {
    pub(crate) async fn start() -> Result<Self> {
        let (directory, etcd, (address, _held)) = (scratch()?, Etcd::start(1, "").await?, free_port()?);
        let prepare = format!(
            "ln -s {:?} deploy
             openssl ecparam -name prime256v1 -genkey -noout -out accounts.key
             echo secret,admin,admin,system:masters >tokens.csv",
            repository().join("deploy")
        );
        shell(prepare).dir(&directory).exits(0).await?;
        let flags = format!(
            "--etcd-servers=http://{} --bind-address=127.0.0.1 --secure-port={} --permit-address-sharing --cert-dir=tls \
             --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --service-cluster-ip-range=10.0.0.0/24 \
             --token-auth-file=tokens.csv --service-account-issuer=test --service-account-key-file=accounts.key \
             --service-account-signing-key-file=accounts.key",
            etcd.addresses()[0],
            address.port()
        );
        let server = Cmd::new(tools().join("bin/kube-apiserver"))
            .words(flags)
            .dir(&directory);
        let api = Self {
            _server: server.spawn()?,
            url: format!("https://{address}"),
            _etcd: etcd,
            directory,
        };
        api.run(&format!(
            "kubectl config set-cluster test --server=https://{address} --insecure-skip-tls-verify
             kubectl config set-credentials test --token=secret
             kubectl config set-context test --cluster=test --user=test --namespace=shop
             kubectl config use-context test"
        ))
        .await?;
        let ready = async || {
            api.run("kubectl get --raw /readyz")
                .await
                .with_context(|| api._server.tail())
        };
        wait_until("the API server", 4 * WAIT_LIMIT, ready).await?;
        api.run(&format!(
            "kubectl create -f {:?}
             kubectl wait --for condition=established crd --all",
            tools().join("definitions")
        ))
        .await?;
        api.add_namespace("shop").await?;
        Ok(api)
    }

    pub(crate) async fn add_namespace(&self, name: &str) -> Result<()> {
        let script = format!(
            "kubectl create namespace {name}
             kubectl label namespace {name} pod-security.kubernetes.io/enforce=restricted pod-security.kubernetes.io/warn=restricted
             kubectl -n {name} create serviceaccount default"
        );
        self.run(&script).await.map(drop)
    }

    /// Starts the controllers and the scheduler, with the nodes a, b and c. Each is a zone, and has disks of its own.
    pub(crate) async fn start_controllers(&self) -> Result<[Process; 2]> {
        let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
            "provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer",
            "metadata": {"name": "disk", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}});
        let volume = |name: String, mode: &str, affinity: Value| {
            json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": {
                "storageClassName": "disk", "capacity": {"storage": "10Gi"}, "accessModes": [mode],
                "hostPath": {"path": "/none"}, "nodeAffinity": affinity}})
        };
        let (mut items, key) = (vec![class], "topology.kubernetes.io/zone");
        for zone in ["a", "b", "c"] {
            items.push(json!({"apiVersion": "v1", "kind": "Node",
                "metadata": {"name": zone, "labels": {"kubernetes.io/hostname": zone, key: zone}},
                "status": {"allocatable": {"cpu": "8", "memory": "32Gi", "pods": "50"}}}));
            let there = json!({"required": {"nodeSelectorTerms": [
                {"matchExpressions": [{"key": key, "operator": "In", "values": [zone]}]}]}});
            items.extend((0..9).map(|at| volume(format!("{zone}{at}"), "ReadWriteOnce", there.clone())));
            items.push(volume(format!("shared-{zone}"), "ReadWriteMany", Value::Null));
        }
        let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
        std::fs::write(self.path("nodes.json"), list.to_string())?;
        self.run("kubectl create -f nodes.json; kubectl taint nodes --all node.kubernetes.io/not-ready-")
            .await?;
        let start = |line: &str| {
            self.sh(&format!(
                "exec {line} --kubeconfig kubeconfig --secure-port=0 --leader-elect=false"
            ))
            .spawn()
        };
        let controllers = "statefulset,deployment,replicaset,job,disruption,persistentvolume-binder,pvc-protection,garbagecollector";
        Ok([
            start(&format!("kube-controller-manager --controllers={controllers}"))?,
            start("kube-scheduler")?,
        ])
    }

    /// One request, which costs far less than a start of kubectl. A refusal is returned as its Status.
    pub(crate) async fn call(&self, method: &str, path: &str, body: Option<Value>) -> Result<Value> {
        let kind = if method == "PATCH" {
            "strategic-merge-patch+json"
        } else {
            "json"
        };
        let curl = program(format!(
            "curl --silent --insecure --noproxy * --oauth2-bearer secret --request {method}"
        ));
        let curl = curl.arg(format!("-HContent-Type: application/{kind}"));
        let body = body
            .into_iter()
            .flat_map(|body| ["--data".to_owned(), body.to_string()]);
        curl.args(body)
            .arg(format!("{}/api/v1/{path}", self.url))
            .exits(0)
            .await?
            .json()
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// A script with `covenant`, `helm` and `kubectl`, which know only this server.
    pub(crate) fn sh(&self, script: &str) -> Cmd {
        let script = format!(
            "PATH={:?}:{:?}:$PATH\n{script}",
            repository().join("tests/suites/chart/bin"),
            tools().join("bin")
        );
        let sh = shell(script)
            .dir(&self.directory)
            .env("HOME", self.directory.path());
        sh.env("KUBECONFIG", self.path("kubeconfig"))
    }

    pub(crate) async fn run(&self, script: &str) -> Result<Ran> {
        self.sh(script).exits(0).await
    }
}
