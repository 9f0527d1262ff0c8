//! DefinitionService: stores definitions, and starts sagas from them (G22). They are read here, outside the loop.
//!
//! An answer waits until every definition that it stored or saw is durable.

use std::sync::Arc;

use covenant_codec::Audited;
use covenant_http::build_saga;
use covenant_proto::v1::definition_service_server::DefinitionService;
use covenant_proto::v1::*;
use covenant_rules::Operator;
use covenant_saga::draft::compact_definition;
use covenant_saga::{is_repeat, json_with_safe_repeats};
use tonic::{Code, Request, Response, Status};

use super::saga_service::{SagaApi, at_most, saga_id};
use crate::clock::unix_millis;
use crate::driver::Driver;
use crate::grpc::Rpc;
use crate::grpc::databases::branch_lists;
use crate::grpc::operators::admin;
use crate::refusal::{self, invalid, unreadable};
use crate::sagas::push_definition;

/// The maximum size of one version, which must fit into a record of the journal.
const MAX_STORED_BYTES: usize = 32 * 1024;
/// The most versions of all definitions together, and their size. Every checkpoint writes them again.
const MAX_STORED_VERSIONS: usize = 4_096;
const MAX_ALL_STORED_BYTES: usize = 8 * 1024 * 1024;
const MAX_NAME_BYTES: usize = 64;

impl SagaApi {
    /// Runs `work` on the loop, and answers once every definition that it stored or saw is durable.
    async fn with_definitions<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Driver) -> Result<T, Status> + Send + 'static,
    ) -> Rpc<T> {
        let done = self.handle.call(|driver| {
            let answer = work(driver);
            let changed_at = driver.sagas.definitions.changed_at;
            Ok((answer, driver.storage.journal.wait_durable(changed_at)))
        });
        let (answer, durable) = done.await?;
        durable.await;
        answer.map(Response::new)
    }

    /// The definition with its inputs filled in. For a saga that exists, any version that gives its definition counts.
    async fn definition_for(&self, request: &StartStoredSagaRequest) -> Result<SagaDefinition, Status> {
        let (id, name, version) = (saga_id(&request.saga_id)?, request.name.clone(), request.version);
        let look = move |driver: &mut Driver| {
            let known = driver.sagas.latest(&id).map_err(unreadable)?;
            let versions = driver.sagas.definitions.versions(&name, version);
            let count = if known.is_some() { MAX_STORED_VERSIONS } else { 1 };
            Ok((known, Vec::from_iter(versions.take(count).map(Arc::clone))))
        };
        let (known, versions) = self.handle.call(look).await?;
        let build = |one: &StoredDefinition| build_saga(&one.json, &request.saga_id, &request.inputs_json);
        if let Some(known) = known.and_then(|one| covenant_saga::Saga::of(&one).start().definition.clone()) {
            for one in &versions {
                if build(one).is_ok_and(|built| is_repeat(&built, &known)) {
                    return Ok(known);
                }
                tokio::task::yield_now().await;
            }
        }
        let highest = versions.first().ok_or_else(|| unknown(&request.name, version))?;
        build(highest)
            .map_err(|why| invalid("inputs", format!("{}@{}: {why}", highest.name, highest.version)))
    }
}

#[tonic::async_trait]
impl DefinitionService for SagaApi {
    async fn store_definition(
        &self,
        request: Request<StoreDefinitionRequest>,
    ) -> Rpc<StoreDefinitionResponse> {
        let actor = admin::actor(&request, &request.get_ref().actor)?;
        let request = request.into_inner();
        let by = admin::operator(&actor, &request.reason)?;
        let mut one = request.definition.unwrap_or_default();
        check_name(&one.name)?;
        if one.version == 0 {
            return Err(invalid("version", "it is required; give 1 or more"));
        }
        let wrong = |why: String| invalid("definition", why);
        let given = compact_definition(&one.json).map_err(wrong)?;
        at_most("definition", given.len(), MAX_STORED_BYTES)?;
        let build = |json| build_saga(json, "saga-1", &request.example_inputs_json).map_err(wrong);
        one.json = json_with_safe_repeats(&given, &build(&given)?).map_err(|why| wrong(why.to_string()))?;
        at_most("definition", one.json.len(), MAX_STORED_BYTES)?;
        let example = build(&one.json)?;
        covenant_saga::check(&example).map_err(wrong)?;
        branch_lists::refuse_in_saga(&example)?;
        self.with_definitions(move |driver| store(driver, one, &given, &by))
            .await
    }

