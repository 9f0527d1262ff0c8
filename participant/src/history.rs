//! Answers the coordinator's questions about the steps of sagas that took effect here (history.proto).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use covenant_net::Dialer;
use covenant_proto::v1::history_service_client::HistoryServiceClient;
use covenant_proto::v1::{AnswerHistoryRequest, HistoryQuestion, HistoryRecord, HistoryState};
use covenant_rules::Name;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::Resource;

/// The most questions that wait. The coordinator has no more than this outstanding.
const MAX_QUESTIONS: usize = 256;
/// The most questions that the resource works on at a time, so that branches still get connections.
const QUESTIONS_AT_ONCE: usize = 2;
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// Answers on one session's connection. Dropping it abandons the unanswered questions.
pub(crate) struct Answerer {
    name: Name,
    client: HistoryServiceClient<Channel>,
    dialer: Dialer,
    turns: Arc<Semaphore>,
    tasks: JoinSet<()>,
}

impl Answerer {
    pub(crate) fn new(name: Name, channel: Channel, dialer: Dialer) -> Self {
        Self {
            name,
            client: HistoryServiceClient::new(channel),
            dialer,
            turns: Arc::new(Semaphore::new(QUESTIONS_AT_ONCE)),
            tasks: JoinSet::new(),
        }
    }

    pub(crate) fn answer(&mut self, resource: &Arc<impl Resource>, question: HistoryQuestion) {
        while self.tasks.try_join_next().is_some() {}
        if self.tasks.len() >= MAX_QUESTIONS {
            return;
        }
        let mut request = self.dialer.request(AnswerHistoryRequest {
            participant: self.name.as_str().into(),
            number: question.number,
            ..AnswerHistoryRequest::default()
        });
        let (resource, turns, mut client) =
            (Arc::clone(resource), Arc::clone(&self.turns), self.client.clone());
        self.tasks.spawn(async move {
            let _turn = turns.acquire().await;
            match records(&*resource, &question).await {
                Ok(records) => request.get_mut().records = records,
                Err(why) => request.get_mut().error = why,
            }
            // If the answer is lost, the coordinator tells the operator.
            let _ = timeout(SEND_TIMEOUT, client.answer_history(request)).await;
        });
    }
}

async fn records(resource: &impl Resource, question: &HistoryQuestion) -> Result<Vec<HistoryRecord>, String> {
    let (prefix, after, limit) = (&*question.prefix, &*question.after, question.limit as usize);
    // In this order, a branch that commits meanwhile is in at least one list.
    let in_doubt = resource.in_doubt().await.map_err(|error| error.report())?;
    let committed = resource.committed(prefix, after, limit).await;
    let committed = committed.map_err(|error| error.report())?;
    let committed = committed.ok_or("it does not list its commits")?;
    let in_doubt = in_doubt
        .iter()
        .map(|one| (one.transaction_id.as_str(), (HistoryState::InDoubt, None)));
    let committed = committed
        .iter()
        .map(|one| (one.transaction_id.as_str(), (HistoryState::Done, one.time)));
    let asked = in_doubt.filter(|(id, _)| id.starts_with(prefix) && *id > after);
    let mut all = BTreeMap::new();
    all.extend(asked.chain(committed));
    let record = |(id, (state, time)): (&str, (HistoryState, Option<u64>))| HistoryRecord {
        id: id.into(),
        state: state.into(),
        time_unix_ms: time.unwrap_or(0),
        ..HistoryRecord::default()
    };
    Ok(all.into_iter().take(limit).map(record).collect())
}
