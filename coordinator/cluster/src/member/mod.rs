//! Represents this coordinator in its cluster: its status, and what it knows of the other members.

mod leadership;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use covenant_net::Credentials;
use covenant_proto::v1::{ClusterMember, ClusterView, LackedDatabase, MemberRole};

use crate::log::{Log, Owner, Presence};
use crate::settings::given;
use crate::store::Space;
use crate::view::View;
use crate::witness::Witness;
use crate::{Databases, Error, Replica, Settings, lock};
pub use leadership::Tenure;

/// How long a member that stops waits for the store.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// A member's name, address and credentials.
#[derive(Clone, Debug)]
pub struct About {
    /// Its configured name.
    pub name: String,
    /// Where it listens.
    pub listen: SocketAddr,
    /// For its calls to other members.
    pub credentials: Credentials,
}

/// A member's concurrent tasks. Each can fail while the others work; for example, a full etcd still serves reads.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Task {
    Log,
    Announce,
    CheckAddress,
    Space,
    Fold,
}

/// One coordinator of a cluster.
pub struct Member {
    pub(crate) settings: Settings,
    pub(crate) address: String,
    pub(crate) credentials: Credentials,
    pub(crate) log: Log,
    /// Its copy of the journal.
    pub replica: Replica,
    pub(crate) view: Mutex<View>,
    pub(crate) presence: Mutex<Presence>,
    pub(crate) space: Mutex<Space>,
    /// The code and message of each problem with the store that needs an operator.
    pub(crate) store_problems: Mutex<Vec<(&'static str, String)>>,
    pub(crate) witness: Mutex<Witness>,
    /// The names that an operator has retired, until they are off the store's list of databases.
    pub(crate) retired: Mutex<BTreeSet<String>>,
    /// Wakes the task that announces it.
    pub(crate) changed: tokio::sync::Notify,
    /// Its latest attempt to take the log: the token, and the leadership if it succeeded.
    pub(crate) attempt: Mutex<(Option<u64>, Weak<Tenure>)>,
    problems: Mutex<BTreeMap<Task, (&'static str, String)>>,
    pub(crate) has_left: AtomicBool,
    /// It began without a replica and has not reached the log's end, so it cannot prove that the store has lost data.
    pub(crate) is_new: AtomicBool,
    /// Whether the store's settings have been checked.
    pub(crate) limits_fit: AtomicBool,
}

impl Member {
    /// Builds a member whose background tasks are not running yet.
    pub(crate) fn unstarted(
        settings: &Settings,
        about: About,
        replica: impl FnOnce() -> Result<Replica, Error>,
    ) -> Result<Self, Error> {
        let address = address(settings, &about)?;
        let presence = Presence {
            name: about.name,
            process: crate::random()?,
            address: address.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            reads_pulses: true,
            answers_doubts: !settings.wait_for_lease,
            ..Presence::default()
        };
        let (log, replica) = (Log::new(settings)?, replica()?);
        Ok(Self {
            is_new: replica.cursor().is_none().into(),
            log,
            replica,
            settings: settings.clone(),
            address,
            credentials: about.credentials,
            view: Mutex::default(),
            presence: presence.into(),
            space: Mutex::default(),
            store_problems: Mutex::default(),
            witness: Mutex::default(),
            retired: Mutex::default(),
            changed: tokio::sync::Notify::new(),
            attempt: Mutex::default(),
            problems: Mutex::default(),
            has_left: AtomicBool::new(false),
            limits_fit: AtomicBool::new(false),
        })
    }

    /// The member's leadership, unless that has ended by this process's clock.
    pub fn tenure(&self) -> Option<Arc<Tenure>> {
        let leadership = lock(&self.attempt).1.upgrade();
        leadership.filter(|leadership| leadership.lasts())
    }

    /// The address of the owner, if that is another member.
    pub fn other_owner(&self) -> Option<String> {
        let view = lock(&self.view);
        let is_here = view.state.change().is_none();
        let named = || view.state.owner.as_ref().filter(|_| is_here)?.released_to.clone();
        let owner = view.owner().map(|owner| owner.address.clone()).or_else(named);
        owner.filter(|address| *address != self.address && !address.is_empty())
    }

    /// The cluster, as this member last saw it.
    pub fn cluster(&self) -> ClusterView {
        let (space, view) = (self.space(), lock(&self.view));
        ClusterView {
            log: self.log.url.clone(),
            term: view.state.owner.as_ref().map_or(0, |owner| owner.term),
            members: view.members.values().map(|seen| view.show(seen)).collect(),
            kept_bytes: view.kept_bytes(),
            max_kept_bytes: self.settings.max_kept_bytes(),
            problem: self
                .problem()
                .map(|(code, why)| format!("{code}: {why}"))
                .unwrap_or_default(),
            answered_by: self.address.clone(),
            database_bytes: space.bytes,
            database_used_bytes: space.used_bytes,
            quota_bytes: space.quota_bytes,
        }
    }

    pub(crate) fn space(&self) -> Space {
        *lock(&self.space)
    }

    /// The code and message of each problem with the store, such as its size.
    pub fn store_problems(&self) -> Vec<(&'static str, String)> {
        let own = lock(&self.presence).clone();
        let (mut problems, view) = (lock(&self.store_problems).clone(), lock(&self.view));
        for one in view
            .live_beside(&self.address)
            .map(|seen| &seen.presence)
            .chain([&own])
        {
            problems.extend(one.login_failure.iter().map(|why| {
                let why = format!(
                    "{} cannot log in to the log's database again, and stops working when its connections end: {why}",
                    one.name
                );
                ("LOG_LOGIN_FAILS", why)
            }));
        }
        problems
    }

    /// Whether the log is in PostgreSQL.
    pub fn is_on_postgres(&self) -> bool {
        self.settings.is_postgres()
    }

    /// The databases whose agents this member runs.
    pub(crate) fn database_names(&self) -> Vec<String> {
        lock(&self.presence)
            .databases
            .iter()
            .flat_map(Databases::keys)
            .cloned()
            .collect()
    }

    /// The other members that can take over: first those that lack the fewest databases, and then the least behind.
    pub fn standbys(&self) -> Vec<ClusterMember> {
        let mut members = self.cluster().members;
        members.retain(|one| one.role() == MemberRole::Standby && one.address != self.address);
        let view = lock(&self.view);
        members.sort_by_key(|one| (view.rank(&one.address), one.behind_bytes));
        members
    }

    /// Tells the cluster what the tests of this member's databases have found.
    pub fn report_databases(&self, databases: Databases) {
        let databases = Some(databases);
        let mut presence = lock(&self.presence);
        if presence.databases != databases {
            presence.databases = databases;
            self.changed.notify_one();
        }
    }

    /// The databases that the live members other than the owner lack.
    pub fn lacked_databases(&self) -> Vec<LackedDatabase> {
        let view = lock(&self.view);
        let standbys = view.live_beside(view.owner().map_or("", |owner| &owner.address));
        let lacked = standbys.flat_map(|seen| {
            let Presence { name, address, .. } = &seen.presence;
            view.lacked_by(address).into_iter().map(|one| LackedDatabase {
                standby: name.clone(),
                address: address.clone(),
                ..one
            })
        });
        lacked.collect()
    }

    /// The other live members' warnings about certificates that expire soon.
    pub fn expiring_certificates(&self) -> Vec<String> {
        let view = lock(&self.view);
        let others = view.live_beside(&self.address);
        others.filter_map(|seen| seen.presence.expiry.clone()).collect()
    }

    /// Whether its replica is at the log's end or close to it, and by how many bytes it is behind.
    pub fn progress(&self) -> (bool, u64) {
        let presence = lock(&self.presence);
        (presence.can_take_over, presence.behind_bytes)
    }

    /// The code and message of the member's current problem, if any.
    pub fn problem(&self) -> Option<(&'static str, String)> {
        let noted = lock(&self.problems).values().next().cloned();
        noted.or_else(|| self.own_problem().map(|(code, why)| (code, why.to_owned())))
    }

    /// Why the member must hand the log over at once. With a full disk, it first finishes its open work instead.
    pub(crate) fn unfitness(&self) -> Option<(&'static str, &'static str)> {
        if let Some(code) = self.credentials.lapse() {
            return Some((code, "clients refuse its certificate; give it a new one"));
        }
        if self.replica.is_gone() {
            return Some((
                "DATA_DIRECTORY",
                "its directory was deleted or replaced; take a backup now, or start a standby",
            ));
        }
        let hangs = self.replica.hangs(self.settings.lease());
        hangs.then_some(("DATA_DIRECTORY", "a write to its disk hangs; check the disk"))
    }

    pub(crate) fn own_problem(&self) -> Option<(&'static str, &'static str)> {
        let full = || {
            self.replica
                .is_full()
                .then_some(("DISK_FULL", "its disk is full; free some space"))
        };
        self.unfitness().or_else(full)
    }

    /// Waits after a release, for at most two seconds, and returns whether another member has taken the log.
    pub async fn is_taken_over(&self) -> bool {
        let is_other = |owner: Owner| owner.address != self.address;
        let taken = async {
            while !self
                .log
                .read(None)
                .await
                .is_ok_and(|state| state.owner.is_some_and(is_other))
            {
                tokio::time::sleep(LEAVE_TIMEOUT / 20).await;
            }
        };
        tokio::time::timeout(2 * LEAVE_TIMEOUT, taken).await.is_ok()
    }

    /// Keeps a task's last result for the status, and logs when its kind changes.
    pub(crate) fn note(&self, task: Task, error: Option<&Error>) {
        let mut problems = lock(&self.problems);
        match error {
            Some(error) => {
                match error {
                    _ if problems.values().any(|(code, _)| *code == error.code()) => {}
                    // Every member of a new cluster waits for its log for a moment.
                    Error::NoLog(_) => tracing::warn!(code = error.code(), "{error}"),
                    _ => tracing::error!(code = error.code(), "{error}"),
                }
                problems.insert(task, (error.code(), error.to_string()));
            }
            None if problems.remove(&task).is_some() && problems.is_empty() => {
                tracing::info!("the log can be used again")
            }
            None => {}
        }
    }

    /// Ends [`Member::stand_by`], and removes this member from the store's list.
    pub async fn leave(&self) {
        self.has_left.store(true, Ordering::Release);
        // If this fails, the other members show this one as disconnected.
        let _ = tokio::time::timeout(LEAVE_TIMEOUT, self.log.forget(&self.address)).await;
    }
}

impl About {
    /// The URL at which clients and the other members reach this one.
    ///
    /// # Errors
    /// [`Error::Settings`], if `cluster.advertise` is wrong or missing.
    pub fn address(&self, settings: &Settings) -> Result<String, Error> {
        address(settings, self)
    }
}

fn address(settings: &Settings, about: &About) -> Result<String, Error> {
    let scheme = about.credentials.certificate().map_or("http", |_| "https");
    let way = format!(
        "give --advertise {scheme}://HOST:PORT with the address at which other machines reach this \
         coordinator"
    );
    let Some(address) = given(&settings.advertise) else {
        if about.listen.ip().is_unspecified() {
            return Err(Error::Settings(format!(
                "other machines cannot connect to {}; {way}",
                about.listen
            )));
        }
        return Ok(format!("{scheme}://{}", about.listen));
    };
    let is_url = |uri: http::Uri| {
        matches!(uri.scheme_str(), Some("http" | "https")) && uri.port().is_some() && uri.path() == "/"
    };
    if address.contains([',', '@']) || !address.parse().is_ok_and(is_url) {
        return Err(Error::Settings(format!(
            "cluster.advertise is not one URL with a port; {way}"
        )));
    }
    Ok(address.trim_end_matches('/').to_owned())
}
