//! Sends the requests of sagas' HTTP steps beside the loop, and ensures that each try gets exactly one answer.
//!
//! Each service has its own connections and its own queue, so a slow one delays only the sagas that wait for it.

mod body;
mod exchange;
mod oauth;
mod permit;
mod renewal;
mod secrets;
mod settings;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use covenant_cluster::Tenure;
use covenant_proto::v1::TraceContext;
use covenant_saga::http::{Call, DEFAULT_TIMEOUT_MS};
use covenant_saga::{Answer, Key};
use tokio::sync::Semaphore;
use tokio::task::{Id, JoinError, JoinSet};

use exchange::Exchange;
use permit::Permit;
pub use settings::{HttpService, HttpServices};

/// The most tries that wait for a free connection to one service.
const MAX_QUEUED: usize = 10_000;

/// A try that has no answer yet. `T` is what its sender wants back with the answer.
struct Pending<T> {
    service: String,
    own: T,
}

/// The tries that are under way. Dropping it ends them.
pub(crate) struct HttpSteps<T> {
    pub(crate) services: HttpServices,
    leadership: Option<Arc<Tenure>>,
    /// For each service that was called: its free connections, and how many tries have no answer.
    loads: BTreeMap<String, (Arc<Semaphore>, usize)>,
    tasks: JoinSet<Answer>,
    pending: HashMap<Id, Pending<T>>,
}

impl<T> HttpSteps<T> {
    pub(crate) fn new(services: HttpServices, leadership: Option<Arc<Tenure>>) -> Self {
        Self {
            services,
            leadership,
            loads: BTreeMap::new(),
            tasks: JoinSet::new(),
            pending: HashMap::new(),
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Begins a try. The error returns `own`, and says why nothing is sent.
    pub(crate) fn send(
        &mut self,
        call: Call,
        key: &Key,
        timeout_ms: u64,
        trace: Option<TraceContext>,
        own: T,
    ) -> Result<(), (T, String)> {
        let (name, request) = (call.service, call.request);
        let Some(service) = self.services.0.get(&name).cloned() else {
            let why = format!("this coordinator has no HTTP service {name}; add it to --http-services");
            return Err((own, why));
        };
        let new = || (Arc::new(Semaphore::new(service.max_requests)), 0);
        let (connections, unanswered) = self.loads.entry(name.clone()).or_insert_with(new);
        if *unanswered >= service.max_requests + MAX_QUEUED {
            let why = format!("{name} cannot keep up: {unanswered} requests are unanswered");
            return Err((own, why));
        }
        *unanswered += 1;
        let (connections, leadership) = (Arc::clone(connections), self.leadership.clone());
        let exchange = Exchange {
            name: name.clone(),
            key: key.to_string(),
            request,
            timeout: Duration::from_millis(if timeout_ms == 0 {
                DEFAULT_TIMEOUT_MS
            } else {
                timeout_ms
            }),
            trace,
        };
        let task = self.tasks.spawn(async move {
            let Ok(_connection) = tokio::time::timeout(exchange.timeout, connections.acquire()).await else {
                let (name, most) = (exchange.name, service.max_requests);
                let why = format!("{name} cannot keep up: all {most} connections (max_requests) stayed busy");
                return Answer::NotDone(why, None);
            };
            // The next owner counts the grace period from its takeover, so nothing may leave after that.
            let permit = Permit::new(exchange.timeout, move || {
                leadership.as_ref().is_none_or(|leadership| leadership.lasts())
            });
            exchange.run(&service, &permit).await
        });
        self.pending.insert(task.id(), Pending { service: name, own });
        Ok(())
    }

    /// Waits for answers, and returns at most `most` of them, each with its service. It is safe to cancel.
    pub(crate) async fn answers(&mut self, most: usize) -> Vec<(String, T, Answer)> {
        let Some(first) = self.tasks.join_next_with_id().await else {
            return std::future::pending().await;
        };
        let more = std::iter::from_fn(|| self.tasks.try_join_next_with_id());
        let ended = Vec::from_iter([first].into_iter().chain(more).take(most));
        ended.into_iter().filter_map(|one| self.end(one)).collect()
    }

    fn end(&mut self, ended: Result<(Id, Answer), JoinError>) -> Option<(String, T, Answer)> {
        let (id, answer) = ended.unwrap_or_else(|error| (error.id(), Answer::Unknown(error.to_string())));
        let Pending { service, own } = self.pending.remove(&id)?;
        self.loads.get_mut(&service)?.1 -= 1;
        Some((service, own, answer))
    }
}
