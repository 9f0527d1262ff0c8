//! Keeps the requests that wait for a database's agent, and the agents' questions that wait for a request.
//!
//! A request is given out once, and only the agent that was asked can answer it. Nothing is stored.

use std::collections::BTreeMap;

use covenant_losses::MAX_DATABASES;
use covenant_proto::v1::DatabaseEvidence;
pub(crate) use covenant_proto::v1::TakeLookupResponse as Lookup;
use covenant_rules::Name;
use tokio::sync::oneshot;
use tonic::Status;

use crate::refusal;

/// The most requests that wait for all agents together.
const MAX_LOOKUPS: usize = 2 * MAX_DATABASES;

struct Waiting {
    number: u64,
    /// `None` once the agent has taken it.
    lookup: Option<Lookup>,
    asker: oneshot::Sender<DatabaseEvidence>,
}

#[derive(Default)]
pub(crate) struct Lookups {
    /// By database, and then in their order.
    waiting: BTreeMap<(Name, u64), Waiting>,
    added: u64,
    /// Dropping one makes its agent ask again.
    takers: BTreeMap<Name, oneshot::Sender<()>>,
}

impl Lookups {
    /// Returns where the answer will arrive. Dropping that withdraws the request, unless the agent has it already.
    pub(crate) fn add(
        &mut self,
        database: Name,
        lookup: Lookup,
    ) -> Result<oneshot::Receiver<DatabaseEvidence>, Status> {
        if self.waiting.len() >= MAX_LOOKUPS {
            let why = "too many requests are waiting for the databases' agents";
            return Err(refusal::exhausted("MAX_LOOKUPS", MAX_LOOKUPS, why));
        }
        // A random number keeps an answer to an earlier coordinator process from being taken for this one's.
        let (number, (asker, answer)) = (covenant_trace::new_span_id(), oneshot::channel());
        let lookup = Some(Lookup { number, ..lookup });
        self.takers.remove(&database);
        self.added += 1;
        let waiting = Waiting {
            number,
            lookup,
            asker,
        };
        self.waiting.insert((database, self.added), waiting);
        Ok(answer)
    }

    fn of(&mut self, database: &Name) -> impl Iterator<Item = (&(Name, u64), &mut Waiting)> {
        (self.waiting).range_mut((database.clone(), 0)..=(database.clone(), u64::MAX))
    }

    pub(crate) fn take(&mut self, database: &Name) -> Option<Lookup> {
        let mut own = self.of(database).filter(|(_, one)| !one.asker.is_closed());
        own.find_map(|(_, one)| one.lookup.take())
    }

    /// The result completes when a request is added for this database. Beyond the limit it does so at once.
    pub(crate) fn wait(&mut self, database: Name) -> oneshot::Receiver<()> {
        let (taker, added) = oneshot::channel();
        if self.takers.len() < MAX_LOOKUPS {
            self.takers.insert(database, taker);
        }
        added
    }

    /// Passes an answer on. It is ignored if it is late, repeated, or from an agent that was not asked.
    pub(crate) fn answered(&mut self, database: &Name, number: u64, evidence: DatabaseEvidence) {
        let place =
            (self.of(database)).find_map(|(place, one)| (one.number == number).then(|| place.clone()));
        if let Some(one) = place.and_then(|place| self.waiting.remove(&place)) {
            // The asker may have given up.
            let _ = one.asker.send(evidence);
        }
    }

    /// Forgets what nobody waits for any more.
    pub(crate) fn tick(&mut self) {
        self.waiting.retain(|_, one| !one.asker.is_closed());
        self.takers.retain(|_, one| !one.is_closed());
    }
}
