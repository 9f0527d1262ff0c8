//! Plays the container runtime: gives a pod's process its host name, user, variables and volumes.

use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine};
use covenant_tests::prelude::*;

use crate::api::{Api, tools};

pub(crate) struct Container<'a> {
    pub(crate) api: &'a Api,
    pub(crate) pod: &'a Value,
    /// All pods share one network. So each listens on its own address instead of on all, unless this is `None`.
    pub(crate) address: Option<&'a str>,
}

fn share(path: &Path, group: u32, mode: u32) -> Result<()> {
    chown(path, None, Some(group))?;
    Ok(std::fs::set_permissions(path, PermissionsExt::from_mode(mode))?)
}

impl Container<'_> {
    fn localize(&self, text: &str) -> String {
        let own = |address| text.replace("0.0.0.0", address).replace("[::]", address);
        self.address.map_or(text.to_owned(), own)
    }

    /// The pod's script for `kubectl exec`, or its log.
    fn file(&self, extension: &str) -> Result<PathBuf> {
        let (namespace, name) = (
            self.pod.text("metadata.namespace")?,
            self.pod.text("metadata.name")?,
        );
        Ok(self.api.path(&format!("pods/{namespace}.{name}.{extension}")))
    }

    /// Brings a volume's files up to date, and returns its directory. `objects` has the claims, ConfigMaps and Secrets.
    fn volume(&self, volume: &Value, objects: &Value) -> Result<String> {
        let (namespace, group) = (
            self.pod.text("metadata.namespace")?,
            self.pod.number("spec.securityContext.fsGroup")? as u32,
        );
        let find = |kind: &str, name: &str| {
            objects.row(
                kind,
                &format!("metadata.namespace={namespace} metadata.name={name}"),
            )
        };
        let directory = match volume.text("persistentVolumeClaim.claimName") {
            Ok(claim) => format!(
                "volumes/{}",
                find("persistentvolumeclaims", claim)?.text("metadata.uid")?
            ),
            Err(_) => format!(
                "volumes/{}-{}",
                self.pod.text("metadata.uid")?,
                volume.text("name")?
            ),
        };
        let path = self.api.path(&directory);
        std::fs::create_dir_all(&path)?;
        share(&path, group, 0o2770)?;
        for (kind, key, field) in [
            ("secrets", "secret", "secretName"),
            ("configmaps", "configMap", "name"),
        ] {
            let Some(source) = volume.get(key) else { continue };
            for (file, text) in find(kind, source.text(field)?)?["data"]
                .as_object()
                .context("no data")?
            {
                let bytes = match kind {
                    "secrets" => BASE64_STANDARD.decode(text.text("")?)?,
                    _ => self.localize(text.text("")?).into(),
                };
                if std::fs::read(path.join(file)).ok().as_ref() != Some(&bytes) {
                    // A running pod must never see half of a file.
                    let new = self.api.path("new");
                    std::fs::write(&new, bytes)?;
                    share(&new, group, source.number("defaultMode")? as u32)?;
                    std::fs::rename(new, path.join(file))?;
                }
            }
        }
        Ok(directory)
    }

    /// Brings all volumes up to date, and returns the mounts as `SOURCE:TARGET:MODE`.
    pub(crate) fn mount(&self, objects: &Value) -> Result<Vec<String>> {
        let mount = |one: &Value| {
            let volume = self
                .pod
                .row("spec.volumes", &format!("name={}", one.text("name")?))?;
            let mode = if one["readOnly"] == true { "ro" } else { "rw" };
            Ok([&self.volume(volume, objects)?, one.text("mountPath")?, mode].join(":"))
        };
        self.pod
            .list("spec.containers.0.volumeMounts")?
            .iter()
            .map(mount)
            .collect()
    }

    pub(crate) fn start(&self, objects: &Value) -> Result<Process> {
        let (container, security) = (
            self.pod.at("spec.containers.0")?,
            self.pod.at("spec.securityContext")?,
        );
        let mut words = vec![
            self.pod.text("metadata.name")?.to_owned(),
            repository()
                .join("tests/suites/shipping/container")
                .display()
                .to_string(),
            binary()?.display().to_string(),
            format!("{}:{}", security["runAsUser"], security["runAsGroup"]),
            "hosts:/etc/hosts:ro".to_owned(),
        ];
        words.extend(self.mount(objects)?);
        words.push(format!("{}:/opt:ro", tools().join("etcd").display()));
        words.extend(["--", "PATH=/image:/opt:/usr/bin"].map(str::to_owned));
        for variable in container.list("env")? {
            words.push([variable.text("name")?, variable.text("value")?].join("="));
        }
        let script = format!(
            "cd {:?}\nexec unshare --mount --uts sh -ec 'hostname \"$0\"; exec \"$@\"' {} \"$@\"\n",
            self.api.path(""),
            shlex::try_join(words.iter().map(String::as_str))?
        );
        std::fs::create_dir_all(self.api.path("pods"))?;
        std::fs::write(self.file("sh")?, script)?;
        let entry_point = container.get("command").is_none().then_some("covenant");
        let given = ["command", "args"]
            .into_iter()
            .flat_map(|key| container.list(key).into_iter().flatten());
        let run = program("sh -c 'exec sh \"$@\" >>\"$0\" 2>&1'").args([self.file("log")?, self.file("sh")?]);
        run.args(entry_point)
            .args(given.map(|word| self.localize(word.as_str().unwrap_or_default())))
            .spawn()
    }
}
