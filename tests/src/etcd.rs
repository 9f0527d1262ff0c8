//! Runs a real etcd on loopback, and a [`Cluster`] with several coordinators on it.
//!
//! ```text
//! let etcd = Etcd::start(1, "").await?;
//! let mut cluster = Plan::new()?.on_etcd(&etcd, 3)?.set("cluster.lease_ms", 2000).start().await?;
//! let old = cluster.owner().await?;
//! cluster.member(old).kill()?;
//! cluster.commits(&Transfer::new("T", 100)).await?;
//! cluster.check(&[]).await?;
//! ```
//!
//! The cluster's client, commands and ledgers get every coordinator's address; `cluster.member(1).json(..)` gets one.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use covenant_net::{Credentials, Dialer, Files};
use covenant_proto::v1::cluster_service_client::ClusterServiceClient;
use covenant_proto::v1::{self, GetClusterRequest, MemberRole};
use futures_util::future::select_ok;
use tempfile::TempDir;
use tokio::net::TcpSocket;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use crate::metrics::page;
use crate::prelude::*;
use crate::server::{READY_TIMEOUT, free_port};

/// The timeout of one probe, because a paused server never answers.
const LOOK_TIMEOUT: Duration = Duration::from_secs(1);

struct Member {
    process: Option<Process>,
    /// For clients, peers and metrics.
    ports: [(SocketAddr, Arc<TcpSocket>); 3],
}

/// A running etcd, whose members are numbered from 0. Dropping it kills them and removes their data.
pub struct Etcd {
    /// More flags for each member's next start. With `--cert-file`, it serves clients over TLS.
    pub flags: String,
    members: Vec<Member>,
    directory: TempDir,
}

impl Etcd {
    /// Starts `members` members with these extra flags, and waits until they serve.
    pub async fn start(members: usize, flags: &str) -> Result<Self> {
        let member = |_| {
            let ports = [free_port()?, free_port()?, free_port()?];
            Ok(Member { process: None, ports })
        };
        let mut etcd = Self {
            flags: flags.to_owned(),
            members: (0..members).map(member).collect::<Result<_>>()?,
            directory: scratch()?,
        };
        etcd.restart().await?;
        Ok(etcd)
    }

    /// Where the members serve clients.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.members.iter().map(|one| one.ports[0].0).collect()
    }

    /// The value for `--log`; a `/PREFIX` may be appended.
    pub fn url(&self) -> String {
        let addresses = Vec::from_iter(self.addresses().iter().map(ToString::to_string));
        format!("etcd://{}", addresses.join(","))
    }

    /// A member's data directory.
    pub fn data_dir(&self, member: usize) -> PathBuf {
        self.directory.path().join(format!("e{member}"))
    }

    /// `etcdctl` with these arguments and the members' addresses.
    pub fn ctl(&self, line: &str) -> Cmd {
        let urls = Vec::from_iter((0..self.members.len()).map(|member| self.client_url(member)));
        program("etcdctl --endpoints").arg(urls.join(",")).words(line)
    }

    /// The revision of the last write.
    pub async fn revision(&self) -> Result<u64> {
        self.metric("etcd_debugging_mvcc_current_revision").await
    }

    /// A metric of the first member. Reading it needs no user.
    pub async fn metric(&self, name: &str) -> Result<u64> {
        let metrics = page(&self.members[0].ports[2].0.to_string(), "/metrics").await?;
        let found = metrics
            .text
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(found
            .with_context(|| format!("etcd has no metric {name}"))?
            .parse::<f64>()? as u64)
    }

    /// A running member's process, for example to pause it.
    pub fn process(&self, member: usize) -> Result<&Process> {
        self.members[member].process.as_ref().context("it was killed")
    }

    /// Sends SIGKILL to a member.
    pub fn kill(&mut self, member: usize) {
        self.members[member].process = None;
    }

    /// Starts every killed member again, and waits until they serve.
    pub async fn restart(&mut self) -> Result<()> {
        let killed = Vec::from_iter((0..self.members.len()).filter(|at| self.process(*at).is_err()));
        for &member in &killed {
            self.members[member].process = Some(self.command(member).spawn()?);
        }
        for member in killed {
            let process = self.process(member)?;
            let serves = async || contains(&process.stderr().join("\n"), &["ready to serve client requests"]);
            wait_until("etcd to start", READY_TIMEOUT, serves).await?;
        }
        Ok(())
    }

    /// Waits until a member leads, and returns it.
    pub async fn leader(&self) -> Result<usize> {
        let leads = async |member: usize| {
            let metrics = page(&self.members[member].ports[2].0.to_string(), "/metrics").await?;
            Ok(metrics.text.contains("\netcd_server_is_leader 1"))
        };
        first("a leader of etcd", self.members.len(), leads).await
    }

    fn client_url(&self, member: usize) -> String {
        let has_tls = self.flags.contains("--cert-file");
        let scheme = if has_tls { "https" } else { "http" };
        format!("{scheme}://{}", self.members[member].ports[0].0)
    }

    fn command(&self, member: usize) -> Cmd {
        let url = |member: usize, port: usize| format!("http://{}", self.members[member].ports[port].0);
        let all = Vec::from_iter((0..self.members.len()).map(|at| format!("e{at}={}", url(at, 1)))).join(",");
        let (client, peer, metrics) = (self.client_url(member), url(member, 1), url(member, 2));
        let command = program(format!(
            "etcd --name e{member} --initial-cluster {all} --listen-client-urls {client} --advertise-client-urls {client} \
             --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --listen-metrics-urls {metrics} --data-dir"
        ));
        command.arg(self.data_dir(member)).words(&self.flags)
    }
}

