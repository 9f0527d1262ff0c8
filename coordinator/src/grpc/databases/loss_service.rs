//! LossService: lists and settles lost commits, and asks the databases for evidence of a lost decision.
//!
//! A settlement is answered only when it is durable.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::{Duration, Instant};

use covenant_agent::xa::XaId;
use covenant_codec::Audited;
use covenant_losses::LossRecord;
use covenant_proto::v1::loss_service_server::LossService;
use covenant_proto::v1::*;
use covenant_rules::coordinator::Order;
use covenant_rules::{Name, Operator, TransactionId};
use futures_util::future::join_all;
use tonic::{Code, Request, Response, Status};

use crate::clock::unix_millis;
use crate::databases::{Lookup, millis};
use crate::driver::{Driver, Handle, Pending};
use crate::grpc::operators::admin;
use crate::grpc::{Rpc, page};
use crate::refusal::{self, invalid};

/// The most ids that one call settles, and the most transactions that one call asks about.
const MAX_SETTLED: usize = 500;
const MAX_ASKED: usize = 1_000;

/// How long an agent may take to fetch a lookup and to answer it.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a settlement waits for an agent to store its mark.
const MARK_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a settlement checks whether an agent has joined or reported.
const REJOIN_PERIOD: Duration = Duration::from_millis(50);

pub(crate) struct LossApi(pub(crate) Handle);

fn check_count(field: &str, count: usize, most: usize) -> Result<(), Status> {
    let wrong = || invalid(field, format!("there are {count}; give 1 to {most}"));
    (1..=most).contains(&count).then_some(()).ok_or_else(wrong)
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
            let listed = driver
                .feed
                .losses
                .open_from(from.clone())
                .take(page::size(page_size) + 1);
            let all = listed.cloned().chain(driver.hazards().map(|(_, loss)| loss));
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
        let ids = BTreeSet::from_iter(request.ids);
        wait_for_agents(&self.0, &ids).await?;
        let named = ids.clone();
        let found = self.0.call(move |driver| find(driver, &named)).await?;
        let settled = BTreeSet::from_iter(found.iter().map(|(_, one)| one.id.clone()));
        if !request.validate_only {
            repair_keys(&self.0, &found, settlement, request.without_keys).await?;
            let settle = move |driver: &mut Driver| settle(driver, &ids, settlement, &by);
            let (forgetting, durable) = self.0.call(settle).await?;
            for pending in forgetting {
                pending.wait().await?;
            }
            durable.await;
            wait_for_marks(&self.0, &found).await?;
        }
        let settled = settled.into_iter().collect();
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
        // An agent that has been away since the start is known only as a participant.
        let names = |driver: &mut Driver| {
            let reporting = driver.databases.agents.reports_from(None).map(|(name, _)| name);
            Ok(BTreeSet::from_iter(
                reporting.chain(driver.machine.away()).cloned(),
            ))
        };
        let lookup = Lookup {
            xa_ids,
            ..Lookup::default()
        };
        let names = self.0.call(names).await?.into_iter();
        let answers = join_all(names.map(|name| ask(&self.0, name, lookup.clone()))).await;
        let databases = answers.into_iter().collect::<Result<_, _>>()?;
        Ok(Response::new(AskDatabasesResponse { databases }))
    }
}

async fn ask(handle: &Handle, name: Name, lookup: Lookup) -> Result<DatabaseEvidence, Status> {
    let database = name.to_string();
    let add = move |driver: &mut Driver| {
        Ok(match driver.is_connected(&name) {
            true => Ok(driver.databases.lookups.add(name, lookup)?),
            false if driver.machine.is_resource(&name) => Err("an XA resource keeps no proofs"),
            false => Err("it is not connected"),
        })
    };
    let problem = match handle.call(add).await? {
        Err(why) => why.to_owned(),
        Ok(answer) => match tokio::time::timeout(LOOKUP_TIMEOUT, answer).await {
            Ok(Ok(evidence)) => return Ok(evidence),
            _ => format!(
                "its agent did not answer within {LOOKUP_TIMEOUT:?}; it may be busy, or an older version"
            ),
        },
    };
    Ok(DatabaseEvidence {
        database,
        problem,
        ..DatabaseEvidence::default()
    })
}

/// Gives the agents of databases that were just retired the time to join. Their inventories would otherwise find a copy
/// from before the settlement, and list the losses again (A15).
///
/// A session alone does not show that. An agent whose inventory is older than the retirement is welcomed too, and leaves
/// at once to take another. Only an agent that stays reports that it has no problem.
async fn wait_for_agents(handle: &Handle, ids: &BTreeSet<String>) -> Result<(), Status> {
    loop {
        let ids = ids.clone();
        let is_any_expected = move |driver: &mut Driver| {
            let listed = ids.iter().flat_map(|id| driver.feed.losses.open_of(id));
            let mut names = listed.filter_map(|one| Name::new(&one.database).ok());
            Ok(names.any(|name| driver.databases.agents.is_just_retired(&name) && !driver.is_well(&name)))
        };
        if !handle.call(is_any_expected).await? {
            return Ok(());
        }
        tokio::time::sleep(REJOIN_PERIOD).await;
    }
}

