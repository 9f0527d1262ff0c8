//! Runs Kubernetes' API server, with the namespace `shop` at the restricted Pod Security level.

use std::path::PathBuf;

use covenant_tests::etcd::Etcd;
use covenant_tests::prelude::*;
use covenant_tests::server::free_port;
use tempfile::TempDir;

pub(crate) const CHART: &str = "deploy/helm/covenant";

pub(crate) struct Api {
    _server: Process,
    _etcd: Etcd,
    directory: TempDir,
}

fn tools() -> PathBuf {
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
            "kubectl create namespace shop
             kubectl label namespace shop pod-security.kubernetes.io/enforce=restricted pod-security.kubernetes.io/warn=restricted
             kubectl create serviceaccount default
             kubectl create -f {:?}
             kubectl wait --for condition=established crd --all",
            tools().join("definitions")
        ))
        .await?;
        Ok(api)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// A script with `covenant`, `helm` and `kubectl`, which know only this server.
    pub(crate) fn sh(&self, script: &str) -> Cmd {
        let script = format!("PATH={:?}:$PATH\n{script}", tools().join("bin"));
        let sh = shell(script)
            .dir(&self.directory)
            .env("HOME", self.directory.path());
        sh.env("KUBECONFIG", self.path("kubeconfig"))
    }

    pub(crate) async fn run(&self, script: &str) -> Result<Ran> {
        self.sh(script).exits(0).await
    }

    /// The namespace's objects of these kinds.
    pub(crate) async fn get(&self, kinds: &str) -> Result<Vec<Value>> {
        let list = self.run(&format!("kubectl get {kinds} -o json")).await?.json()?;
        list.list("items").cloned()
    }
}
