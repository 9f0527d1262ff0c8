//! Plays the kubelets and the cluster's DNS: runs the pods that the scheduler has placed, and reports their state.
//!
//! Every pod gets a new address on loopback. All connections come from 127.0.0.1, as they would behind a service mesh.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::time::Instant;

use covenant_tests::prelude::*;
use serde_json::json;

use crate::api::Api;
use crate::container::Container;

/// The file of names is overwritten in place, because it is mounted. So it has a fixed length.
const HOSTS_BYTES: usize = 4_096;

#[derive(Clone, Copy, Default)]
pub(crate) struct Network {
    /// For this long, the name of a replaced pod gives its old address.
    pub(crate) dns_delay: Duration,
    /// Every pod has the address ::1, and listens as the chart says. That leaves room for only one of each kind.
    pub(crate) is_ipv6: bool,
    /// More lines of /etc/hosts.
    pub(crate) names: &'static str,
}

struct Running {
    address: String,
    process: Process,
    created: Instant,
    started: Instant,
    stopped: Option<Instant>,
    /// The phase and the readiness that were reported last.
    reported: (&'static str, bool),
}

struct Kubelet<'a> {
    api: &'a Api,
    network: Network,
    /// By the pod's uid.
    running: BTreeMap<String, Running>,
    addresses: BTreeMap<String, String>,
    count: u8,
}

/// It returns only an error. Call it in private mounts, because it replaces /etc/hosts.
pub(crate) async fn run(api: &Api, network: Network) -> Result<()> {
    let mut kubelet = Kubelet {
        api,
        network,
        running: BTreeMap::new(),
        addresses: BTreeMap::new(),
        count: 0,
    };
    std::fs::write(api.path("hosts"), "")?;
    kubelet.publish_names()?;
    program("mount --bind")
        .arg(api.path("hosts"))
        .arg("/etc/hosts")
        .output()?;
    let mut pace = tokio::time::interval(Duration::from_millis(500));
    pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        pace.tick().await;
        let mut objects = json!({});
        // The pods come first, so that what they use is in the later lists.
        for kind in ["pods", "persistentvolumeclaims", "configmaps", "secrets"] {
            let path = format!("{kind}?labelSelector=owner!=helm");
            objects[kind] = api.call("GET", &path, None).await?.at("items")?.clone();
        }
        let uids = objects.column("pods", "metadata.uid")?;
        kubelet.running.retain(|uid, _| uids.contains(&uid.as_str()));
        for pod in objects
            .list("pods")?
            .iter()
            .filter(|pod| pod.at("spec.nodeName").is_ok())
        {
            kubelet.tend(pod, &objects).await?;
        }
        kubelet.publish_names()?;
    }
}

