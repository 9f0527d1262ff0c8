//! LossService: lists and settles lost commits, and asks the databases for evidence of a lost decision.
//!
//! A settlement is answered only when it is durable.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use covenant_agent::xa::XaId;
use covenant_codec::Audited;
use covenant_losses::{LossRecord, Obstacle, Settling, Step, hazards};
use covenant_proto::v1::loss_service_server::LossService;
use covenant_proto::v1::*;
use covenant_rules::coordinator::Order;
use covenant_rules::{Name, Operator, TransactionId};
use futures_util::future::join_all;
use tonic::{Code, Request, Response, Status};

use crate::clock::unix_millis;
use crate::databases::Lookup;
use crate::driver::{Driver, Handle, Pending};
use crate::grpc::operators::admin;
use crate::grpc::{Rpc, page};
use crate::refusal::{self, invalid};

/// The most ids that one call settles, and the most transactions that one call asks about.
const MAX_SETTLED: usize = 500;
const MAX_ASKED: usize = 1_000;

/// How long an agent may take to fetch a lookup and to answer it.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a settlement that waits asks for its next step.
const PAUSE: Duration = Duration::from_millis(50);

/// Why an XA resource is not asked.
const OF_RESOURCE: &str = "an XA resource keeps no proofs";

pub(crate) struct LossApi(pub(crate) Handle);

fn check_count(field: &str, count: usize, most: usize) -> Result<(), Status> {
    let wrong = || invalid(field, format!("there are {count}; give 1 to {most}"));
    (1..=most).contains(&count).ok_or_else(wrong)
}

#[tonic::async_trait]
impl LossService for LossApi {
    async fn list_losses(&self, request: Request<ListLossesRequest>) -> Rpc<ListLossesResponse> {
        let ListLossesRequest {
            page_size,
            page_token,
        } = request.into_inner();
        let after = page::decode(&page_token, |token| {
            let (id, database) = token.split_once(' ')?;
            Some((id.to_owned(), database.to_owned()))
        })?;
        let list = move |driver: &mut Driver| {
            let from = after.map_or(Bound::Unbounded, Bound::Excluded);
            let open = driver.feed.losses.open_from(from.clone());
            let listed = open.take(page::size(page_size) + 1);
            let all = listed
                .cloned()
                .chain(hazards(&driver.machine).map(|(_, loss)| loss));
            let mut all = BTreeMap::from_iter(all.map(|one| ((one.id.clone(), one.database.clone()), one)));
            all.retain(|place, _| !matches!(&from, Bound::Excluded(after) if place <= after));
            let token = |one: &Loss| format!("{} {}", one.id, one.database);
            Ok(page::take(all.into_values(), page_size, token))
        };
        let (losses, next_page_token) = self.0.call(list).await?;
        Ok(page::answer(ListLossesResponse {
            losses,
            next_page_token,
        }))
    }

    async fn settle_losses(&self, request: Request<SettleLossesRequest>) -> Rpc<SettleLossesResponse> {
        let actor = admin::actor(&request, &request.get_ref().actor)?;
        let request = request.into_inner();
        let (by, settlement) = (admin::operator(&actor, &request.reason)?, request.settlement());
        if settlement == Settlement::Unspecified {
            return Err(invalid("settlement", "give COMPLETED or REVERSED"));
        }
        check_count("ids", request.ids.len(), MAX_SETTLED)?;
        let settled = settle(&self.0, Settling::new(request), settlement, by).await?;
        Ok(Response::new(SettleLossesResponse { settled }))
    }

    async fn ask_databases(&self, request: Request<AskDatabasesRequest>) -> Rpc<AskDatabasesResponse> {
        let xa_ids = request.into_inner().xa_ids;
        check_count("xa_ids", xa_ids.len(), MAX_ASKED)?;
        if let Some(at) = xa_ids.iter().position(|text| XaId::parse(text).is_none()) {
            return Err(invalid(
                "xa_ids",
                format!("entry {at} is not an XA id of Covenant"),
            ));
        }
        let databases = ask_all(&self.0, xa_ids, true).await?;
        Ok(Response::new(AskDatabasesResponse { databases }))
    }
}

pub(crate) async fn ask_all(
    handle: &Handle,
    xa_ids: Vec<String>,
    with_resources: bool,
) -> Result<Vec<DatabaseEvidence>, Status> {
    // An agent that has been away since the start is known only as a participant.
    let names = move |driver: &mut Driver| {
        let reporting = driver.databases.agents.reports_from(None).map(|(name, _)| name);
        let all = reporting.chain(driver.machine.away());
        let wanted = all.filter(|name| with_resources || !driver.machine.is_resource(name));
        Ok(BTreeSet::from_iter(wanted.cloned()))
    };
    let lookup = Lookup {
        xa_ids,
        ..Lookup::default()
    };
    let names = handle.call(names).await?.into_iter();
    let answers = join_all(names.map(|name| ask(handle, name, lookup.clone()))).await;
    answers.into_iter().collect()
}