    async fn list_definitions(
        &self,
        request: Request<ListDefinitionsRequest>,
    ) -> Rpc<ListDefinitionsResponse> {
        let ListDefinitionsRequest { name, version } = request.into_inner();
        let list = move |driver: &mut Driver| {
            let stored = &driver.sagas.definitions;
            let without_json = |one: &StoredDefinition| StoredDefinition {
                name: one.name.clone(),
                json: String::new(),
                ..*one
            };
            let definitions = match stored.versions(&name, version).next() {
                Some(one) => vec![StoredDefinition::clone(one)],
                None if name.is_empty() => stored.all().map(without_json).collect(),
                None => return Err(unknown(&name, version)),
            };
            Ok(ListDefinitionsResponse { definitions })
        };
        self.with_definitions(list).await
    }

    async fn start_stored_saga(
        &self,
        request: Request<StartStoredSagaRequest>,
    ) -> Rpc<StartStoredSagaResponse> {
        let (metadata, extensions, request) = request.into_parts();
        check_name(&request.name)?;
        let mut is_first = true;
        loop {
            let start = StartSagaRequest {
                saga_id: request.saga_id.clone(),
                created: request.created,
                definition: Some(self.definition_for(&request).await?),
                wait: request.wait,
                trace: request.trace.clone(),
            };
            let start = Request::from_parts(metadata.clone(), extensions.clone(), start);
            // A stored definition says all that it means.
            match self.start(start, std::convert::identity).await {
                // An earlier send of this request may have started the saga meanwhile, with an older version.
                Err(why) if why.code() == Code::AlreadyExists && is_first => is_first = false,
                answer => return Ok(answer?.map(|started| StartStoredSagaResponse { saga: started.saga })),
            }
        }
    }
}

/// `given` is the JSON as it was sent, which earlier releases have stored unchanged.
fn store(
    driver: &mut Driver,
    mut one: StoredDefinition,
    given: &str,
    by: &Operator,
) -> Result<StoreDefinitionResponse, Status> {
    let (stored, label) = (&driver.sagas.definitions, format!("{}@{}", one.name, one.version));
    if let Some(known) = stored.versions(&one.name, one.version).next() {
        if known.json != one.json && known.json != given {
            let why =
                format!("{label} is stored with other content, and never changes; give a higher version");
            return Err(refusal::new(Code::AlreadyExists, "OTHER_CONTENT", why));
        }
        let definition = Some(StoredDefinition::clone(known));
        return Ok(StoreDefinitionResponse {
            definition,
            known: true,
        });
    }
    let all = stored.all().chain([&one]);
    let bytes = all.map(|one| one.json.len()).sum::<usize>();
    for (bound, most, value) in [
        ("MAX_STORED_VERSIONS", MAX_STORED_VERSIONS, stored.all().len() + 1),
        ("MAX_ALL_STORED_BYTES", MAX_ALL_STORED_BYTES, bytes),
    ] {
        if value > most {
            let why = format!(
                "{label} is not stored: the bound {bound} is {most}; send the definition with each start"
            );
            return Err(refusal::new(Code::FailedPrecondition, "BOUND_REACHED", why));
        }
    }
    driver.check_takes_work()?;
    one.stored_unix_ms = unix_millis();
    let highest = stored.versions(&one.name, 0).next();
    let entry = Audited {
        at: one.stored_unix_ms,
        by,
        order: "StoreDefinition",
        transaction_id: None,
        xid: None,
        participants: &[],
        before: &highest.map_or("not stored".into(), |one| {
            format!("{}@{} is the highest", one.name, one.version)
        }),
        after: &format!("{label} is stored"),
    }
    .encode();
    driver.append_definition(|records| push_definition(records, &one), entry);
    driver.sagas.definitions.insert(one.clone());
    Ok(StoreDefinitionResponse {
        definition: Some(one),
        known: false,
    })
}

fn check_name(name: &str) -> Result<(), Status> {
    let is_plain = |c: u8| c.is_ascii_alphanumeric() || c == b'-' || c == b'_';
    if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_plain) {
        return Ok(());
    }
    let why = format!(
        "it is {:?}; give 1 to {MAX_NAME_BYTES} ASCII letters, digits, '-' and '_'",
        format!("{name:.64}")
    );
    Err(invalid("name", why))
}

fn unknown(name: &str, version: u32) -> Status {
    let version = if version == 0 {
        String::new()
    } else {
        format!("@{version}")
    };
    let why = format!("the definition {name:.64}{version} is not stored; see `covenant saga definitions`");
    refusal::new(Code::FailedPrecondition, "DEFINITION_UNKNOWN", why)
}
