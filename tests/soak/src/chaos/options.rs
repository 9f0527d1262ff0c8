//! The command line of a chaos run.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::builder::RangedU64ValueParser;
use clap::{Parser, ValueEnum};

use super::nodes::Kept;
use super::plan::Kind;
use crate::report::Format;

/// The maximum number of ids in a run, because the lists read at its end are bounded.
const MAX_ASKED: u64 = 900_000;

/// Run transfers, sagas and events through faults, and check that no money or event was lost, doubled or left held.
#[derive(Parser, Clone)]
#[command(after_help = "\
Without a fault flag all kinds but --restore are injected. --disk-full needs root and loop devices; --clock needs a C compiler.

With --namespaces the coordinator, each ledger and the callers are hosts of their own, in network namespaces, and --cut cuts
hosts from each other: one host from all (unplug), or what one host sends to another is lost and the other's packets arrive
(lose_up to the coordinator's host, lose_down from it); each for less than TCP repeats, and for longer than the keep-alive
of a session. A cut met something if the kernel counted packets that it lost. All packets are lost or none, and none comes
late, twice or in another order. Needs root and iproute2; nothing is left on the machine, however the run ends.

With --etcd three coordinators share three etcd members, and faults come one at a time: the owner is killed, paused past its
lease, cut from etcd or cut from everybody; etcd's leader is killed; a standby loses its directory. The run goes on until each
has hit something, and reports the longest time that a ledger held money.

With --restore that server is backed up during the load. When the other faults are over it is killed under load, and its
directory is taken away. Then the callers stop, and the run follows the runbook: it restores the backup and applies what the
commands propose. A restored coordinator starts no transaction for a minute. Each command's output is in repair-N.log.

With --databases the load is a bank on PostgreSQL and MariaDB, and on MySQL too with --mysql-bindir, through two services with
two replicas each. Services, agents, coordinators and databases are killed and paused at random times and at each step of a
transaction, and messages are lost, delayed and repeated. Add --etcd or --log-in-postgres for takeovers. A run of 5m must strike
before and after every step, and a run of 25m with every kind of fault there.
The seed also decides whose agent is inside the coordinator.

With --databases --etcd --takeovers, coordinators and etcd use TLS, and the library has its default settings. Events come one at a
time: the owner is killed, hands over, is frozen or is cut off, and an agent with a standby is killed, frozen or cut off. `status`
must be green after each. The run reports the longest time between two commits of one client, for each kind of event.

With --databases --accidents, each round has a failover to a synchronous or an asynchronous replica, a restored dump or snapshot, a lost
coordinator, or a clock jump. Whenever the books are then unbalanced, `status` must be red and `reconcile` must explain the difference
exactly. The effect that each caller was told is compared with the books too. Even the shortest run has each accident once.
With --log-in-postgres, two coordinators keep their log in the database of the orders, and it goes back together with them.

Exit codes: 0 every claim holds; 1 a claim does not hold: the data is kept and the line says where; 3 nothing is violated,
but a kind of fault or a claim met nothing; 70 not carried through.")]
pub struct Options {
    /// The seed for the fault plan and the callers' transactions.
    #[arg(long, default_value_t = 7)]
    pub seed: u64,
    /// How long the load lasts after any warm-up, e.g. 60s or 30m; at least 1s.
    #[arg(long, default_value = "60s", value_parser = duration)]
    pub duration: Duration,
    /// The number of ledgers.
    #[arg(long, default_value_t = 3, value_parser = RangedU64ValueParser::<usize>::new().range(2..=16))]
    pub participants: usize,
    /// The storage of each ledger; the list is repeated as needed.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "sled")]
    ledgers: Vec<Kept>,
    /// Kill processes: all kinds of them, or those named.
    #[arg(long, value_enum, value_delimiter = ',', num_args = 0.., require_equals = false)]
    kill: Option<Vec<Victim>>,
    /// Stop processes for a while.
    #[arg(long)]
    pause: bool,
    /// Cut connections.
    #[arg(long)]
    cut: bool,
    /// Fill disks.
    #[arg(long)]
    disk_full: bool,
    /// Step wall clocks.
    #[arg(long)]
    clock: bool,
    /// Lose this server, restore it from a backup, and apply what the commands propose.
    #[arg(long, value_enum, conflicts_with_all = ["namespaces", "etcd"])]
    pub restore: Option<Restored>,
    /// Give each process its own simulated host, and make cuts between hosts.
    #[arg(long)]
    pub namespaces: bool,
    /// Run three coordinators on etcd, and make them take over from each other.
    #[arg(long, group = "store", conflicts_with_all = ["kill", "pause", "cut", "disk_full", "clock", "namespaces"])]
    pub etcd: bool,
    /// With --databases, run those three coordinators on a PostgreSQL server instead.
    #[arg(long, group = "store", requires = "databases")]
    pub log_in_postgres: bool,
    /// Run a bank on the applications' own SQL instead of the ledgers.
    #[arg(long, conflicts_with_all = ["kill", "pause", "cut", "disk_full", "clock", "namespaces", "restore", "participants", "ledgers", "callers", "margin_ms"])]
    pub databases: bool,
    /// With --databases, cause failovers, restores, lost hosts and clock jumps instead, and repair them as the runbook says.
    #[arg(long, requires = "databases", conflicts_with_all = ["etcd", "takeovers"])]
    pub accidents: bool,
    /// With --databases and a shared log, replace the owner and an agent this often in each way, and measure the stalls.
    #[arg(long, value_name = "TIMES", requires_all = ["databases", "store"], conflicts_with = "duration", value_parser = RangedU64ValueParser::<usize>::new().range(1..=200))]
    pub takeovers: Option<usize>,
    /// With --databases, also use the MySQL server in this directory.
    #[arg(long, env = "MYSQL_BINDIR", value_name = "DIR")]
    pub mysql_bindir: Option<PathBuf>,
    /// The run fails if a branch stays prepared for this long after its deadline and the return of everything.
    #[arg(long, requires = "databases", default_value_t = 5_000, value_parser = clap::value_parser!(u64).range(..=600_000))]
    pub prepared_margin_ms: u64,
    /// The owner's lease.
    #[arg(long, requires = "store", default_value_t = 5_000, value_parser = clap::value_parser!(u64).range(1_000..=30_000))]
    pub lease_ms: u64,
    /// The run fails if money is held for this much longer than the lease.
    #[arg(long, requires = "etcd", default_value_t = 2_000, value_parser = clap::value_parser!(u64).range(..=600_000))]
    pub margin_ms: u64,
    /// Test this program instead of building one.
    #[arg(long, value_name = "PATH")]
    pub covenant: Option<PathBuf>,
    /// The number of callers.
    #[arg(long, default_value_t = 16, value_parser = RangedU64ValueParser::<usize>::new().range(1..=1_000))]
    pub callers: usize,
    /// The maximum number of ids per second, over all callers; 10 by default with --databases.
    #[arg(long, default_value_t = 400, default_value_if("databases", "true", "10"), value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub rate: u64,
    /// How to print the report.
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    pub output: Format,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Victim {
    Coordinator,
    Participant,
    Database,
    Service,
}

/// The server that is restored from a backup.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Restored {
    /// The coordinator.
    Coordinator,
    /// One of the ledgers on sled.
    Ledger,
}

fn duration(text: &str) -> Result<Duration, String> {
    match covenant_kit::parse::duration(text)? {
        whole if whole.subsec_nanos() == 0 && whole <= Duration::from_hours(24) => Ok(whole),
        _ => Err("give whole seconds from 1s to 1d, such as 60s or 30m".to_owned()),
    }
}

impl Options {
    /// Refuses flags that do not fit together.
    pub(super) fn validate(&self) -> Result<()> {
        let kills_database = self.kill.iter().flatten().any(|who| *who == Victim::Database);
        ensure!(
            !kills_database || self.ledgers.contains(&Kept::Postgres),
            "--kill database needs a ledger that is kept in one: --ledgers sled,postgres"
        );
        ensure!(
            self.restore != Some(Restored::Ledger) || self.kept().contains(&Kept::Sled),
            "--restore ledger needs a ledger on sled, because the others are backed up by their database's tools"
        );
        let most = self.rate.saturating_mul(self.duration.as_secs());
        ensure!(
            most <= MAX_ASKED,
            "--rate times --duration is {most} ids; the bound is {MAX_ASKED}: give a lower --rate"
        );
        Ok(())
    }

    /// The storage of each ledger.
    pub fn kept(&self) -> Vec<Kept> {
        Vec::from_iter(self.ledgers.iter().copied().cycle().take(self.participants))
    }

    /// The kinds of faults to inject.
    pub fn kinds(&self) -> Vec<Kind> {
        let killed = |victim| {
            self.kill
                .as_ref()
                .is_some_and(|named| named.is_empty() || named.contains(&victim))
        };
        let has_database = self.ledgers.contains(&Kept::Postgres);
        let possible = Kind::ALL
            .into_iter()
            .filter(|kind| has_database || *kind != Kind::KillDatabase);
        let chosen: Vec<Kind> = possible
            .clone()
            .filter(|kind| match kind {
                Kind::KillCoordinator => killed(Victim::Coordinator),
                Kind::KillParticipant => killed(Victim::Participant),
                Kind::KillDatabase => killed(Victim::Database),
                Kind::KillService => killed(Victim::Service),
                Kind::Pause => self.pause,
                Kind::Cut => self.cut,
                Kind::DiskFull => self.disk_full,
                Kind::Clock => self.clock,
            })
            .collect();
        if chosen.is_empty() && !self.etcd && !self.databases && self.restore.is_none() {
            return possible.collect();
        }
        chosen
    }

    /// The command that repeats the run.
    pub(super) fn command() -> String {
        let words: Vec<String> = std::env::args().skip(1).collect();
        let profile = if cfg!(debug_assertions) { "" } else { "--release " };
        format!(
            "cargo run {profile}-p covenant-soak --bin chaos -- {}",
            words.join(" ")
        )
    }
}
