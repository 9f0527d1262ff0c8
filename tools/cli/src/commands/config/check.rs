//! `covenant config check` tries everything that a coordinator needs, and changes nothing.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use covenant_cluster::{About, Probe, REPLICA_ROLE};
use covenant_coordinator::{Config, Error};
use covenant_database::visit;
use covenant_journal::{MIN_ROOM_BYTES, Room};
use covenant_kit::secrets;
use futures_util::future::OptionFuture;
use serde::Serialize;

use crate::commands::{first_start, serve};
use crate::exit::{Exit, Failure};
use crate::init::{Init, lacks_store};
use crate::output::{Output, Table, say};
use crate::servers::{cluster_failure, listen_on};
use crate::settings::{Address, ConfigArgs, Settings, refused};

/// Try the databases, the shared log, the certificates and the disk that `covenant serve` would use.
#[derive(clap::Args)]
#[command(after_help = "\
Run it on the coordinator's machine, with the flags and variables of `covenant serve`. It changes nothing, so the
coordinator may be running. It checks the files with the permissions of the user who runs it. It also warns if the
machine has dump programs that are too old for a database.

Exit codes:
  0   the coordinator can start and work; there may be warnings
  1   a check has found an error
  2   the configuration cannot be read

Examples:
  covenant config check --config /etc/covenant/covenant.toml")]
pub(crate) struct Args {
    #[command(flatten)]
    config: ConfigArgs,
    #[command(flatten)]
    output: Output,
}

#[derive(Serialize)]
struct Finding {
    subject: String,
    result: &'static str,
    detail: String,
}

const OTHER_SITE: &str = "check whether cluster.url or the URL of a database is that of another site";

/// What one check has found: what it saw or why it failed, and its warnings.
type Checked = Result<(String, Vec<String>), Failure>;

pub(super) async fn run(args: Args) -> Result<Exit, Failure> {
    let settings = args.config.load()?;
    crate::logging::filter(&settings.process.log_level)?;
    let (disk, store, databases) = tokio::join!(disk(&settings), store(&settings), databases(&settings));
    let services = settings.process.http_services().map(|path| {
        let read = crate::http_services::read(Some(path));
        read.map(|_| (format!("{} can be used", path.display()), Vec::new()))
    });
    let own = [
        ("addresses", Some(addresses(&settings).await)),
        ("certificates", Some(certificates(&settings.config))),
        ("disk", Some(disk)),
        (
            if settings.config.cluster.is_postgres() {
                "log"
            } else {
                "etcd"
            },
            store,
        ),
        ("HTTP services", services),
    ];
    let own = own
        .into_iter()
        .filter_map(|(subject, checked)| Some((subject.to_owned(), checked?)));
    let findings = Vec::from_iter(own.chain(databases).flat_map(findings));
    let usable = findings.iter().all(|one| one.result != "error");
    let mut table = Table::new(&["SUBJECT", "RESULT", "DETAIL"]);
    for one in &findings {
        table.row(vec![one.subject.clone(), one.result.into(), one.detail.clone()]);
    }
    let shown = serde_json::json!({ "usable": usable, "checks": findings });
    args.output.one(&shown, |_| vec![table])?;
    say(&match usable {
        true => format!("the coordinator {} can start", settings.config.name),
        false => "fix the errors, and check again".to_owned(),
    });
    Ok(Exit::done_if(usable))
}

fn findings((subject, checked): (String, Checked)) -> Vec<Finding> {
    let finding = |result, detail: String| Finding {
        subject: subject.clone(),
        result,
        detail: secrets::mask(&detail),
    };
    match checked {
        Ok((seen, warnings)) => {
            let warnings = warnings.into_iter().map(|warning| finding("warning", warning));
            [finding("ok", seen)].into_iter().chain(warnings).collect()
        }
        Err(failure) => vec![finding("error", failure.message)],
    }
}

/// The ports are not tried, because a running coordinator has them.
async fn addresses(Settings { config, process, .. }: &Settings) -> Checked {
    let metrics = config.metrics_address().map_err(refused)?;
    let page = process.page.listen().map_err(refused)?;
    let all = Vec::from_iter([Some(config.listen), metrics, page].into_iter().flatten());
    for (at, address) in all.iter().enumerate() {
        listen_on(SocketAddr::new(address.ip(), 0)).await.map_err(|why| {
            refused(format!(
                "cannot listen on {address}: {why}; give an address of this machine"
            ))
        })?;
        if address.port() != 0 && all[..at].contains(address) {
            return Err(refused(format!(
                "two keys name {address}; give each a port of its own"
            )));
        }
    }
    let all = Vec::from_iter(all.iter().map(ToString::to_string));
    Ok((format!("it will listen on {}", all.join(", ")), Vec::new()))
}

