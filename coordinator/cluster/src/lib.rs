//! Keeps the coordinator's log in PostgreSQL or on etcd, and decides which coordinator owns it. See protocol.md,
//! section 14.
//!
//! That *store* is the commit point and holds the recent batches. Each [`Member`] applies the committed batches to a
//! [`Replica`] on its own disk. PostgreSQL also holds the history, which would not fit on etcd. The owner has the
//! leadership, a [`Tenure`], which is the journal's `Image`.
//!
//! Ownership rests on plain transactions. An etcd lease is extended whenever etcd elects a leader, a watch breaks at a
//! compaction, and an advisory lock fails behind a pooler and misses a frozen owner.

mod accidents;
mod announce;
mod channel;
mod copy;
mod doubt;
mod end;
mod error;
mod fitness;
mod fold;
mod health;
mod lacks;
mod log;
mod member;
mod probe;
mod replica;
mod settings;
mod standby;
mod start;
mod store;
mod upkeep;
mod view;
mod witness;

pub use accidents::Acceptance;
pub use copy::Copier;
pub use end::LogEnd;
pub use error::Error;
pub(crate) use lacks::Identities;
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
