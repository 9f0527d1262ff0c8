//! The definitions of examples/http/providers against their mock, under lost and late messages, kills, pauses and takeovers.

use std::collections::BTreeSet;

use covenant_client::v1::{SagaNoteKind, SagaProblem, SagaState};
use covenant_tests::etcd::Etcd;
use covenant_tests::prelude::*;
use tokio::sync::watch;
use tokio::time::Instant;

use super::http_orders::{Faults, GRACE, TIMEOUT, proxy};
use super::http_server::Listener;
use super::provider_mock::{Mock, PROVIDERS, copy_example, start_line};

/// A name, the shipping rate, and what the books have if no fault changes the saga's course.
type Case = (&'static str, &'static str, &'static str);
/// A provider and a case.
type Kind = (&'static str, Case);
const CASES: [Case; 4] = [
    ("good", "any", "authorised captured shipped"),
    ("declined", "any", ""),
    ("expired", "any", "authorised cancelled"),
    ("unshipped", "none", "authorised captured refunded"),
];
const ROUNDS: usize = 2;
/// A lost message may leave any order STUCK. So a kind of which no order has run its course gets up to so many more rounds.
const MORE_ROUNDS: usize = 5;
/// The orders of one kind in each of those rounds.
const COPIES: usize = 4;
/// How long the faults go on after a round's last kill. Pauses double up to a minute, and a try at PayPal also fails while
/// its token cannot be renewed. So under endless faults, no time is enough for every order.
const LAST_FAULTS: Duration = Duration::from_secs(20);

/// The time from which the proxy injects no faults, if one is set.
type Repair = watch::Sender<Option<Instant>>;

async fn start(cluster: &Cluster, kind: Kind, suffix: &str) -> Result<(String, Kind)> {
    let (provider, (case, rate, _)) = kind;
    let id = format!("{provider}-{case}-{suffix}");
    let line = start_line(provider, &id, rate) + " -o json --endpoint";
    let started = async || {
        let mut process = covenant(&line)
            .arg(cluster.endpoints())
            .dir(cluster.directory())
            .spawn()?;
        process
            .finished(WAIT_LIMIT)
            .await?
            .json()?
            .has(&format!("saga_id={id}"))
    };
    eventually(started).await?;
    Ok((id, kind))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_customer_pays_once_or_not_at_all_or_the_saga_is_stuck_and_says_why() -> Result<()> {
    let (etcd, listener) = (Etcd::start(1, "").await?, Listener::new().await?);
    let plan = Plan::new()?.on_etcd(&etcd, 2)?.set("cluster.lease_ms", 5_000);
    let mock = Mock::start(plan.others.iter().chain([&plan.coordinator])).await?;
    let services = copy_example(plan.directory(), listener.address()?, TIMEOUT, GRACE)?;
    let (repair, time) = watch::channel(None);
    let is_repaired = move || time.borrow().is_some_and(|time| Instant::now() >= time);
    let _proxy = tokio::spawn(proxy(listener, mock.address, 1, Faults::default(), is_repaired));
    let (mut cluster, mut orders) = (
        plan.set("http_services", services.display()).start().await?,
        Vec::new(),
    );
    let mut unseen = BTreeSet::from_iter(
        PROVIDERS
            .into_iter()
            .flat_map(|one| CASES.map(|case| (one, case))),
    );
    for round in 0..ROUNDS {
        for kind in &unseen {
            // The keys of the second round are too long for PayPal.
            orders.push(start(&cluster, *kind, &"x".repeat(round * 30)).await?);
        }
        let owner = cluster.complete().await?;
        if round == 0 {
            cluster.member(owner).process().pause()?;
            let taken_over = async || {
                cluster
                    .client()
                    .sagas()
                    .get(&orders[0].0, WAIT_LIMIT)
                    .await
                    .map_err(Into::into)
            };
            eventually(taken_over).await?;
            cluster.member(owner).process().go_on()?;
        } else {
            cluster.member(owner).kill_and_restart().await?;
        }
    }
    let stuck = audit(&cluster, &mock, &repair, &orders, &mut unseen).await?;
    ensure!(stuck <= orders.len() / 2, "{stuck} orders are stuck");
    repeat_until_seen(&mut cluster, &mock, &repair, unseen).await
}

/// Starts more orders and kills their coordinator, until one of each kind has run its course.
async fn repeat_until_seen(
    cluster: &mut Cluster,
    mock: &Mock,
    repair: &Repair,
    mut unseen: BTreeSet<Kind>,
) -> Result<()> {
    let mut rounds = 0..MORE_ROUNDS;
    while !unseen.is_empty() {
        let Some(round) = rounds.next() else {
            bail!("no order of these kinds ran its course: {unseen:?}");
        };
        let mut orders = Vec::new();
        for (number, kind) in unseen.iter().flat_map(|kind| [*kind; COPIES]).enumerate() {
            orders.push(start(cluster, kind, &format!("{round}-{number}")).await?);
        }
        let owner = cluster.complete().await?;
        cluster.member(owner).kill_and_restart().await?;
        audit(cluster, mock, repair, &orders, &mut unseen).await?;
    }
    Ok(())
}

/// Waits until each order rests, and compares it with the books of the mock. Takes the kinds of
/// those that ran their course out of `unseen`, and returns how many are stuck.
async fn audit(
    cluster: &Cluster,
    mock: &Mock,
    repair: &Repair,
    orders: &[(String, Kind)],
    unseen: &mut BTreeSet<Kind>,
) -> Result<usize> {
    repair.send_replace(Some(Instant::now() + LAST_FAULTS));
    let mut ended = Vec::new();
    for (id, kind) in orders {
        let rests = async || {
            let (saga, _) = cluster.client().sagas().get(id, WAIT_LIMIT).await?;
            ensure!(
                matches!(
                    saga.state(),
                    SagaState::Completed | SagaState::Compensated | SagaState::Stuck
                ),
                "{saga:?}"
            );
            Ok(saga)
        };
        ended.push((
            wait_until("the order to rest", Duration::from_secs(180), rests).await?,
            kind,
        ));
    }
    repair.send_replace(None);
    let (mock, mut stuck) = (mock.books()?, 0);
    for (saga, kind @ (_, (.., expected))) in ended {
        let done = mock["books"][&saga.saga_id].as_array().into_iter().flatten();
        let done = Vec::from_iter(done.filter_map(Value::as_str)).join(" ");
        let is_right = match saga.state() {
            SagaState::Stuck => {
                stuck += 1;
                saga.problem() == SagaProblem::OutcomeUnknown
                    && saga.detail.contains("look for it at the service")
                    && expected.starts_with(&done)
            }
            SagaState::Completed => done == *expected && done.ends_with("shipped"),
            // A step may also have used up its attempts.
            _ => CASES[1..].iter().any(|case| case.2 == done),
        };
        ensure!(is_right, "the providers have {done:?} for {saga:#?}");
        // An order that never reached its provider has the same books as a declined one.
        let was_refused = saga
            .history
            .iter()
            .any(|note| note.kind() == SagaNoteKind::Refused);
        let end = if was_refused {
            SagaState::Compensated
        } else {
            SagaState::Completed
        };
        if saga.state() == end && done == *expected {
            unseen.remove(kind);
        }
    }
    Ok(stuck)
}