async fn ask(handle: &Handle, name: Name, lookup: Lookup) -> Result<DatabaseEvidence, Status> {
    let database = name.to_string();
    let add = move |driver: &mut Driver| {
        Ok(match driver.roster().is_connected(&name) {
            true => Ok(driver.databases.lookups.add(name, lookup)?),
            false if driver.machine.is_resource(&name) => Err(OF_RESOURCE),
            false => Err("it is not connected"),
        })
    };
    let problem = match handle.call(add).await? {
        Err(why) => why.to_owned(),
        Ok(answer) => match tokio::time::timeout(LOOKUP_TIMEOUT, answer).await {
            Ok(Ok(evidence)) => return Ok(evidence),
            _ => format!("its agent did not answer within {LOOKUP_TIMEOUT:?}; it may be busy"),
        },
    };
    Ok(DatabaseEvidence {
        database,
        problem,
        ..DatabaseEvidence::default()
    })
}

/// Carries out the steps of a settlement, and returns the ids that were on the list.
async fn settle(
    handle: &Handle,
    mut command: Settling,
    how: Settlement,
    by: Operator,
) -> Result<Vec<String>, Status> {
    loop {
        let by = by.clone();
        let advance = move |driver: &mut Driver| {
            let has_agent = |name: &Name| driver.databases.agents.report(name).is_some();
            let step = driver
                .databases
                .losses
                .settle(driver.facts(), &mut command, has_agent)
                .map_err(refused)?;
            let forgetting = match &step {
                Step::Write(records) => write(driver, records, how, &by)?,
                _ => Vec::new(),
            };
            if matches!(step, Step::Wait) {
                driver.tell_agents_the_position();
            }
            Ok((command, step, forgetting, driver.losses_durable()))
        };
        let (next, step, forgetting, durable) = handle.call(advance).await?;
        command = next;
        match step {
            Step::Wait => tokio::time::sleep(PAUSE).await,
            Step::Correct(name, keys) => correct_keys(handle, name, keys, how).await?,
            Step::Write(_) => {
                for pending in forgetting {
                    pending.wait().await?;
                }
                durable.await;
            }
            Step::Done(ids) => return Ok(ids),
        }
    }
}

fn unavailable(why: String) -> Status {
    refusal::new(Code::FailedPrecondition, "DATABASE_UNAVAILABLE", why)
}

fn refused(obstacle: Obstacle) -> Status {
    unavailable(match obstacle {
        Obstacle::Away(name) => format!(
            "the agent of {name} has not joined, so its list may still change, and nothing was done. Start the agent. \
             If it is refused, accept this copy of the database with `covenant participant retire {name}`"
        ),
        Obstacle::KeysAway(name) => format!(
            "the agent of {name} has not joined since it was retired, so its keys cannot be corrected, and the losses stay \
             on the list. Start the agent, and run the command again. If that database is gone for good, add --without-keys"
        ),
    })
}

async fn correct_keys(
    handle: &Handle,
    name: Name,
    keys: Vec<UsedKey>,
    how: Settlement,
) -> Result<(), Status> {
    let mut lookup = Lookup::default();
    match how {
        Settlement::Reversed => lookup.delete = keys,
        Settlement::Completed | Settlement::Unspecified => lookup.insert = keys,
    }
    let DatabaseEvidence {
        database, problem, ..
    } = ask(handle, name, lookup).await?;
    match problem.is_empty() {
        true => Ok(()),
        false => Err(unavailable(format!(
            "the keys in {database} could not be corrected, and the losses stay on the list: {problem}. Run the \
             command again"
        ))),
    }
}

/// Returns the results of forgetting the hazards.
fn write(
    driver: &mut Driver,
    records: &[(Option<covenant_rules::Xid>, LossRecord)],
    how: Settlement,
    by: &Operator,
) -> Result<Vec<Pending<()>>, Status> {
    driver.check_takes_work()?;
    let mut forgetting = Vec::new();
    for (xid, record) in records {
        let Some(loss) = &record.loss else { continue };
        let participant = Name::new(&loss.database).ok();
        let entry = Audited {
            at: unix_millis(),
            by,
            order: "SettleLoss",
            transaction_id: TransactionId::new(&loss.id).ok().as_ref(),
            xid: *xid,
            participants: participant.as_slice(),
            before: "LOST",
            after: how.as_str_name().trim_start_matches("SETTLEMENT_"),
        }
        .encode();
        driver.appender().change_loss(record.clone(), Some(entry));
        if let Some((xid, participant)) = xid.zip(participant) {
            forgetting.push(driver.operate(Order::Forget { xid, participant }, by.clone()));
        }
    }
    Ok(forgetting)
}