/// Asks all servers at once until one says yes, and returns its number.
async fn first(what: &str, servers: usize, is_it: impl AsyncFn(usize) -> Result<bool>) -> Result<usize> {
    let look = async |at| {
        timeout(LOOK_TIMEOUT, is_it(at))
            .await??
            .then_some(at)
            .context("there is none")
    };
    let any = async || Ok(select_ok((0..servers).map(|at| Box::pin(look(at)))).await?.0);
    wait_until(what, READY_TIMEOUT, any).await
}

/// Waits until one of these coordinators serves as the owner, and returns its index.
pub async fn owner(coordinators: &[&Launch]) -> Result<usize> {
    first("an owner", coordinators.len(), async |at| {
        coordinators[at].is_owner().await
    })
    .await
}

/// Waits until one of these coordinators is the owner and the others can take over. Returns the owner's index.
pub async fn complete(coordinators: &[&Launch]) -> Result<usize> {
    wait_until("every standby to catch up", READY_TIMEOUT, async || {
        let owner = owner(coordinators).await?;
        let members = coordinators[owner].cluster().await?.members;
        let standbys = members.iter().filter(|one| one.role() == MemberRole::Standby);
        ensure!(standbys.count() + 1 >= coordinators.len(), "{members:?}");
        Ok(owner)
    })
    .await
}

impl Launch {
    /// A connection to exactly this server. Unlike a link, it does not look for the owner.
    pub async fn channel(&self) -> Result<Channel> {
        let files = self.called_with.as_deref().map(Files::in_dir);
        let credentials = Credentials::load(&files.unwrap_or_default())?;
        let endpoint = Endpoint::from_shared(self.url())?;
        let dialer = Dialer::new(endpoint.uri(), Some(&credentials))?;
        Ok(endpoint.connect_with_connector(dialer).await?)
    }

    /// Whether this coordinator serves as the owner now.
    pub async fn is_owner(&self) -> Result<bool> {
        let (mut health, service) = (HealthClient::new(self.channel().await?), "owner".to_owned());
        let answer = health.check(HealthCheckRequest { service }).await?;
        Ok(answer.get_ref().status() == ServingStatus::Serving)
    }

    /// The cluster as this coordinator sees it.
    pub async fn cluster(&self) -> Result<v1::ClusterView> {
        let mut client = ClusterServiceClient::new(self.channel().await?);
        let answer = client.get_cluster(GetClusterRequest {}).await?;
        answer.into_inner().cluster.context("no cluster in the answer")
    }
}

impl Plan {
    /// Runs `coordinators` coordinators on this etcd: c1, which owns the log at first, and copies named c2 and so on.
    ///
    /// Call [`Plan::with_tls`] first. Afterwards [`Plan::set`] changes all of them, and [`Plan::with`] only c1.
    pub fn on_etcd(self, etcd: &Etcd, coordinators: usize) -> Result<Self> {
        self.sharing(&etcd.url(), coordinators)
    }

    /// Like [`Plan::on_etcd`], for the log at any URL.
    pub fn sharing(self, url: &str, coordinators: usize) -> Result<Self> {
        let mut plan = self.set("cluster.url", url).set("cluster.create", true);
        let mut urls = plan.coordinator.url();
        for number in 2..=coordinators {
            let other = plan.coordinator.sibling(&format!("c{number}"))?;
            urls += &format!(",{}", other.url());
            plan.others.push(other);
        }
        let join = |ledger: Launch| ledger.joining(&urls);
        Ok(plan.with(Who::LedgerA, join).with(Who::LedgerB, join))
    }
}

impl Cluster {
    /// A coordinator by its number; 0 is c1.
    pub fn member(&mut self, number: usize) -> &mut Server {
        match number {
            0 => &mut self.coordinator,
            _ => &mut self.others[number - 1],
        }
    }

    /// How each coordinator was started.
    pub fn launches(&self) -> Vec<&Launch> {
        let all = std::iter::once(&self.coordinator).chain(&self.others);
        all.map(Server::launch).collect()
    }

    /// The URLs of all coordinators, separated by commas.
    pub fn endpoints(&self) -> String {
        Vec::from_iter(self.launches().into_iter().map(Launch::url)).join(",")
    }

    /// Waits until a coordinator serves as the owner, and returns its number.
    pub async fn owner(&self) -> Result<usize> {
        owner(&self.launches()).await
    }

    /// Waits until there is an owner and all the others can take over. Returns the owner's number.
    pub async fn complete(&self) -> Result<usize> {
        complete(&self.launches()).await
    }
}
