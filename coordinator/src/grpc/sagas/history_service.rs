//! HistoryService: takes the answers of participants, and lists what they remember.

use covenant_net::{Peer, Role};
use covenant_proto::v1::history_service_server::HistoryService;
use covenant_proto::v1::*;
use covenant_rules::MAX_ID_BYTES;
use covenant_saga::Key;
use tonic::{Code, Request, Response, Status};

use super::history_queries::{self, Asker, MAX_RECORDS, Source};
use super::saga_service::{SagaApi, at_most};
use crate::driver::Driver;
use crate::grpc::{Rpc, page};
use crate::refusal::{self, invalid, unreadable};

#[tonic::async_trait]
impl HistoryService for SagaApi {
    async fn answer_history(&self, request: Request<AnswerHistoryRequest>) -> Rpc<AnswerHistoryResponse> {
        Peer::of(&request).require_name(Role::Participant, &request.get_ref().participant)?;
        let take = move |driver: &mut Driver| {
            driver.sagas.questions.answered(request.into_inner());
            Ok(Response::new(AnswerHistoryResponse {}))
        };
        self.handle.call(take).await
    }

    async fn list_history(&self, request: Request<ListHistoryRequest>) -> Rpc<ListHistoryResponse> {
        let (handle, timeout) = (&self.handle, history_queries::timeout_for(request.metadata()));
        let via = Asker { handle, timeout };
        let request = request.into_inner();
        at_most("id_prefix", request.id_prefix.len(), MAX_ID_BYTES)?;
        if let Some(c) = request.id_prefix.chars().find(|c| !(' '..='~').contains(c)) {
            return Err(invalid(
                "id_prefix",
                format!("it has the character {c:?}; ids are printable ASCII"),
            ));
        }
        let mut sources = self.handle.call(|driver| Ok(driver.sources())).await?;
        if !request.participant.is_empty() {
            sources.retain(|one| one.name == request.participant);
            if sources.is_empty() {
                let why = format!(
                    "no participant or service named {:.128} ever joined",
                    request.participant
                );
                return Err(refusal::new(Code::NotFound, "PARTICIPANT_UNKNOWN", why));
            }
        }
        let from = parse_token(&request.page_token)?;
        sources.retain(|one| from.as_ref().is_none_or(|(first, _)| one >= first));
        let Some(source) = sources.first() else {
            return Ok(Response::new(ListHistoryResponse::default()));
        };
        let after = from
            .filter(|(first, _)| first == source)
            .map_or("", |(_, after)| after);
        let (mut records, unanswered) =
            match history_queries::ask(via, source, &request.id_prefix, after).await? {
                Ok(records) => (records, String::new()),
                Err(why) => (Vec::new(), why),
            };
        let next_page_token = match records.get(MAX_RECORDS - 1) {
            Some(last) => token(source, &last.id),
            None => sources.get(1).map(|next| token(next, "")).unwrap_or_default(),
        };
        if request.only_lost_sagas {
            records = self.handle.call(|driver| of_lost_sagas(driver, records)).await?;
        }
        Ok(page::answer(ListHistoryResponse {
            records,
            unanswered,
            next_page_token,
        }))
    }
}

fn token(source: &Source, after: &str) -> String {
    format!("{}/{}/{after}", source.name, source.is_service)
}

fn parse_token(token: &str) -> Result<Option<(Source, &str)>, Status> {
    if token.is_empty() {
        return Ok(None);
    }
    let parts = token.split_once('/').and_then(|(name, rest)| {
        let (is_service, after) = rest
            .split_once('/')
            .filter(|(_, after)| after.len() <= MAX_ID_BYTES)?;
        let (name, is_service) = (name.into(), is_service.parse().ok()?);
        Some((Source { name, is_service }, after))
    });
    parts
        .map(Some)
        .ok_or_else(|| invalid("page_token", "give the next_page_token of the previous page"))
}

/// Keeps the steps of sagas that the coordinator does not know. An older step may be of a saga that has simply expired.
fn of_lost_sagas(driver: &Driver, records: Vec<HistoryRecord>) -> Result<Vec<HistoryRecord>, Status> {
    let (sagas, mut lost) = (&driver.sagas, Vec::new());
    for record in records.into_iter().map(history_queries::as_step) {
        if let Some(key) = Key::parse(&record.id)
            && !(1..sagas.ended.retained_since()).contains(&record.time_unix_ms)
            && sagas.machine.latest(&key.saga).is_none()
            && sagas.get(&key.saga).map_err(unreadable)?.is_none()
        {
            lost.push(record);
        }
    }
    Ok(lost)
}
