//! Turns an admin command's URL query into its steps, each with the etag of the current state.

use std::time::Duration;

use covenant_client::v1::operate_request::Order;
use covenant_client::v1::{self, SagaOrder, SagaState, StateFilter, operate_feed_request};
use covenant_client::{Link, Transaction, Wait, unix_now};
use covenant_kit::exit::{Exit, Failure};
use covenant_kit::table::{cell, joined};
use covenant_kit::{READ_TIMEOUT, parse};
use covenant_notify::State;
use covenant_operator::branches::{self, Action, AtPeer, Row};
use covenant_operator::databases::evidence::Evidence;
use covenant_operator::databases::manual;
use covenant_operator::{orders, participant_client, search, view};
use covenant_reconcile::Advice;
use futures_util::future::{join_all, try_join_all};
use serde_json::json;

use super::step::{Call, Step, progress};
use crate::fields::{Fields, filter, invalid};
use crate::ledgers::{checked_link, compare_books, is_ledger};
use crate::visit::Visit;
use crate::{Result, audit, cells};

pub(super) const MAX_STEPS: usize = 10_000;

/// The fields that narrow a command. A blank one is refused, because it would otherwise select everything.
const SELECTORS: &str = "id xid xa_id participant database consumer channel step prefix q reason age since";

/// Reads a field that the operator must type. If it is missing or wrong, the failure's metadata names it under `ask`.
fn asked<T>(query: &Fields, name: &str, read: impl Fn(&str) -> Result<T, String>) -> Result<T> {
    let value = query
        .parse(name, read)
        .and_then(|value| value.ok_or(invalid(format!("{name} is missing"))));
    value.map_err(|mut failure| {
        failure.metadata.insert("ask".to_owned(), name.to_owned());
        failure
    })
}

pub(super) async fn steps(visit: &Visit) -> Result<Vec<Step>> {
    let (client, query) = (&visit.session.client, &visit.query);
    let is_blank = |name: &&str| match query.0.get(*name).map(String::as_str) {
        // A browser sends these optional fields of a form even when nothing was typed.
        Some("") => !["prefix", "age"].contains(name),
        value => value.is_some_and(|text| text.trim().is_empty()),
    };
    if let Some(name) = SELECTORS.split(' ').find(is_blank) {
        return Err(invalid(format!(
            "{name} is blank. Give it a value, or leave it out."
        )));
    }
    let (id, name) = (query.get("id"), query.get("participant"));
    let drain = v1::DrainOrder {
        participant: name.to_owned(),
    };
    let (subject, order) = match query.get("do") {
        "abort" => return abort(visit, id).await,
        "drain" => (name.to_owned(), Order::Drain(drain)),
        "undrain" => (name.to_owned(), Order::Undrain(drain)),
        "retire" => (name.to_owned(), Order::Retire(name.to_owned())),
        "clear-suspect" => (String::new(), Order::ClearSuspect(v1::ClearSuspectOrder {})),
        "dismiss" => (String::new(), Order::Dismiss(v1::DismissOrder {})),
        "quarantine-commit" => decide(visit, v1::Decision::Commit).await?,
        "quarantine-abort" => decide(visit, v1::Decision::Abort).await?,
        "retry" => return committing(visit, Order::Retry).await,
        "pause" => return committing(visit, Order::Pause).await,
        "resume" => return committing(visit, Order::Resume).await,
        "forget" => return forget(visit).await,
        "branch-commit" => return at_participant(visit, Some(Action::Commit)).await,
        "branch-abort" => return at_participant(visit, Some(Action::Abort)).await,
        "branch-forget" => return at_participant(visit, Some(Action::Forget)).await,
        "branch-as-peers" => return at_participant(visit, None).await,
        "database-commit" => return in_databases(visit, Action::Commit).await,
        "database-abort" => return in_databases(visit, Action::Abort).await,
        "database-forget" => return in_databases(visit, Action::Forget).await,
        "saga-retry" => return saga(visit, Some(SagaOrder::Retry)).await,
        "saga-done" => return saga(visit, Some(SagaOrder::Done)).await,
        "saga-skip" => return saga(visit, Some(SagaOrder::Skip)).await,
        "saga-turn-back" => return saga(visit, Some(SagaOrder::TurnBack)).await,
        "saga-cancel" => return saga(visit, None).await,
        "hand-over" => {
            let cluster = visit.session.status().await?.cluster.unwrap_or_default();
            let to = query.given("to").ok_or(invalid("Give the standby as `to`."))?;
            let named = cluster.members.iter().find(|one| one.name == to);
            let to = named.map_or(to, |one| &one.address);
            return Ok(vec![Step::new(to, Call::HandOver(cluster.term), String::new())]);
        }
        "notification-resend" => return notification(visit, State::Pending).await,
        "notification-settle" => return notification(visit, State::SettledByHand).await,
        "consumer-reset" => return reset(visit).await,
        "correct" => return correct(visit).await,
        _ => return feed(visit).await,
    };
    let etag = orders::etag(client, &order).await?;
    Ok(vec![Step::new(&subject, Call::Coordinator(order), etag)])
}