fn certificates(config: &Config) -> Checked {
    let credentials = crate::tls::coordinator_gate(config)?.credentials().clone();
    let about = About {
        name: config.name.clone(),
        listen: config.listen,
        credentials: credentials.clone(),
    };
    let address = config.cluster.is_on().then(|| about.address(&config.cluster));
    let address = address.transpose().map_err(|error| cluster_failure(&error))?;
    let insecure = "insecure is true, so everybody who can connect has all rights";
    let mut warnings = Vec::from_iter(config.insecure.then(|| insecure.to_owned()));
    if config.cluster.is_exposed() {
        warnings.push("the connection to etcd is plaintext; set cluster.tls_dir".to_owned());
    }
    let Some(own) = credentials.certificate() else {
        return Ok(("TLS is off".to_owned(), warnings));
    };
    if let Some(denied) = credentials.denial_at(address.as_deref()) {
        let at = address.map(|url| format!(" at {url}")).unwrap_or_default();
        return Err(refused(format!(
            "clients would refuse the coordinator{at} with {denied}"
        )));
    }
    if own.hosts.is_empty() {
        return Err(refused(format!(
            "the certificate of {own} names no host; issue it with --host"
        )));
    }
    warnings.extend(
        own.expires_soon()
            .then(|| "the certificate expires within two weeks; renew it".to_owned()),
    );
    Ok((
        format!("{}, and names {}", own.expiry(), own.hosts.join(", ")),
        warnings,
    ))
}

async fn disk(settings: &Settings) -> Checked {
    let (path, is_shared) = (&settings.config.data_dir, settings.config.cluster.is_on());
    covenant_journal::check_directory(path, if is_shared { REPLICA_ROLE } else { "coordinator" }).map_err(
        |error| {
            let error = match is_shared {
                true => covenant_cluster::Error::Replica(error).into(),
                false => Error::Journal(error),
            };
            serve::failure(&error, path, is_shared)
        },
    )?;
    first_start::check_directory(settings).await?;
    let shown = path.display();
    if !Room::of(path).has_room() {
        let least = MIN_ROOM_BYTES >> 20;
        return Err(refused(format!(
            "the disk of {shown} has less than {least} MiB free; free some space"
        )));
    }
    let state = if lacks_store(path) {
        "will get a new store"
    } else {
        "has a store"
    };
    Ok((format!("{shown} {state}"), Vec::new()))
}

async fn store(settings: &Settings) -> Option<Checked> {
    let (cluster, process) = (&settings.config.cluster, &settings.process);
    let check = async {
        let probe = Probe::new(cluster).map_err(|error| cluster_failure(&error))?;
        let has_log = probe.has_log().await.map_err(|error| cluster_failure(&error))?;
        let (url, warnings) = (probe.url(), probe.warnings().await);
        match settings.init() {
            _ if has_log => return Ok((format!("{url} has a log"), warnings)),
            Init::Once => first_start::check_store(url, process).await?,
            Init::Always => {}
            Init::Auto | Init::Never if cluster.create => {}
            Init::Auto | Init::Never => {
                let way = "For a new cluster, give --init; otherwise correct its URL";
                return Err(refused(format!("{url} has no log. {way}")));
            }
        }
        Ok((format!("{url} will get a new log"), warnings))
    };
    match cluster.is_on() {
        true => Some(check.await),
        false => None,
    }
}

async fn databases(settings: &Settings) -> Vec<(String, Checked)> {
    let (own, cluster) = (&settings.process.databases, &settings.config.cluster);
    // The check of the store says why it cannot be read.
    let probe = Probe::new(cluster).ok().filter(|_| cluster.is_on());
    let of_log = OptionFuture::from(probe.as_ref().map(Probe::databases)).await;
    let of_log = of_log.and_then(Result::ok).unwrap_or_default();
    let check = async |(name, address): (&String, &Address)| {
        (
            format!("database {name}"),
            database(name, address, of_log.get(name)).await,
        )
    };
    let mut all = visit(own.iter().map(check)).await;
    if let Some(name) = of_log.keys().next()
        && !own.is_empty()
        && own.keys().all(|name| !of_log.contains_key(name))
    {
        let why = format!("the log works with other databases, such as {name}; {OTHER_SITE}");
        all.push(("databases".to_owned(), Err(refused(why))));
    }
    // Hundreds of databases may be on one server, and each search starts programs.
    let mut dump_warnings = BTreeMap::new();
    for (seen, warnings) in all.iter_mut().filter_map(|(_, checked)| checked.as_mut().ok()) {
        let warning = dump_warnings.entry(seen.clone());
        let warning = warning.or_insert_with(|| covenant_site::dump_warning(seen));
        warnings.extend(warning.clone());
        *seen += " is ready";
    }
    all
}

/// Returns the server with its version, and the warnings. `wanted` is the identity that the shared log knows.
async fn database(name: &str, address: &Address, wanted: Option<&String>) -> Checked {
    let database = address.open(name)?.1;
    let checked = database.check().await.map_err(|error| match address.oddity() {
        Some(oddity) => refused(format!("{oddity}, and the login failed: {error}")),
        None => refused(error),
    })?;
    let texts = |is_refused: bool| {
        // Every MariaDB has this warning and no setting ends it, so no configuration could come out clean.
        let problems = checked.problems.iter().filter(|one| one.code != "metadata_locks");
        let problems = problems.filter(|one| one.refused == is_refused);
        Vec::from_iter(problems.map(|one| format!("{}: {}. Fix: {}", one.what, one.why, one.fix)))
    };
    if let errors @ [_, ..] = &texts(true)[..] {
        return Err(refused(errors.join(" Also: ")));
    }
    if wanted.is_some()
        && database
            .test()
            .await
            .map_err(refused)?
            .map(|it| it.to_string())
            .as_ref()
            != wanted
    {
        return Err(refused(format!(
            "the log works with another database under this name; {OTHER_SITE}. If this one is to take its place, run \
             `covenant participant retire {name}`"
        )));
    }
    Ok((checked.server.clone(), texts(false)))
}