/// Gives the agents that have no loss left the time to store their marks. Until they have, a restart or a dump would have
/// the settled losses listed again (A15). Each sweep ends with a report, and the second one began after the settlement.
async fn wait_for_marks(handle: &Handle, settled: &[Found]) -> Result<(), Status> {
    let names = settled
        .iter()
        .filter_map(|(_, one)| Name::new(&one.database).ok());
    let (mut waiting, until) = (BTreeSet::from_iter(names), Instant::now() + MARK_TIMEOUT);
    let mut reports = BTreeMap::<Name, BTreeSet<_>>::new();
    while !waiting.is_empty() && Instant::now() < until {
        let look = move |driver: &mut Driver| {
            let reported = |name: Name| {
                let time = millis(driver.databases.agents.report(&name)?.summary.reported);
                (driver.is_connected(&name) && !driver.feed.losses.has_open(&name)).then_some((name, time))
            };
            Ok(Vec::from_iter(waiting.into_iter().filter_map(reported)))
        };
        let is_due = |(name, time): (Name, _)| {
            let seen = reports.entry(name.clone()).or_default();
            seen.insert(time);
            // The first report is from before the settlement.
            (seen.len() < 3).then_some(name)
        };
        waiting = handle.call(look).await?.into_iter().filter_map(is_due).collect();
        tokio::time::sleep(REJOIN_PERIOD * u32::from(!waiting.is_empty())).await;
    }
    Ok(())
}

/// A loss, with its attempt if it is a hazard.
type Found = (Option<covenant_rules::Xid>, Loss);

/// Finds the losses with these ids. It fails while an agent may still change their list.
fn find(driver: &Driver, ids: &BTreeSet<String>) -> Result<Vec<Found>, Status> {
    let listed = ids.iter().flat_map(|id| driver.feed.losses.open_of(id));
    let hazards = driver.hazards().filter(|(_, one)| ids.contains(&one.id));
    let mut found = Vec::from_iter(listed.map(|one| (None, one.clone())));
    found.extend(hazards.map(|(xid, one)| (Some(xid), one)));
    for name in found.iter().filter_map(|(_, one)| Name::new(&one.database).ok()) {
        if !is_retired(driver, &name) && !driver.is_connected(&name) {
            let why = format!(
                "the agent of {name} has not joined, so its list may still change, and nothing was done. Start the agent. \
                 If it is refused, accept this copy of the database with `covenant participant retire {name}`"
            );
            return Err(refusal::new(
                Code::FailedPrecondition,
                "DATABASE_UNAVAILABLE",
                why,
            ));
        }
    }
    Ok(found)
}

fn is_retired(driver: &Driver, name: &Name) -> bool {
    driver.identity(name).is_none() && driver.databases.agents.report(name).is_none()
}

/// Has the tables of keys say what the operator says, so that a retry neither doubles nor skips the work.
async fn repair_keys(
    handle: &Handle,
    found: &[Found],
    settlement: Settlement,
    may_skip: bool,
) -> Result<(), Status> {
    let mut keys = BTreeMap::<Name, BTreeSet<_>>::new();
    for (_, one) in found {
        if let Ok(name) = Name::new(&one.key_database) {
            keys.entry(name).or_default().insert((&one.key, &one.id));
        }
    }
    for (name, keys) in keys {
        let own = name.clone();
        if handle.call(move |driver| Ok(is_retired(driver, &own))).await? {
            if may_skip {
                continue;
            }
            let why = format!(
                "the agent of {name} has not joined since it was retired, so its keys cannot be corrected, and the losses stay \
                 on the list. Start the agent, and run the command again. If that database is gone for good, add --without-keys"
            );
            return Err(refusal::new(
                Code::FailedPrecondition,
                "DATABASE_UNAVAILABLE",
                why,
            ));
        }
        let used = |(key, id): (&String, &String)| UsedKey {
            key: key.clone(),
            transaction_id: id.clone(),
        };
        let mut lookup = Lookup::default();
        *match settlement {
            Settlement::Reversed => &mut lookup.delete,
            Settlement::Completed | Settlement::Unspecified => &mut lookup.insert,
        } = keys.into_iter().map(used).collect();
        let DatabaseEvidence {
            database, problem, ..
        } = ask(handle, name, lookup).await?;
        if !problem.is_empty() {
            let why = format!(
                "the keys in {database} could not be corrected, and the losses stay on the list: {problem}. Run the \
                 command again"
            );
            return Err(refusal::new(
                Code::FailedPrecondition,
                "DATABASE_UNAVAILABLE",
                why,
            ));
        }
    }
    Ok(())
}

/// Returns the results of forgetting the hazards, and a future that completes when all else is durable.
fn settle(
    driver: &mut Driver,
    ids: &BTreeSet<String>,
    settlement: Settlement,
    by: &Operator,
) -> Result<(Vec<Pending<()>>, impl Future<Output = ()> + use<>), Status> {
    driver.check_takes_work()?;
    let mut forgetting = Vec::new();
    for (xid, loss) in find(driver, ids)? {
        // The entry of a replaced log names no database.
        let participant = Name::new(&loss.database).ok();
        let entry = Audited {
            at: unix_millis(),
            by,
            order: "SettleLoss",
            transaction_id: TransactionId::new(&loss.id).ok().as_ref(),
            xid,
            participants: participant.as_slice(),
            before: "LOST",
            after: settlement.as_str_name().trim_start_matches("SETTLEMENT_"),
        }
        .encode();
        // This is shown only if the loss is listed again.
        let how = match settlement {
            Settlement::Reversed => "undone and settled with --reversed",
            Settlement::Completed | Settlement::Unspecified => "settled with --completed",
        };
        let detail = format!("it was {how} before this loss; check whether that correction is still there");
        let record = LossRecord {
            loss: Some(Loss { detail, ..loss }),
            settled: true,
            ..LossRecord::default()
        };
        driver.change_loss(record, Some(entry));
        forgetting.extend(
            xid.zip(participant)
                .map(|(xid, participant)| driver.operate(Order::Forget { xid, participant }, by.clone())),
        );
    }
    Ok((
        forgetting,
        driver.storage.journal.wait_durable(driver.feed.changed_at),
    ))
}