async fn abort(visit: &Visit, id: &str) -> Result<Vec<Step>> {
    let operators = visit.session.client.operators();
    let seen = operators.describe(id, READ_TIMEOUT).await?;
    let mut step = Step::new(id, Call::Coordinator(Order::Abort(id.to_owned())), seen.etag);
    let holding = seen.waits.iter().filter(|wait| wait.held_since.is_some());
    let notes = holding.map(|wait| {
        let holds = view::in_doubt::held(wait).map(|holds| {
            joined(&holds, ", ", |hold| {
                format!("{} {}", cell(&hold["account"]), cells::amount(hold))
            })
        });
        let holds = holds.as_deref().unwrap_or("amount not known");
        format!("Prepared at {}: {holds}.", wait.participant)
    });
    step.note = Vec::from_iter(notes).join(" ");
    Ok(vec![step])
}

async fn decide(visit: &Visit, decision: v1::Decision) -> Result<(String, Order)> {
    let (xid, mut participants) = (Some(asked(&visit.query, "xid", parse::xid)?), Vec::new());
    if decision == v1::Decision::Commit {
        participants = asked(&visit.query, "participants", parse::names)?;
    }
    let request = v1::ListQuarantinedRequest {
        page_size: 1_000,
        page_token: String::new(),
    };
    let operators = visit.session.client.operators();
    let records = operators.quarantined(&request, READ_TIMEOUT).await?.records;
    let id = records
        .iter()
        .filter(|one| one.xid == xid)
        .find_map(|one| view::text(&one.transaction_id));
    let order = v1::DecideOrder {
        xid,
        decision: decision.into(),
        participants,
    };
    Ok((id.or(view::xid(xid)).unwrap_or_default(), Order::Decide(order)))
}

async fn committing(visit: &Visit, order: fn(String) -> Order) -> Result<Vec<Step>> {
    let (client, mut steps) = (&visit.session.client, Vec::new());
    let ids = match visit.query.get("id") {
        "" => search::ids(client, filter(&visit.query, StateFilter::Committing)?).await?,
        id => vec![id.to_owned()],
    };
    let step = async |id: &String| -> Result<Step> {
        let order = order(id.clone());
        let etag = orders::etag(client, &order).await?;
        Ok(Step::new(id, Call::Coordinator(order), etag))
    };
    for some in ids[..ids.len().min(MAX_STEPS)].chunks(super::COMMANDS_AT_ONCE) {
        steps.extend(try_join_all(some.iter().map(&step)).await?);
    }
    Ok(steps)
}

async fn forget(visit: &Visit) -> Result<Vec<Step>> {
    let xid = visit.query.parse("xid", parse::xid)?;
    let operators = visit.session.client.operators();
    let mut all = operators.all_heuristics(READ_TIMEOUT).await?;
    all.retain(|one| {
        if xid.is_some() {
            one.xid == xid
        } else {
            orders::is_unjudged(one)
        }
    });
    all.retain(|one| {
        visit
            .query
            .given("participant")
            .is_none_or(|name| name == one.participant)
    });
    let steps = all.into_iter().take(MAX_STEPS).map(|one| {
        let subject = view::text(&one.transaction_id)
            .or(view::xid(one.xid))
            .unwrap_or_default();
        let order = v1::ForgetOrder {
            xid: one.xid,
            participant: one.participant,
        };
        Step::new(&subject, Call::Coordinator(Order::Forget(order)), one.etag)
    });
    Ok(steps.collect())
}

