//! Runs the containers of Compose, Kubernetes and the Containerfile without an engine.
//!
//! Each gets its own network and root directory (see the script `container`), and the user, arguments, variables, mounts and
//! probes that its file names. The image is not built.

use std::fs::read_to_string;

use covenant_tests::faults::private::ran_in_child;
use covenant_tests::machine::{Machine, start};
use covenant_tests::network::Network;
use covenant_tests::prelude::*;

const NAMES: [&str; 3] = ["coordinator", LEDGER_A, LEDGER_B];

fn read(file: &str) -> Result<String> {
    Ok(read_to_string(repository().join("deploy").join(file))?)
}

/// The argument of an instruction of the Containerfile.
fn image(instruction: &str) -> Result<String> {
    let file = read("Containerfile")?;
    let found = file.lines().find_map(|line| line.strip_prefix(instruction));
    Ok(found.context("no such instruction")?.trim().into())
}

fn words(list: &Value) -> Result<Vec<String>> {
    Ok(serde_json::from_str(&list.to_string().replace("$$", "$"))?)
}

struct Engine {
    network: Network,
    machine: Machine,
}

impl Engine {
    /// Runs the test in a private network, on a machine with the README's credentials and a copy of deploy/.
    async fn test(test: impl AsyncFnOnce(&Self, &Machine) -> Result<()>) -> Result<()> {
        binary()?;
        if ran_in_child(true)? {
            return Ok(());
        }
        program("ip link set lo up").output()?;
        let machine = Machine::new()?;
        let network = Network::new(&machine.path(""), NAMES)?;
        machine.run(&format!("cp -r {:?}/deploy .", repository())).await?;
        machine.follow("Create the certificates", &["covenant"]).await?;
        machine
            .follow("Run with Docker Compose", &["install", "rsync"])
            .await?;
        let engine = Self { network, machine };
        test(&engine, &engine.machine).await
    }

    /// A container; add its variables and command. Mounts are `SOURCE:TARGET:MODE`, and the volume has the host's name.
    fn container(&self, host: &str, mounts: &[String]) -> Result<Cmd> {
        let (user, deploy) = (image("USER")?, self.machine.path("deploy"));
        shell(format!("mkdir -p {host}; chown {user} {host}"))
            .dir(&deploy)
            .output()?;
        let script = repository().join("tests/suites/shipping/container");
        let unshare = program("unshare --mount").args(self.network.inside(host)?);
        Ok(unshare
            .arg(script)
            .arg(binary()?)
            .arg(user)
            .args(mounts)
            .arg("--")
            .dir(deploy))
    }
}

#[tokio::test]
async fn the_services_of_compose_are_healthy_and_watched_and_see_new_files_as_root() -> Result<()> {
    Engine::test(async |engine, machine| {
        let compose: Value = serde_saphyr::from_str(&read("compose.yaml")?)?;
        let (mut running, mut scrapes) = (Vec::new(), read("prometheus.yml")?);
        for name in NAMES {
            let (service, mut mounts) = (&compose["services"][name], Vec::new());
            for volume in service.list("volumes")? {
                let mode = if volume["read_only"] == true { "ro" } else { "rw" };
                mounts.push([volume.text("source")?, volume.text("target")?, mode].join(":"));
            }
            let run = || {
                let variables = service["environment"].as_object().context("environment")?.iter();
                let variables = variables.map(|(key, value)| format!("{key}={}", value.as_str().unwrap()));
                anyhow::Ok(engine.container(name, &mounts)?.args(variables))
            };
            let probe = &words(service.at("healthcheck.test")?)?[1..];
            run()?.args(probe).exits(1).await?;
            running.push(start(run()?.arg("covenant").args(words(&service["command"])?)).await?);
            eventually(async || run()?.args(probe).exits(0).await).await?;
            for port in words(&service["ports"])? {
                let (published, inner) = port.rsplit_once(':').context("HOST:PORT:PORT")?;
                scrapes = scrapes.replace(published, &format!("{name}:{inner}"));
            }
        }
        machine.transfers("https://coordinator:7400").await?;
        std::fs::write(machine.path("deploy/prometheus.yml"), scrapes)?;
        machine.is_watched("deploy").await?;

        covenant("pki issue viewer new --token")
            .dir(machine.path(""))
            .exits(0)
            .await?;
        let ask = "tx list --endpoint https://coordinator:7400 --tls-dir pki/viewer-new";
        covenant(ask).dir(machine.path("")).exits(5).await?;
        machine.follow("Run with Docker Compose", &["rsync"]).await?;
        eventually(async || covenant(ask).dir(machine.path("")).exits(0).await.map(drop)).await
    })
    .await
}

