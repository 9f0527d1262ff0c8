//! Plays the kubelet and the controllers: runs the pods that the API server describes, as processes on loopback.
//!
//! A pod gets its name as its host name, a loopback address in the place of 0.0.0.0, and a root directory with its volumes.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use covenant_tests::prelude::*;

use crate::api::Api;

/// The pod at place N has the address 127.0.1.N.
const PODS: [&str; 8] = [
    "covenant-0",
    "covenant-1",
    "covenant-2",
    "covenant-etcd-0",
    "covenant-etcd-1",
    "covenant-etcd-2",
    "covenant-page",
    "covenant-backup",
];

const START_LIMIT: Duration = Duration::from_secs(120);

fn address(pod: &str) -> Result<String> {
    let at = PODS.iter().position(|one| *one == pod);
    Ok(format!(
        "127.0.1.{}",
        1 + at.with_context(|| format!("no pod {pod}"))?
    ))
}

struct Pod {
    template: Value,
    process: Process,
}

pub(crate) struct Pods<'a> {
    api: &'a Api,
    running: BTreeMap<String, Pod>,
    /// The namespace's ConfigMaps and Secrets.
    files: Vec<Value>,
}

impl<'a> Pods<'a> {
    /// Call it in private mounts, because it replaces /etc/hosts.
    pub(crate) fn new(api: &'a Api) -> Result<Self> {
        let mut hosts = String::new();
        for pod in PODS {
            let address = address(pod)?;
            // Otherwise every connection comes from 127.0.0.1, which etcd would find in the certificate.
            program(format!("ip address add dev lo {address}/32")).output()?;
            hosts += &format!("{address} {pod}.covenant-members.shop.svc covenant-members.shop.svc\n");
        }
        std::fs::write(api.path("hosts"), hosts + "127.0.0.1 localhost\n")?;
        program("mount --bind")
            .arg(api.path("hosts"))
            .arg("/etc/hosts")
            .output()?;
        Ok(Self {
            api,
            running: BTreeMap::new(),
            files: Vec::new(),
        })
    }

    /// Writes a volume's files, and returns its directory.
    fn volume(&self, pod: &str, spec: &Value, name: &str) -> Result<String> {
        let group = spec.at("securityContext.fsGroup")?;
        let volume = spec
            .row("volumes", &format!("name={name}"))
            .unwrap_or(&Value::Null);
        let claim = volume.text("persistentVolumeClaim.claimName");
        let directory = claim.map_or_else(|_| format!("{name}-{pod}"), str::to_owned);
        let path = self.api.path(&directory);
        std::fs::create_dir_all(&path)?;
        let source = [
            ("Secret", "secret", "secretName"),
            ("ConfigMap", "configMap", "name"),
        ]
        .into_iter();
        for (kind, key, field) in source.filter(|(_, key, _)| volume.get(key).is_some()) {
            let is_it = |one: &&Value| one["kind"] == kind && one["metadata"]["name"] == volume[key][field];
            let object = self
                .files
                .iter()
                .find(is_it)
                .with_context(|| format!("no {volume}"))?;
            let mode = volume[key].number("defaultMode")? as u32;
            for (file, text) in object["data"].as_object().context("no data")? {
                let text = text.as_str().unwrap_or_default();
                let bytes = match kind {
                    "Secret" => BASE64_STANDARD.decode(text)?,
                    _ => text.replace("0.0.0.0", &address(pod)?).into(),
                };
                if std::fs::read(path.join(file)).is_ok_and(|old| old == bytes) {
                    continue;
                }
                // A running pod must never see half of a file.
                std::fs::write(self.api.path("new"), bytes)?;
                shell(format!("chmod {mode:o} new; chgrp {group} new"))
                    .dir(self.api.path(""))
                    .output()?;
                std::fs::rename(self.api.path("new"), path.join(file))?;
            }
        }
        shell(format!("chgrp {group} .; chmod 2770 ."))
            .dir(&path)
            .output()?;
        Ok(directory)
    }

    /// The pod's container, without its command.
    fn container(&self, pod: &str, template: &Value) -> Result<Cmd> {
        let (spec, container) = (&template["spec"], template.at("spec.containers.0")?);
        let user = format!(
            "{}:{}",
            spec.at("securityContext.runAsUser")?,
            spec.at("securityContext.runAsGroup")?
        );
        let mut run = program("unshare --mount --uts sh -ec 'hostname \"$0\"; exec \"$@\"'")
            .arg(pod)
            .arg(repository().join("tests/suites/shipping/container"))
            .arg(binary()?)
            .arg(user);
        for mount in container.list("volumeMounts")? {
            let mode = if mount["readOnly"] == true { "ro" } else { "rw" };
            let source = self.volume(pod, spec, mount.text("name")?)?;
            run = run.arg([&source, mount.text("mountPath")?, mode].join(":"));
        }
        run = run.arg("--");
        for variable in container.list("env")? {
            run = run.arg([variable.text("name")?, variable.text("value")?].join("="));
        }
        Ok(run.dir(self.api.path("")))
    }

    fn command(&self, pod: &str, template: &Value) -> Result<Cmd> {
        let (container, address) = (template.at("spec.containers.0")?, address(pod)?);
        let words = ["command", "args"]
            .into_iter()
            .flat_map(|key| container.list(key).into_iter().flatten());
        let words = words.map(|word| word.as_str().unwrap_or_default().replace("0.0.0.0", &address));
        let entry_point = container.get("command").is_none().then_some("covenant");
        Ok(self.container(pod, template)?.args(entry_point).args(words))
    }

