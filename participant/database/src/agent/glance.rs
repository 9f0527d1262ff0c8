//! Takes a *glance*: asks a server, on one connection, which of all its databases have prepared transactions or lock
//! waits.
//!
//! The answer only wakes idle agents, and each then queries its own database. So it may name too many, and never too
//! few.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use covenant_agent::xa::Tag;
use covenant_rules::Lineage;
use tokio::time::Instant;

use crate::servers::connection::{Connection, in_time};
use crate::servers::mysql;
use crate::servers::prepared::Prepared;
use crate::{Database, Error};

/// The pause between two glances. A first deadlock is still broken within a second: MySQL and MariaDB round this up to
/// three slots of 150 ms, and need three more if the blocker is a prepared branch.
const PAUSE: Duration = Duration::from_millis(320);

/// Stands for every database, because MySQL and MariaDB do not say in which one a transaction was prepared.
const ANYWHERE: &str = "";

#[derive(Default, PartialEq)]
pub(crate) struct Glance {
    /// The agents that have a prepared branch.
    pub(crate) tags: BTreeSet<Tag>,
    /// The databases in which a transaction of another program or another log stays prepared.
    foreign: HashSet<String>,
    /// The databases in which a statement waits for a lock.
    pub(crate) waiting: HashSet<String>,
}

impl Glance {
    /// Whether a sweep of this agent would find something.
    pub(crate) fn has_prepared(&self, tag: Tag, database: &str) -> bool {
        self.tags.contains(&tag) || self.foreign.contains(database) || self.foreign.contains(ANYWHERE)
    }
}

/// What the agent that takes the glances for a server remembers between two of them.
pub(crate) struct Glances {
    log: Lineage,
    with_waits: bool,
    of_mysql: Option<mysql::Waits>,
    has_begun: bool,
    /// The glances since the last one that listed the prepared transactions. That is due at 0.
    count: u32,
    /// The prepared transactions of other programs and logs in the last list. One counts only if it is listed twice.
    listed: HashSet<String>,
}

impl Glances {
    pub(crate) async fn start(
        connection: &mut Connection,
        database: &Database,
        log: Lineage,
        with_waits: bool,
    ) -> Result<Self, Error> {
        let of_mysql = match (connection, database.mysql()) {
            (Connection::MySql(link), Some(address)) if with_waits => {
                Some(in_time(mysql::Waits::start(link, address)).await?)
            }
            _ => None,
        };
        Ok(Self {
            log,
            with_waits,
            of_mysql,
            has_begun: false,
            count: 0,
            listed: HashSet::new(),
        })
    }

    /// This agent takes over from another. Its first glance lists the prepared transactions, because it may be its only
    /// one.
    pub(crate) fn take_post(&mut self) {
        self.count = 0;
    }

    /// When the next glance is due.
    pub(crate) fn next(&self) -> Instant {
        // The first comes at once, so that the post soon passes all connections that a restart has broken.
        let wanted = Instant::now() + PAUSE * u32::from(self.has_begun);
        self.of_mysql
            .as_ref()
            .map_or(wanted, |waits| waits.next_look(wanted))
    }

    /// Takes a glance. If the server has refused to show the lock waits, that error comes with the rest of the result.
    pub(crate) async fn take(
        &mut self,
        connection: &mut Connection,
    ) -> Result<(Glance, Option<Error>), Error> {
        let (mut glance, mut refusal) = (Glance::default(), None);
        // The waits come first, because MySQL shows them only at the beginning of a slot.
        let waiting = match (&mut *connection, &mut self.of_mysql) {
            (Connection::Postgres(open), _) if self.with_waits => in_time(open.databases_with_waits()).await,
            (Connection::MySql(link), Some(waits)) => in_time(waits.schemas(link)).await,
            _ => Ok(Vec::new()),
        };
        match waiting {
            Err(error @ Error::Statement(_)) => refusal = Some(error),
            waiting => glance.waiting.extend(waiting?),
        }
        if self.count == 0 {
            self.list(connection, &mut glance).await?;
        }
        // So the prepared transactions are listed once in every second, as by a sweep.
        let glances_per_list = if self.of_mysql.is_some() { 2 } else { 3 };
        (self.has_begun, self.count) = (true, (self.count + 1) % glances_per_list);
        Ok((glance, refusal))
    }

    async fn list(&mut self, connection: &mut Connection, glance: &mut Glance) -> Result<(), Error> {
        let all = match connection {
            Connection::Postgres(open) => in_time(open.prepared_anywhere()).await?,
            Connection::MySql(_) => {
                let all = connection.all_prepared().await?.into_iter();
                all.map(|one| (ANYWHERE.to_owned(), one)).collect()
            }
        };
        let before = std::mem::take(&mut self.listed);
        for (database, prepared) in all {
            let foreign = match prepared {
                Prepared::Other(id) => Some(id),
                Prepared::Branch(id) => {
                    glance.tags.insert(id.tag);
                    (id.branch.log != self.log).then(|| id.to_string())
                }
            };
            // Most are finished within milliseconds.
            if foreign.as_ref().is_some_and(|id| before.contains(id)) {
                glance.foreign.insert(database);
            }
            self.listed.extend(foreign);
        }
        Ok(())
    }
}