#[tokio::test]
async fn the_pods_of_kubernetes_pass_their_probes_and_commit_as_root() -> Result<()> {
    Engine::test(async |engine, machine| {
        let objects = Value::Array(serde_saphyr::from_multiple(&read("kubernetes.yaml")?)?);
        let mut running = Vec::new();
        for name in NAMES {
            let object = |kind| objects.row("", &format!("kind={kind} metadata.name={name}"));
            let (set, service) = (object("StatefulSet")?, object("Service")?);
            ensure!(service.at("spec.selector")? == set.at("spec.template.metadata.labels")?);
            let pod = set.at("spec.template.spec")?;
            let (container, group) = (pod.at("containers.0")?, pod.at("securityContext.fsGroup")?);
            let secret = pod.text("volumes.0.secret.secretName")?;
            let mode = pod.number("volumes.0.secret.defaultMode")? as u32;
            let project = format!("install -D -g {group} -m {mode:o} -t deploy/{secret} pki/{secret}/*");
            machine.run(&project).await?;
            let path = |volume: &str| {
                container
                    .row("volumeMounts", &format!("name={volume}"))?
                    .text("mountPath")
            };
            let claim = set.text("spec.volumeClaimTemplates.0.metadata.name")?;
            let (data, tls) = (path(claim)?, path(pod.text("volumes.0.name")?)?);
            let mut run =
                engine.container(name, &[format!("{name}:{data}:rw"), format!("{secret}:{tls}:ro")])?;
            for variable in container.list("env")? {
                run = run.arg([variable.text("name")?, variable.text("value")?].join("="));
            }
            running.push(start(run.arg("covenant").args(words(&container["args"])?)).await?);
            for probe in ["livenessProbe", "readinessProbe"] {
                let get = &container[probe]["httpGet"];
                let url = format!(
                    "{}://{name}:{}{}",
                    get.text("scheme")?,
                    get["port"],
                    get.text("path")?
                );
                // Like the kubelet, it has no certificate and does not check the server's.
                let curl = format!("curl --fail --insecure --noproxy * {url}");
                eventually(async || program(&curl).exits(0).await).await?;
            }
        }
        machine.transfers("https://coordinator:7400").await
    })
    .await
}

#[tokio::test]
async fn the_image_needs_credentials_and_keeps_an_existing_metrics_address_as_root() -> Result<()> {
    Engine::test(async |engine, machine| {
        let mounts = [
            format!("coordinator:{}:rw", image("VOLUME")?),
            "tls/coordinator-c1:/tls:ro".into(),
        ];
        let run = |variables| {
            let container = engine.container("coordinator", &mounts)?.words(variables);
            anyhow::Ok(container.arg("covenant").args(words(&image("CMD")?.parse()?)?))
        };
        run("")?.exits(2).await?.says(&["TLS_REQUIRED"])?;
        machine
            .run("umask 022; echo 'metrics_listen = \"0.0.0.0:7421\"' >deploy/coordinator/own.toml")
            .await?;
        for (variables, port) in [
            ("COVENANT_TLS_DIR=/tls", "7401"),
            (
                "COVENANT_TLS_DIR=/tls COVENANT_METRICS_LISTEN=0.0.0.0:7421",
                "7421",
            ),
            ("COVENANT_INSECURE=true COVENANT_CONFIG=/data/own.toml", "7421"),
        ] {
            let (_running, ready) = start(run(variables)?).await?;
            ready.has(&format!("listen=0.0.0.0:7400 metrics_listen=0.0.0.0:{port}"))?;
            contains(&image("EXPOSE")?, &["7400", port])?;
        }
        Ok(())
    })
    .await
}
