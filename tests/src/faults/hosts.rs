//! Runs each process on its own simulated host, and cuts the network between hosts.
//!
//! A host is a network namespace linked to a bridge, which has its own namespace. The callers' host is this process, in
//! the private network made by [`super::private::enter`]. Namespaces are files in the run's directory and have no
//! machine-wide names.
//!
//! To unplug a host, its bridge port is taken down. To lose one direction only, the sender is given a wrong hardware
//! address for its peer, which the bridge forwards to a dead-end link (a *hole*). TCP sees neither: it retransmits, and
//! a connection survives if the cut ends before either side gives up.
//!
//! The kernel's counters show whether a cut hit any traffic: packets that reached the hole, and packets that the
//! unplugged host could not send.
//!
//! A cut loses all packets or none. It cannot delay, duplicate or reorder them.

use std::ffi::OsString;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use super::private;
use super::{Cut, Line, Who};
use crate::expect::Fields;
use crate::{Cmd, program};

/// The port of every server. It is below the ephemeral range.
const PORT: u16 = 7_400;

/// The last byte of each address in 192.0.2.x, a range reserved for documentation.
const COORDINATOR: u8 = 1;
const CALLERS: u8 = 2;
const FIRST_PARTICIPANT: u8 = 3;

/// Runs first in every namespace: disables IPv6, whose background traffic would be counted.
const QUIET: &str = "\
    for off in all default; do
        off=/proc/sys/net/ipv6/conf/$off/disable_ipv6
        test ! -e $off || echo 1 > $off
    done";

/// Creates a host's link. `$1` is the last byte of its address, `$2` the namespace of the bridge.
const JOIN: &str = "\
    ip link set dev lo up
    ip link add dev eth0 type veth peer name port$1 netns $2
    ip address add 192.0.2.$1/24 dev eth0
    ip link set dev eth0 up";

/// Creates the bridge. Multicast snooping is off, because it also causes background traffic.
const BRIDGE: &str = "\
    ip link add name bridge type bridge mcast_snooping 0
    ip link set dev bridge up";

/// Runs in the bridge's namespace: attaches a host's port and creates its hole, which gets only packets for the hole's
/// address.
const PLUG: &str = "\
    ip link set dev port$1 master bridge
    ip link set dev port$1 up
    ip link add dev hole$1 type veth peer name edge$1
    ip link set dev hole$1 up
    ip link set dev edge$1 master bridge
    bridge link set dev edge$1 learning off flood off mcast_flood off bcast_flood off
    bridge fdb add 02:00:00:00:00:$1 dev edge$1 master static
    ip link set dev edge$1 up";

/// A network namespace.
struct Namespace {
    /// The file that it is mounted on; `None` for this process's own namespace.
    mounted: Option<PathBuf>,
}

impl Namespace {
    fn new(directory: &Path, name: &str) -> Result<Self> {
        let file = directory.join(format!("{name}.net"));
        File::create(&file)?;
        program("unshare").arg(net(&file)).arg("true").output()?;
        Ok(Self { mounted: Some(file) })
    }

    /// The command prefix that runs a program in this namespace.
    fn inside(&self) -> Vec<OsString> {
        let enter = |mounted| vec!["nsenter".into(), net(mounted)];
        self.mounted.as_deref().map(enter).unwrap_or_default()
    }

    fn command(&self, line: &str) -> Cmd {
        program("env").args(self.inside()).words(line)
    }

    fn script(&self, script: &str, arguments: &[&str]) -> Result<()> {
        let shell = self.command("sh -e -c").args([script, "sh"]);
        shell.args(arguments).output().map(drop)
    }

    /// What the kernel counted at a link, e.g. `rx.packets`.
    fn counted(&self, link: &str, what: &str) -> Result<u64> {
        let shown = self.command("ip -json -stats link show dev").arg(link);
        Ok(shown.output()?.json()?[0]["stats64"].number(what)? as u64)
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        if let Some(mounted) = &self.mounted {
            // If this fails, the mount vanishes with the mount namespace.
            let _ = program("umount --lazy").arg(mounted).output();
        }
    }
}

/// All hosts, and the bridge between them.
pub struct Hosts {
    bridge: Namespace,
    callers: Namespace,
    coordinator: Namespace,
    participants: Vec<Namespace>,
}

