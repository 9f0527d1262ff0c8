//! Each variant of the chart is valid, and wrong values are refused.

use covenant_tests::prelude::*;
use covenant_tests::production::blocks;
use serde_json::json;

use crate::api::{Api, CHART};

const LEAST: &str = "--set image.repository=example/covenant --set databases.orders.secret=orders";

const LOG: &str = "--set log.url=postgres://covenant@db/log,log.secret=log";

const OPTIONS: &str =
    "--set page.enabled=true,alerts.enabled=true,alerts.labels.release=ours,backup.claim=backups";

const APPLY: &str = "kubectl apply --dry-run=server --validate=strict --warnings-as-errors -f";

/// Returns the kind and the name of each object.
async fn is_accepted(api: &Api, flags: &str) -> Result<String> {
    let script = format!(
        "helm lint --strict {CHART} {LEAST} {flags} >&2
         helm template covenant {CHART} -n shop {LEAST} {flags} >all.yaml
         {APPLY} all.yaml -o json"
    );
    let objects = api.run(&script).await?.json()?;
    // For the other kinds, Pod Security only warns.
    let templates = objects.list("items")?.iter().filter_map(|one| {
        let template = one.at("spec.template").or(one.at("spec.jobTemplate.spec.template")).ok()?;
        let mut spec = template["spec"].clone();
        if one.at("spec.volumeClaimTemplates").is_ok() {
            spec["volumes"].as_array_mut()?.push(json!({"name": "data", "persistentVolumeClaim": {"claimName": "data"}}));
        }
        Some(json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": one["metadata"]["name"]}, "spec": spec}))
    });
    let pods = json!({"apiVersion": "v1", "kind": "List", "items": Vec::from_iter(templates)});
    std::fs::write(api.path("pods.json"), pods.to_string())?;
    api.run(&format!("{APPLY} pods.json")).await?;
    let name = |one: &Value| Ok(format!("{}/{} ", one.text("kind")?, one.text("metadata.name")?));
    objects.list("items")?.iter().map(name).collect()
}

#[tokio::test]
async fn the_api_server_accepts_each_variant_and_helm_refuses_wrong_values() -> Result<()> {
    let api = Api::start().await?;
    api.run(&format!("helm lint --strict {CHART}")).await?;
    let existing = "--set etcd.url=etcd://e1/shop,etcd.tlsSecret=etcd,etcd.passwordSecret=login";
    let own_issuer = "--set tls.certManager=true,tls.issuerRef.name=ours,tls.issuerRef.kind=ClusterIssuer";
    let placed = "--set nodeSelector.disk=ssd,podAnnotations.a=b,image.pullSecrets={login},storage.className=fast \
        --set podSecurityContext.runAsUser=null,backup.databases.orders.secret=reader,env[0].name=A,env[0].value=b \
        --set volumes[0].name=more,volumes[0].secret.secretName=more,volumeMounts[0].name=more,volumeMounts[0].mountPath=/more";
    for (flags, has, lacks) in [
        (String::new(), "PodDisruptionBudget/covenant ", "etcd"),
        (
            format!("--set highAvailability=true {OPTIONS}"),
            "StatefulSet/covenant-etcd",
            "Certificate",
        ),
        (
            format!("{existing} {OPTIONS} {placed}"),
            "CronJob/covenant-backup",
            "etcd",
        ),
        (
            format!("--set tls.certManager=true,highAvailability=true {OPTIONS}"),
            "Issuer/covenant ",
            "Secret/",
        ),
        (
            format!("{LOG} --set highAvailability=true {OPTIONS} {placed}"),
            "StatefulSet/covenant ",
            "etcd",
        ),
        (
            own_issuer.to_owned(),
            "Certificate/covenant-coordinator",
            "Issuer",
        ),
        (
            format!("--set maintenance=true {OPTIONS}"),
            "PrometheusRule/covenant",
            "etcd",
        ),
    ] {
        let objects = is_accepted(&api, &flags).await?;
        ensure!(
            objects.contains(has) && !objects.contains(lacks),
            "{flags}: {objects}"
        );
    }
    std::fs::write(
        api.path("shop.yaml"),
        blocks("## Use cert-manager", "yaml")?.concat(),
    )?;
    api.run(&format!("{APPLY} shop.yaml")).await?;

    // The checks can fail.
    for (change, says) in [
        ("s/runAsNonRoot: true/runAsNonRoot: false/", "PodSecurity"),
        ("s/podManagementPolicy/policy/", "unknown field"),
        ("s/podMetricsEndpoints/endpoints/", "unknown field"),
    ] {
        api.sh(&format!("sed '{change}' all.yaml | {APPLY} -"))
            .exits(1)
            .await?
            .says(&[says])?;
    }
    refuses_wrong_values(&api).await?;
    renders(&api).await
}

async fn renders(api: &Api) -> Result<()> {
    for (flags, expected) in [
        ("--set backup.claim=b", r#"NEXT_WITHIN, value: "36h""#),
        (
            "--set backup.claim=b,backup.schedule='0 2 * * 0'",
            r#"NEXT_WITHIN, value: "8d""#,
        ),
        (
            "--set backup.claim=b,backup.schedule=@monthly",
            r#"NEXT_WITHIN, value: "32d""#,
        ),
        (
            "--set backup.claim=b,backup.nextWithin=off",
            r#"NEXT_WITHIN, value: "off""#,
        ),
        (
            "--set highAvailability=true,etcd.tag=old",
            r#""example/covenant:old-tools""#,
        ),
    ] {
        let rendered = api
            .run(&format!("helm template covenant {CHART} {LEAST} {flags}"))
            .await?;
        rendered.prints(&[expected])?;
    }
    Ok(())
}

#[test]
fn the_images_have_full_names_and_the_etcd_that_the_chart_expects() -> Result<()> {
    let read = |name: &str| std::fs::read_to_string(repository().join("deploy").join(name));
    let files = read("Containerfile")? + &read("orders/compose.yaml")?;
    let named = files
        .lines()
        .filter_map(|line| line.strip_prefix("FROM ").or(line.trim().strip_prefix("image: ")));
    for image in named.filter(|image| !image.starts_with("covenant:")) {
        let is_full = image.split_once('/').is_some_and(|(host, _)| host.contains('.'));
        ensure!(is_full, "Podman cannot resolve {image}");
    }
    let version = files
        .split("/etcd:")
        .nth(1)
        .and_then(|rest| rest.split(' ').next());
    let expected = format!("\"etcd {}\"", version.context("no etcd")?);
    contains(&read("helm/covenant/templates/_etcd.tpl")?, &[&expected])
}

async fn refuses_wrong_values(api: &Api) -> Result<()> {
    for (flags, says) in [
        (
            "--set image.repository=example/covenant".to_owned(),
            "at least one database",
        ),
        (
            "--set databases.orders.secret=orders".to_owned(),
            "image.repository",
        ),
        (format!("{LEAST} --set highAvailabilty=true"), "highAvailabilty"),
        (
            format!("{LEAST} --set databases.orders.url=mysql://shop:secret@db/orders"),
            "has a password",
        ),
        (format!("{LEAST} --set config.init=always"), "sets the key init"),
        (
            format!("{LEAST} --set config.etcd.create=true"),
            "sets the key create",
        ),
        (
            format!(r"{LEAST} --set 'config.etcd\.create=true'"),
            "without a dot",
        ),
        (
            format!("{LEAST} --set etcd.url=etcd://e1/a,etcd.prefix=b"),
            "end of etcd.url",
        ),
        (
            format!("{LEAST} {LOG},etcd.url=etcd://e1/a"),
            "either log.url or etcd.url",
        ),
        (
            format!("{LEAST} {LOG},log.url=postgres://a:b@db/log"),
            "has a password",
        ),
        (format!("{LEAST} {LOG},log.url=mysql://db/log"), "log/url"),
        (format!("{LEAST} {LOG},log.url="), "needs log.url"),
        (format!("{LEAST} {LOG},log.secret="), "in log.secret"),
        (format!("{LEAST} {LOG},config.cluster.url=a"), "sets the key url"),
        (
            format!("{LEAST} --set backup.databases.other.secret=a"),
            "databases does not",
        ),
    ] {
        api.sh(&format!("helm template covenant {CHART} {flags}"))
            .exits(1)
            .await?
            .says(&[says])?;
    }
    Ok(())
}