/// Sets each row's action or refusal from what the other ledgers know. Returns a note for each peer that was not asked.
///
/// `unchecked` skips peers that do not answer or have no trace of a branch. It never overrides a known outcome.
async fn ask_peers(visit: &Visit, link: &Link, rows: &mut [Row], wanted: Option<Action>) -> Vec<String> {
    let (query, is_forget) = (&visit.query, wanted == Some(Action::Forget));
    let is_unchecked = wanted.is_some() && query.get("unchecked") == "yes";
    let mut others = visit.session.participants.clone();
    others.retain(|name, _| !is_forget && name != query.get("participant"));
    let (mut peers, mut notes) = (Vec::new(), Vec::new());
    for ((name, peer), is_ledger) in others.iter().zip(join_all(others.values().map(is_ledger)).await) {
        match is_ledger {
            Ok(false) => notes.push(format!("not checked against {name}, which is not a ledger")),
            Err(_) if is_unchecked => {
                notes.push(format!("not checked against {name}, which does not answer"))
            }
            _ => peers.push(peer.clone()),
        }
    }
    let planned = if peers.is_empty() && !is_forget && !is_unchecked && query.given("xid").is_none() {
        let why = "The page knows no other ledger to ask, and the transaction may have had a different outcome there. Start the page with every ledger.";
        Err(Failure::usage("PEERS", why))
    } else {
        branches::plan(link, &peers, rows, wanted).await
    };
    for row in rows {
        let has_no_trace = row.peers.values().all(|seen| *seen == AtPeer::NoTrace);
        if let Err(failure) = &planned {
            row.result = Some(Err(failure.clone()));
        } else if has_no_trace && wanted.is_some() && row.action.is_none() {
            // Another branch may be at a peer that does not answer, or at a service that is not a ledger.
            let why =
                "No peer has a record of this transaction. Commit it only if its caller was told COMMITTED.";
            let refusal = Failure::new(Exit::WrongState, "PEERS", why);
            (row.action, row.result) = (wanted, (!is_unchecked).then_some(Err(refusal)));
        }
        if let Some(Err(failure)) = &mut row.result {
            for (flag, words) in [
                ("--commit", "Commit manually"),
                ("--abort", "Abort manually"),
                ("--peer", "the peer"),
            ] {
                failure.message = failure.message.replace(flag, words);
            }
        }
    }
    notes
}

async fn at_participant(visit: &Visit, wanted: Option<Action>) -> Result<Vec<Step>> {
    let name = visit.query.get("participant");
    let xid = visit.query.parse("xid", parse::xid)?;
    let link = checked_link(&visit.session, name).await?;
    let is_forget = wanted == Some(Action::Forget);
    let age = visit.query.parse("age", parse::duration)?.unwrap_or_default();
    let open = participant_client::find(link, |one| {
        branches::waits_for(one, wanted)
            && (xid.is_none() || one.xid == xid)
            && one.transaction_id.starts_with(visit.query.get("prefix").trim())
            && Duration::from_millis(view::age_ms(one.since).unwrap_or(0)) >= age
    })
    .await?;
    let mut rows = Vec::from_iter(open.into_iter().take(MAX_STEPS).map(|branch| Row {
        branch,
        ..Row::default()
    }));
    let unasked = ask_peers(visit, link, &mut rows, wanted).await;
    let steps = rows.into_iter().map(|row| {
        let peers = Vec::from_iter(
            row.peers
                .iter()
                .map(|(name, seen)| format!("{} at {name}", cell(&json!(seen))))
                .chain(unasked.clone()),
        );
        // A row without an action has a refusal, and is never sent.
        let action = row.action.unwrap_or(Action::Forget);
        let call = Call::Branch(link.clone(), row.branch.clone(), action);
        Step {
            note: if peers.is_empty() && !is_forget {
                "Not checked against any peer.".to_owned()
            } else {
                peers.join(", ")
            },
            answer: row.result.transpose().map(|_| Vec::new()),
            ..Step::new(&row.branch.transaction_id, call, row.branch.etag)
        }
    });
    Ok(steps.collect())
}

/// One branch in a database, or all branches of one transaction.
async fn in_databases(visit: &Visit, action: Action) -> Result<Vec<Step>> {
    let (operators, query) = (visit.session.client.operators(), &visit.query);
    let name = query.given("xa_id").or(query.given("id"));
    let name = name.ok_or(invalid("Give a branch as `xa_id`, or a transaction as `id`."))?;
    let all = operators.all_database_branches("", "", READ_TIMEOUT).await?;
    let databases = Vec::from_iter(query.given("database").map(str::to_owned));
    let rows = manual::named(&all, &databases, name, action)?;
    let evidence = Evidence::ask(&visit.session.client, rows.iter().map(|row| &row.branch)).await?;
    let steps = rows.into_iter().map(|mut row| {
        evidence.weigh(&mut row, action, &[name.to_owned()]);
        let known = evidence
            .about(&row.branch)
            .map(|known| format!(" Evidence: {known}."));
        let warning = row.warning.map(|why| format!(" Warning: {why}."));
        let answer = match row.result {
            Some(Ok(_)) => Err(Failure::new(
                Exit::WrongState,
                "ALREADY_RESOLVED",
                "the branch is already committed",
            )),
            result => result.transpose().map(|_| Vec::new()),
        };
        Step {
            note: format!(
                "In {}.{}{}",
                row.branch.database,
                known.unwrap_or_default(),
                warning.unwrap_or_default()
            ),
            answer,
            ..Step::new(
                &row.branch.transaction_id.clone(),
                Call::Database(row.branch, action),
                String::new(),
            )
        }
    });
    Ok(steps.collect())
}

