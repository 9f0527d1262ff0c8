//! Asks the participants of a saga whose history is lost, and brings back a saga that only they remember (G14, G15).
//!
//! A saga is reported as not found only if all its own participants have answered.

use std::collections::BTreeSet;
use std::time::Duration;

use covenant_codec::Audited;
use covenant_proto::log::v1::SagaStart;
use covenant_proto::v1::{RecoverSagaRequest, RecoverSagaResponse, SagaDefinition};
use covenant_saga::{Ask, Memory, Saga, SagaRecord, check_record, http_services, recipients, request};
use tonic::{Code, Status};

use super::history_queries::{self, ANSWER_TIMEOUT, Asker, Source};
use super::saga_service::{Prepared, SagaApi, refused, saga_id};
use crate::clock::unix_millis;
use crate::driver::Driver;
use crate::grpc::convert;
use crate::grpc::databases::branch_lists;
use crate::grpc::operators::admin;
use crate::refusal::{self, invalid, unreadable};

/// Those who can be asked. An HTTP service cannot, and the saga machine allows for that (G19).
fn sources(definition: &SagaDefinition) -> BTreeSet<Source> {
    let steps = definition.steps.iter();
    let works = steps.flat_map(|step| step.forward.iter().chain(&step.undo));
    let of_work = |work| {
        recipients(work).map(move |name| Source {
            name: name.into(),
            is_service: work.action.is_some(),
        })
    };
    works
        .filter(|work| request(work).is_none())
        .flat_map(of_work)
        .collect()
}

/// That nobody remembers a saga means that it never ran only if all its own participants have answered.
fn not_remembered(id: &str, definition: &SagaDefinition, unanswered: &[String]) -> Status {
    let own = sources(definition);
    let is_own = |who: &&String| own.iter().any(|one| who.starts_with(&format!("{}: ", one.name)));
    match unanswered.iter().find(is_own) {
        None => {
            let why = format!("saga {id}: no participant remembers a step of it");
            refusal::new(Code::NotFound, "NOT_FOUND", why)
        }
        Some(who) => {
            let why = format!("saga {id} may have begun, but there is no answer from {who}");
            refusal::new(Code::FailedPrecondition, "PARTICIPANT_SILENT", why)
        }
    }
}

fn too_old(id: &str, has_http: bool) -> Status {
    let http = if has_http {
        "its HTTP services cannot be asked, and "
    } else {
        ""
    };
    let why = format!(
        "saga {id}: {http}no participant says that a step of it ran within the retention of sagas. If it ended long ago, a step could run \
         again; give --allow-old only if you know that it had not ended"
    );
    refusal::new(Code::FailedPrecondition, "SAGA_TOO_OLD", why)
}

impl SagaApi {
    /// What the saga's participants remember; `None` unless its history is lost.
    pub(super) async fn memory(
        &self,
        id: &str,
        saga: &Saga,
        timeout: Duration,
    ) -> Result<Option<Memory>, Status> {
        let stored = saga.start().definition.as_ref();
        let Some(definition) = stored.filter(|_| saga.has_lost_history()) else {
            return Ok(None);
        };
        let sources = Vec::from_iter(sources(definition));
        let asker = Asker {
            handle: &self.handle,
            timeout,
        };
        history_queries::recall(asker, id, &sources).await.map(Some)
    }

    pub(super) async fn recover(&self, request: RecoverSagaRequest) -> Result<RecoverSagaResponse, Status> {
        let id = saga_id(&request.saga_id)?;
        let by = admin::operator(&request.actor, &request.reason)?;
        let definition = covenant_saga::with_safe_repeats(request.definition.unwrap_or_default());
        covenant_saga::check(&definition).map_err(|why| invalid("definition", why))?;
        branch_lists::refuse_in_saga(&definition)?;
        let look = move |driver: &mut Driver| {
            let known = driver.sagas.get(&request.saga_id).map_err(unreadable)?;
            let retained_since = unix_millis().saturating_sub(driver.sagas.config.retention_ms);
            let retained_since = retained_since.max(driver.sagas.ended.retained_since());
            Ok((known.is_some(), driver.sources(), retained_since))
        };
        let (known, everybody, retained_since) = self.handle.call(look).await?;
        if known {
            return Ok(RecoverSagaResponse {
                known,
                remembered: Vec::new(),
            });
        }
        // Everybody is asked: a step at a participant that the definition lacks shows that it is the wrong definition.
        let mut asked = sources(&definition);
        asked.extend(everybody);
        let asker = Asker {
            handle: &self.handle,
            timeout: ANSWER_TIMEOUT,
        };
        let memory = history_queries::recall(asker, &id, &Vec::from_iter(asked)).await?;
        let (records, unanswered) = (memory.records, memory.unanswered);
        for record in &records {
            check_record(&definition.steps, record).map_err(|why| refused(&id, &why))?;
        }
        // That nobody remembers an HTTP step does not mean that it did not run.
        let has_http = http_services(&definition).next().is_some();
        if records.is_empty() && !has_http {
            return Err(not_remembered(&id, &definition, &unanswered));
        }
        if !request.allow_old && records.iter().all(|one| one.time_unix_ms < retained_since.max(1)) {
            return Err(too_old(&id, has_http));
        }
        if !request.validate_only {
            let entry = Audited {
                at: unix_millis(),
                by: &by,
                order: "SagaRecover",
                transaction_id: Some(&convert::transaction_id(&id)?),
                xid: None,
                participants: &[],
                before: &format!(
                    "lost with the log; its participants remember {} ids",
                    records.len()
                ),
                after: "STUCK with a lost history",
            };
            let start = SagaStart {
                definition: Some(definition),
                created_unix_ms: unix_millis(),
                ..SagaStart::default()
            };
            let prepared = Prepared(Ask::Recover(Box::new(start)), Some(entry.encode()));
            self.ask(&id, false, |_, _: Option<&SagaRecord>| Ok(prepared))
                .await?;
        }
        Ok(RecoverSagaResponse {
            known,
            remembered: records,
        })
    }
}
