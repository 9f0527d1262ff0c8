//! Serves the requests of callers, services and operators. A reply waits until the state that it shows is durable.

use covenant_proto::log::v1::SagaStart;
use prost::Message;

use crate::{Ask, Effect, Machine, Refusal, Saga, SagaId, SagaRecord};

impl Machine {
    pub(crate) fn request(&mut self, request: u64, id: &SagaId, ended: Option<SagaRecord>, ask: Ask) {
        // Load an ended saga, because a late completion may reopen it.
        if let Some(record) = ended.filter(|_| !self.open.contains_key(id)) {
            self.insert(id, record, None);
        }
        let result = match ask {
            Ask::Start(start) if !self.open.contains_key(id) => Some(self.begin(id, *start, |_| ())),
            Ask::Recover(start) if !self.open.contains_key(id) => {
                Some(self.begin(id, *start, Saga::lose_history))
            }
            ask => self.change(id, true, |saga| match ask {
                Ask::Start(start) | Ask::Recover(start)
                    if start.definition == saga.start.definition || saga.steps().is_empty() =>
                {
                    Ok(())
                }
                Ask::Start(_) | Ask::Recover(_) => Err(Refusal::OtherDefinition),
                Ask::Cancel(reason) => saga.cancel(&reason),
                Ask::Complete(key, answer) => saga.complete(&key, answer.into()),
                Ask::Order(order) => saga.run_command(&order).map(drop),
            }),
        };
        let entry = self.open.get(id);
        let record = entry.map(|entry| entry.latest.clone()).ok_or(Refusal::NotFound);
        let reply = Effect::Reply(request, result.unwrap_or(Ok(())).and(record));
        self.after(entry.map_or(0, |entry| entry.number), reply);
        self.remove_if_ended(id);
    }

    fn begin(&mut self, id: &SagaId, mut start: SagaStart, first: fn(&mut Saga)) -> Result<(), Refusal> {
        if self.open.len() >= self.limits.max_open {
            return Err(Refusal::Full("sagas.max_open", self.limits.max_open));
        }
        if self.bytes >= self.limits.max_open_bytes {
            return Err(Refusal::Full("sagas.max_open_bytes", self.limits.max_open_bytes));
        }
        start.started_unix_ms = self.now;
        let record = SagaRecord {
            start: start.encode_to_vec().into(),
            ..SagaRecord::default()
        };
        self.insert(id, record, Some(Box::new(Saga::new(id.clone(), start))));
        self.counts.started += 1;
        self.change(id, true, first);
        Ok(())
    }
}