async fn saga(visit: &Visit, order: Option<SagaOrder>) -> Result<Vec<Step>> {
    let (id, step) = (visit.query.get("id"), visit.query.get("step").to_owned());
    let (seen, _) = visit.session.client.sagas().get(id, READ_TIMEOUT).await?;
    if order.is_none() && ![SagaState::Running, SagaState::Stuck].contains(&seen.state()) {
        let why = "The saga has ended, is already compensating or has passed its pivot, so there is nothing to cancel.";
        return Err(Failure::new(Exit::WrongState, "OTHER_STATE", why));
    }
    let call = order.map_or(Call::CancelSaga, |order| Call::Saga(order, step));
    let etag = if order.is_some() {
        seen.etag
    } else {
        progress(&seen)
    };
    Ok(vec![Step::new(id, call, etag)])
}

async fn notification(visit: &Visit, to: State) -> Result<Vec<Step>> {
    let (id, channel) = (visit.query.get("id"), visit.query.get("channel"));
    let store = visit.session.notifications().await?;
    let store = store.ok_or(invalid("The page was started without --notifications."))?;
    let mut rows = store.list(None, Some(id), 0, u32::MAX).await?;
    rows.retain(|row| row.channel == channel && row.state.may_become(to));
    let steps = rows.into_iter().map(|row| {
        let [before, after] = [row.state, to].map(|state| cell(&json!(state)));
        Step {
            answer: Ok(vec![format!("the {channel} is {before}; then {after}")]),
            ..Step::new(id, Call::Notification(row, to), String::new())
        }
    });
    Ok(steps.collect())
}

async fn reset(visit: &Visit) -> Result<Vec<Step>> {
    let (session, to) = (&visit.session, asked(&visit.query, "to", orders::place)?);
    let audited = audit::count_entries(session, None).await?.to_string();
    let to = orders::within_feed(to, session.client.feed().get(READ_TIMEOUT).await?.newest)?;
    let call = Call::Feed(operate_feed_request::Order::Reset(to));
    Ok(vec![Step::new(visit.query.get("consumer"), call, audited)])
}

async fn feed(visit: &Visit) -> Result<Vec<Step>> {
    use operate_feed_request::Order::{Delete, Drop, Retry};
    let consumer = visit.query.get("consumer");
    let ids = async || match visit.query.get("id") {
        "" => search::dead_ids(&visit.session.client, consumer).await,
        id => Ok(vec![id.to_owned()]),
    };
    let order = match visit.query.get("do") {
        "consumer-delete" => Delete(v1::DeleteConsumer {}),
        "dead-retry" => Retry(v1::EventIds { ids: ids().await? }),
        "dead-drop" => Drop(v1::EventIds { ids: ids().await? }),
        other => return Err(invalid(format!("There is no admin command '{other}'."))),
    };
    Ok(vec![Step::new(consumer, Call::Feed(order), String::new())])
}

/// Plans the transfer that `covenant reconcile` proposes now. The operator fills in its upper-case placeholders.
async fn correct(visit: &Visit) -> Result<Vec<Step>> {
    let (report, id) = (compare_books(visit).await?.0, visit.query.get("id"));
    let mut proposed = report
        .differences
        .iter()
        .filter(|one| json!(one)["correction"] == id)
        .flat_map(|one| &one.next);
    let words = proposed.find_map(|next| match next {
        Advice::Transfer(arguments) => shlex::split(arguments),
        _ => None,
    });
    let Some(words) = words else {
        return Ok(Vec::new());
    };
    let value = |flag: &str| {
        let mut words = words.iter().skip_while(|word| **word != format!("--{flag}"));
        let word = words.nth(1).map_or("", String::as_str);
        let (ledger, last) = word.split_at(word.find('/').map_or(0, |at| at + 1));
        match [flag, "account"]
            .into_iter()
            .find(|name| name.to_uppercase() == last)
        {
            Some(name) => asked(
                &visit.query,
                &name.replace("to", "payee").replace("from", "payer"),
                |typed| Ok(format!("{ledger}{typed}")),
            ),
            None => Ok(word.to_owned()),
        }
    };
    let account = |flag| parse::transfer_path(&value(flag)?).map_err(invalid);
    let (from, to) = (account("from")?, account("to")?);
    let amount = parse::amount(&value("amount")?).map_err(invalid)?;
    let currency = value("currency")?;
    let transfer = Transaction {
        id: id.to_owned(),
        created: unix_now(),
        branches: orders::transfer(&from, &to, amount, &currency),
        timeout: Some(Duration::from_secs(5)),
        wait: Wait::Completed,
        trace: None,
    };
    let answer = Ok(vec![format!(
        "{} moves from {from} to {to}",
        covenant_notify::amount_text(amount, &currency)
    )]);
    Ok(vec![Step {
        answer,
        ..Step::new(id, Call::Transfer(transfer), String::new())
    }])
}