impl Hosts {
    /// Creates and connects the hosts. Their namespace files go into `directory`.
    pub fn join(directory: &Path, participants: usize) -> Result<Self> {
        ensure!(
            private::has_entered()?,
            "hosts are made in a network of their own only"
        );
        let named = |number| Namespace::new(directory, &format!("participant{number}"));
        let hosts = Self {
            bridge: Namespace::new(directory, "bridge")?,
            callers: Namespace { mounted: None },
            coordinator: Namespace::new(directory, "coordinator")?,
            participants: (0..participants).map(named).collect::<Result<_>>()?,
        };
        hosts.bridge.script(QUIET, &[])?;
        hosts.bridge.script(BRIDGE, &[])?;
        let bridge = directory.join("bridge.net");
        let bridge = bridge.to_str().context("a path is text")?;
        let lines = (0..participants).map(Line::Participant);
        for line in lines.chain([Line::Coordinator, Line::Callers(0)]) {
            let (host, number) = hosts.far(line);
            let number = number.to_string();
            host.script(QUIET, &[])?;
            host.script(JOIN, &[&number, bridge])?;
            hosts.bridge.script(PLUG, &[&number])?;
        }
        Ok(hosts)
    }

    /// Where a process listens.
    pub fn address(&self, who: Who) -> SocketAddr {
        let line = match who {
            Who::Coordinator => Line::Coordinator,
            Who::Participant(number) => Line::Participant(number),
            Who::Service => Line::Callers(0),
        };
        (address(self.far(line).1), PORT).into()
    }

    /// The command prefix that runs a process on its host.
    pub fn inside(&self, who: Who) -> Vec<OsString> {
        match who {
            Who::Coordinator => self.coordinator.inside(),
            Who::Participant(number) => self.participants[number].inside(),
            Who::Service => self.callers.inside(),
        }
    }

    /// Begins a cut.
    pub fn cut(&self, line: Line, cut: Cut) -> Result<()> {
        self.set(line, cut, true)
    }

    /// Ends a cut.
    pub fn heal(&self, line: Line, cut: Cut) -> Result<()> {
        self.set(line, cut, false)
    }

    /// Makes or heals a cut.
    pub fn set(&self, line: Line, cut: Cut, is_cut: bool) -> Result<()> {
        let (host, number) = self.far(line);
        let (sender, to) = match cut {
            Cut::Unplug => {
                let state = if is_cut { "down" } else { "up" };
                return self
                    .bridge
                    .script(&format!("ip link set dev port{number} {state}"), &[]);
            }
            Cut::LoseUp if line != Line::Coordinator => (host, address(COORDINATOR)),
            Cut::LoseDown if line != Line::Coordinator => (&self.coordinator, address(number)),
            _ => bail!("{cut:?} of {line:?} is no cut between hosts"),
        };
        let divert =
            format!("ip neighbour replace {to} lladdr 02:00:00:00:00:{number} dev eth0 nud permanent");
        let restore = format!("ip neighbour del {to} dev eth0");
        sender.script(if is_cut { &divert } else { &restore }, &[])
    }

    /// The packets that such cuts of this line have lost so far.
    pub fn met(&self, line: Line, cut: Cut) -> Result<u64> {
        let (host, number) = self.far(line);
        match cut {
            Cut::Unplug => host.counted("eth0", "tx.dropped"),
            _ => self.bridge.counted(&format!("hole{number}"), "rx.packets"),
        }
    }

    /// The packets that all cuts have lost so far.
    pub fn lost(&self) -> Result<u64> {
        let lines = (0..self.participants.len()).map(Line::Participant);
        let lines = lines.chain([Line::Coordinator, Line::Callers(0)]);
        let lost = |line| Ok(self.met(line, Cut::Unplug)? + self.met(line, Cut::LoseUp)?);
        lines.map(lost).sum()
    }

    /// The host at the far end of a line from the coordinator, and the last byte of its address.
    fn far(&self, line: Line) -> (&Namespace, u8) {
        match line {
            Line::Coordinator => (&self.coordinator, COORDINATOR),
            Line::Callers(_) => (&self.callers, CALLERS),
            Line::Participant(number) => (&self.participants[number], FIRST_PARTICIPANT + number as u8),
        }
    }
}

fn address(last: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, last)
}

fn net(file: &Path) -> OsString {
    format!("--net={}", file.display()).into()
}
