//! Keeps the coordinator's log on etcd, and decides which coordinator owns it. See protocol.md, section 14.
//!
//! etcd is the commit point and holds the recent batches. History would not fit there, so each [`Member`] applies the
//! committed batches to a [`Replica`] on its own disk. The owner has the leadership, a [`Tenure`], which is the journal's `Image`.
//!
//! Ownership rests on plain transactions, not on etcd's leases or watches: a lease is extended whenever etcd elects a
//! leader, and a watch breaks at a compaction. Leases serve only as the heartbeat of an idle cluster.

mod announce;
mod copy;
mod doubt;
mod error;
mod etcd;
mod lacks;
mod log;
mod member;
mod probe;
mod pulse;
mod replica;
mod settings;
mod space;
mod space_watch;
mod standby;
mod start;
mod upkeep;
mod view;
mod wire;

pub use copy::Copier;
pub use error::Error;
pub use lacks::{Access, Databases};
pub use member::{About, Member, Tenure};
pub use probe::Probe;
pub use replica::{REPLICA_ROLE, Replica, is_replica};
pub use settings::Settings;
pub use standby::Follower;

fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

fn random() -> Result<u64, Error> {
    getrandom::u64().map_err(|error| {
        Error::Settings(format!(
            "the operating system's random number generator failed: {error}"
        ))
    })
}
