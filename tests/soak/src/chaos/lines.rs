//! The connections to the coordinator that chaos can cut: through proxies, or between network namespaces.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::Result;
use tokio::sync::{Mutex, MutexGuard};

use super::plan::{Cut, Line, Who};
use super::replicas::Replicas;
use covenant_tests::Launch;
use covenant_tests::faults::hosts::Hosts;
use covenant_tests::faults::proxy::Proxy;

/// The number of lines that the callers share.
pub const CALLER_LINES: usize = 2;

/// Either each process has a host of its own, or all share one and each line has a proxy.
#[derive(Default)]
pub struct Lines {
    hosts: Option<Hosts>,
    proxies: BTreeMap<Line, Proxy>,
    turns: BTreeMap<Line, Mutex<()>>,
    /// On etcd, the proxies belong to the coordinators instead.
    pub replicas: Option<Replicas>,
}

impl Lines {
    /// Makes the hosts, or else proxies to the coordinator's address.
    pub async fn start(
        directory: &Path,
        participants: usize,
        as_hosts: bool,
        to: SocketAddr,
    ) -> Result<Self> {
        let mut lines = Self::default();
        let callers = (0..CALLER_LINES).map(Line::Callers);
        let all = callers.chain((0..participants).map(Line::Participant));
        let cuttable = all.clone().chain([Line::Coordinator]);
        lines.turns = cuttable.map(|line| (line, Mutex::new(()))).collect();
        if as_hosts {
            lines.hosts = Some(Hosts::join(directory, participants)?);
            return Ok(lines);
        }
        for line in all {
            lines.proxies.insert(line, Proxy::start(to).await?);
        }
        Ok(lines)
    }

    /// Moves a server to its host, if it has one.
    pub fn place(&self, who: Who, launch: Launch) -> Launch {
        match &self.hosts {
            Some(hosts) => launch.elsewhere(hosts.address(who), hosts.inside(who)),
            None => launch,
        }
    }

    /// The coordinator's address through this line.
    pub fn url(&self, line: Line) -> String {
        if let Some(replicas) = &self.replicas {
            return replicas.urls();
        }
        match &self.hosts {
            Some(hosts) => format!("http://{}", hosts.address(Who::Coordinator)),
            None => self.proxies[&line].url(),
        }
    }

    /// Waits until no other fault uses this line.
    pub async fn turn(&self, line: Line) -> MutexGuard<'_, ()> {
        self.turns[&line].lock().await
    }

    /// Begins or ends a cut.
    pub fn set(&self, line: Line, cut: Cut, is_cut: bool) -> Result<()> {
        match &self.hosts {
            Some(hosts) => hosts.set(line, cut, is_cut)?,
            None if is_cut => self.proxies[&line].cut(cut),
            None => self.proxies[&line].heal(cut),
        }
        Ok(())
    }

    /// How often cuts of this kind have hit traffic on this line.
    pub fn met(&self, line: Line, cut: Cut) -> Result<u64> {
        match &self.hosts {
            Some(hosts) => hosts.met(line, cut),
            None => Ok(self.proxies[&line].met()),
        }
    }

    /// What went through the proxies and what was lost between hosts, for the report.
    pub fn passed(&self) -> Result<serde_json::Value> {
        let passed = self.proxies.values().map(Proxy::passed);
        let (connections, bytes) = passed.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
        let lost = self.hosts.as_ref().map_or(Ok(0), Hosts::lost)?;
        Ok(serde_json::json!({"connections": connections, "bytes": bytes, "packets_lost": lost}))
    }
}