impl Kubelet<'_> {
    fn publish_names(&self) -> Result<()> {
        let lines = self
            .addresses
            .iter()
            .map(|(name, address)| format!("{address} {name}\n"));
        let text = format!(
            "127.0.0.1 localhost\n{}\n{}",
            self.network.names,
            String::from_iter(lines)
        );
        let file = std::fs::File::options()
            .write(true)
            .open(self.api.path("hosts"))?;
        Ok(file.write_all_at(format!("{text:\n<HOSTS_BYTES$}").as_bytes(), 0)?)
    }

    async fn tend(&mut self, pod: &Value, objects: &Value) -> Result<()> {
        let (api, uid, namespace) = (
            self.api,
            pod.text("metadata.uid")?,
            pod.text("metadata.namespace")?,
        );
        let path = format!("namespaces/{namespace}/pods/{}", pod.text("metadata.name")?);
        if pod.at("metadata.deletionTimestamp").is_ok() {
            if self.has_stopped(pod)? {
                let now = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": uid}});
                api.call("DELETE", &path, Some(now)).await?;
            }
            return Ok(());
        }
        let is_ipv6 = self.network.is_ipv6;
        if !self.running.contains_key(uid) {
            self.count += 1;
            let address = if is_ipv6 {
                "::1".to_owned()
            } else {
                format!("127.0.1.{}", self.count)
            };
            let process = Container {
                api,
                pod,
                address: (!is_ipv6).then_some(&address),
            }
            .start(objects)?;
            let (created, started) = (Instant::now(), Instant::now());
            let new = Running {
                address,
                process,
                created,
                started,
                stopped: None,
                reported: ("Pending", false),
            };
            self.running.insert(uid.to_owned(), new);
        }
        let own = self.running.get_mut(uid).context("it was just added")?;
        if let Ok(subdomain) = pod.text("spec.subdomain") {
            let name = format!("{}.{subdomain}.{namespace}.svc", pod.text("spec.hostname")?);
            if !self.addresses.contains_key(&name) || own.created.elapsed() >= self.network.dns_delay {
                self.addresses.insert(name, own.address.clone());
            }
        }
        let container = Container {
            api,
            pod,
            address: (!is_ipv6).then_some(&own.address),
        };
        container.mount(objects)?;
        let state = if !own.process.has_ended()? {
            ("Running", is_ready(pod.at("spec.containers.0")?, own).await?)
        } else if pod["spec"]["restartPolicy"] == "Never" {
            let succeeded = own.process.exited(WAIT_LIMIT).await?.success();
            (if succeeded { "Succeeded" } else { "Failed" }, false)
        } else {
            (own.process, own.started) = (container.start(objects)?, Instant::now());
            ("Running", false)
        };
        if std::mem::replace(&mut own.reported, state) != state {
            let ready = json!({"type": "Ready", "status": if state.1 { "True" } else { "False" },
                "lastTransitionTime": jiff::Timestamp::now().to_string()});
            let status = json!({"phase": state.0, "podIP": own.address, "conditions": [ready]});
            let patch = json!({"metadata": {"uid": uid}, "status": status});
            api.call("PATCH", &format!("{path}/status"), Some(patch)).await?;
        }
        Ok(())
    }

    /// A process that outlasts its grace period fails the test.
    fn has_stopped(&mut self, pod: &Value) -> Result<bool> {
        let Some(own) = self.running.get_mut(pod.text("metadata.uid")?) else {
            return Ok(true);
        };
        if own.process.has_ended()? {
            return Ok(true);
        }
        if own.stopped.is_none() {
            own.process.terminate()?;
        }
        let waited = own.stopped.get_or_insert_with(Instant::now).elapsed();
        let grace = pod.number("spec.terminationGracePeriodSeconds")?;
        ensure!(
            waited.as_secs_f64() < grace,
            "{} does not stop",
            pod["metadata"]["name"]
        );
        Ok(false)
    }
}

/// Whether all probes pass. Like the kubelet, it has no certificate and does not check the server's.
async fn is_ready(container: &Value, own: &Running) -> Result<bool> {
    let host = if own.address.contains(':') {
        &format!("[{}]", own.address)
    } else {
        &own.address
    };
    let place = |probe: &Value| {
        let port = container.row("ports", &format!("name={}", probe.text("port")?))?;
        anyhow::Ok(format!("{host}:{}", port["containerPort"]))
    };
    // The last two only decide about a restart, so it is enough that they pass once.
    let keys = ["readinessProbe", "startupProbe", "livenessProbe"];
    for probe in keys[..if own.reported.1 { 1 } else { 3 }]
        .iter()
        .map(|key| &container[key])
    {
        if own.started.elapsed().as_secs() < probe["initialDelaySeconds"].as_u64().unwrap_or(0) {
            return Ok(false);
        }
        let passes = if let Some(get) = probe.get("httpGet") {
            let url = format!("{}://{}{}", get.text("scheme")?, place(get)?, get.text("path")?);
            program("curl --fail --insecure --globoff --noproxy * --max-time 5")
                .arg(url)
                .await?
                .code
                == Some(0)
        } else if let Some(socket) = probe.get("tcpSocket") {
            std::net::TcpStream::connect(place(socket)?).is_ok()
        } else {
            true
        };
        if !passes {
            return Ok(false);
        }
    }
    Ok(true)
}