    fn start(&mut self, pod: &str, template: Value) -> Result<()> {
        let process = self.command(pod, &template)?.spawn()?;
        self.running.insert(pod.to_owned(), Pod { template, process });
        Ok(())
    }

    async fn stop(&mut self, pod: &str) -> Result<()> {
        let Pod {
            template,
            mut process,
        } = self.running.remove(pod).context("no such pod")?;
        if !process.has_ended()? {
            process.terminate()?;
            let grace = template.number("spec.terminationGracePeriodSeconds")?;
            process.exited(Duration::from_secs_f64(grace)).await?;
        }
        Ok(())
    }

    /// Starts, stops and replaces pods until they are as described, and all are ready. Like a StatefulSet, it replaces
    /// one at a time, from the last.
    pub(crate) async fn follow(&mut self) -> Result<()> {
        self.files = self.api.get("configmaps,secrets").await?;
        for (pod, running) in &self.running {
            let spec = &running.template["spec"];
            for volume in spec.list("volumes")? {
                self.volume(pod, spec, volume.text("name")?)?;
            }
        }
        let mut wanted = BTreeMap::new();
        for set in self.api.get("statefulsets,deployments").await? {
            for at in 0..set.number("spec.replicas")? as u32 {
                let number = if set["kind"] == "StatefulSet" {
                    format!("-{at}")
                } else {
                    String::new()
                };
                wanted.insert(
                    set.text("metadata.name")?.to_owned() + &number,
                    set.at("spec.template")?.clone(),
                );
            }
        }
        for pod in Vec::from_iter(
            self.running
                .keys()
                .filter(|pod| !wanted.contains_key(*pod))
                .cloned(),
        ) {
            self.stop(&pod).await?;
        }
        for (pod, template) in &wanted {
            if !self.running.contains_key(pod) {
                self.start(pod, template.clone())?;
            }
        }
        for (pod, template) in wanted.into_iter().rev() {
            if self.running[&pod].template != template {
                self.stop(&pod).await?;
                self.start(&pod, template)?;
            }
            self.wait_ready(&pod).await?;
        }
        Ok(())
    }

    async fn wait_ready(&mut self, pod: &str) -> Result<()> {
        let mut last_words = String::new();
        let ready = wait_until(pod, START_LIMIT, async || {
            for name in Vec::from_iter(self.running.keys().cloned()) {
                if self.process(&name)?.has_ended()? {
                    last_words = self.process(&name)?.tail();
                    self.start(&name, self.running[&name].template.clone())?;
                }
            }
            self.probe(pod)
                .await
                .with_context(|| self.running[pod].process.tail())
        });
        ready.await.context(last_words)
    }

    /// Like the kubelet, it has no certificate and does not check the server's.
    pub(crate) async fn probe(&self, pod: &str) -> Result<()> {
        let (container, address) = (self.running[pod].template.at("spec.containers.0")?, address(pod)?);
        let port = |probe: &Value| {
            container
                .row("ports", &format!("name={}", probe.text("port")?))?
                .at("containerPort")
        };
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"].map(|key| &container[key]) {
            if let Some(get) = probe.get("httpGet") {
                let url = format!(
                    "{}://{address}:{}{}",
                    get.text("scheme")?,
                    port(get)?,
                    get.text("path")?
                );
                program("curl --fail --insecure --noproxy * --max-time 5")
                    .arg(url)
                    .exits(0)
                    .await?;
            } else if let Some(socket) = probe.get("tcpSocket") {
                std::net::TcpStream::connect(format!("{address}:{}", port(socket)?))?;
            }
        }
        Ok(())
    }

    pub(crate) fn process(&mut self, pod: &str) -> Result<&mut Process> {
        Ok(&mut self.running.get_mut(pod).context("no such pod")?.process)
    }

    /// Like `kubectl exec`; add the command.
    pub(crate) fn exec(&self, pod: &str) -> Result<Cmd> {
        self.container(pod, &self.running[pod].template)
    }

    /// Kills a pod, and starts it again on an empty volume.
    pub(crate) fn lose_volume(&mut self, pod: &str) -> Result<()> {
        self.process(pod)?.kill()?;
        std::fs::remove_dir_all(self.api.path(&format!("data-{pod}")))?;
        self.start(pod, self.running[pod].template.clone())
    }

    pub(crate) async fn run_backup_job(&self) -> Result<()> {
        let jobs = self.api.get("cronjobs").await?;
        let template = jobs[0].at("spec.jobTemplate.spec.template")?;
        self.command("covenant-backup", template)?
            .exits(0)
            .await
            .map(drop)
    }

    /// Runs a block of the manual, and lets the pods follow each `helm` command.
    pub(crate) async fn run_lines(&mut self, lines: impl Iterator<Item = &str>) -> Result<()> {
        for line in lines {
            if let Some(command) = line.strip_prefix("kubectl -n shop exec covenant-0 -- ") {
                self.exec("covenant-0")?.words(command).exits(0).await?;
            } else if let Some(claims) = line.strip_prefix("kubectl -n shop delete pvc ") {
                self.api.run(&format!("rm -r {claims}")).await?;
            } else {
                self.api.run(line).await?;
                self.follow().await?;
            }
        }
        Ok(())
    }
}
