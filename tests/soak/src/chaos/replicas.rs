//! Sets up the coordinators of `chaos`: three of them on three etcd members or on PostgreSQL, with a proxy in every connection.

use std::sync::Arc;

use anyhow::Result;
use futures_util::future::try_join_all;
use tokio::net::TcpSocket;
use tokio::sync::Mutex;

use super::options::Options;
use covenant_tests::Launch;
use covenant_tests::databases::Database;
use covenant_tests::etcd::Etcd;
use covenant_tests::faults::proxy::Proxy;
use covenant_tests::server::free_port;
use covenant_tests::tls::Pki;

/// The number of coordinators, and of etcd's members.
pub const MEMBERS: usize = 3;

/// The minimum allowed, so that etcd is trimmed constantly and replicas must be copied.
const KEEP_BYTES: u64 = 64 << 10;

/// etcd, and the proxies around each coordinator.
pub struct Replicas {
    /// It has no members if the log is in PostgreSQL.
    pub(super) etcd: Mutex<Etcd>,
    _postgres: Option<Database>,
    _unused: Arc<TcpSocket>,
    /// For each coordinator: the proxy through which everybody calls it, then one to each server of the store.
    pub(super) proxies: Vec<Vec<Proxy>>,
    scheme: &'static str,
}

impl Replicas {
    /// Starts etcd and the proxies. Also returns the coordinators' launches, derived from `model`. With an authority
    /// that has the operator `admin`, the coordinators and etcd use TLS.
    pub async fn start(model: &Launch, options: &Options, pki: Option<&Pki>) -> Result<(Self, Vec<Launch>)> {
        let files = pki.map(|pki| pki.issue("coordinator etcd")).transpose()?;
        let flags = files.as_ref().map(|at| at.display()).map(|at| {
            format!("--client-cert-auth --trusted-ca-file {at}/ca.crt --cert-file {at}/tls.crt --key-file {at}/tls.key")
        });
        let (members, postgres) = match options.log_in_postgres {
            true => (0, Some(Database::postgres("log", &[]).await?)),
            false => (MEMBERS, None),
        };
        let etcd = Etcd::start(members, &flags.unwrap_or_default()).await?;
        let unused = free_port()?;
        let scheme = pki.map_or("http", |_| "https");
        let (mut proxies, mut launches) = (Vec::new(), Vec::new());
        for number in 1..=MEMBERS {
            let mut launch = model.sibling(&format!("c{number}"))?;
            if let Some(pki) = pki {
                let own = pki.issue(&format!("coordinator c{number}"))?;
                launch = launch.tls(&own, &pki.of("operator admin"));
                if postgres.is_none() {
                    launch = launch.variable("COVENANT_CLUSTER__TLS_DIR", own.display());
                }
            }
            let targets = std::iter::once(launch.address())
                .chain(etcd.addresses())
                .chain(postgres.iter().map(|log| log.address));
            let own = try_join_all(targets.map(Proxy::start)).await?;
            let members = Vec::from_iter(own[1..].iter().map(Proxy::url)).join(",");
            let url = match &postgres {
                // A log that is seen at other hosts counts as a clone, so each URL also names one that they share.
                Some(log) => log
                    .url_at(own[1].address())
                    .replace("/log", &format!(",{}/log", unused.0)),
                None => format!("etcd://{}", members.replace("http://", "")),
            };
            let launch = launch
                .argument("--init")
                .argument(format!("--log={url}"))
                .argument(format!("--advertise={scheme}://{}", own[0].address()))
                .variable("COVENANT_CLUSTER__LEASE_MS", options.lease_ms)
                .variable("COVENANT_CLUSTER__KEEP_BYTES", KEEP_BYTES);
            launches.push(launch);
            proxies.push(own);
        }
        let etcd = Mutex::new(etcd);
        Ok((
            Self {
                etcd,
                _postgres: postgres,
                _unused: unused.1,
                proxies,
                scheme,
            },
            launches,
        ))
    }

    /// The coordinators' URLs for callers and ledgers.
    pub fn urls(&self) -> String {
        Vec::from_iter(
            self.proxies
                .iter()
                .map(|own| format!("{}://{}", self.scheme, own[0].address())),
        )
        .join(",")
    }
}
