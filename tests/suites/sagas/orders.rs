//! The order case: its demo, many orders through crashes, and what `covenant reconcile` says about sagas.

use std::collections::BTreeMap;

use covenant_client::Link;
use covenant_proto::v1::{ListSagasRequest, Saga, SagaState, StepKind, StepRun, StepState};
use covenant_shop::{Books, CREDIT, PRICE, Shop, order};
use covenant_tests::etcd::Etcd;
use covenant_tests::faults::dice::Dice;
use covenant_tests::prelude::*;
use covenant_tests::process::Family;
use futures_util::future::try_join_all;

/// For all orders to end, in a debug build on a busy machine.
const ALL_END: Duration = Duration::from_secs(180);

#[tokio::test]
async fn the_demo_runs_the_orders_both_ways_and_leaves_nothing() -> Result<()> {
    let family = Family::new()?;
    let report = family.adopt(covenant("demo --orders")).json(0).await?;
    report.has("passed=true checks=13")?;
    let books = "alice 4500, authorized 2, cooked 4, deliveries 2, escrow 0, notified 2, orders 2, shop 1500, stock 998";
    let late = "PaymentAuthorized -> inventory -> nothing to do";
    contains(
        &report.to_string(),
        &[books, late, "after the saga had begun to compensate"],
    )?;
    family.left_nothing()
}

#[tokio::test]
async fn reconcile_finds_a_failed_step_that_committed_and_a_stuck_saga() -> Result<()> {
    let cluster = Cluster::start().await?;
    ensure!(
        cluster
            .reconcile()
            .await?
            .exits(0)?
            .json()?
            .get("sagas")
            .is_none()
    );
    // Its only step is never run, which leaves the step's id free.
    let fail = async |id, kind: StepKind| {
        let mut request = order(id);
        let steps = &mut request.definition.as_mut().unwrap().steps;
        steps.retain(|step| step.name == "SettlePayment");
        steps[0].forward.as_mut().unwrap().branches[0].participant = "nobody".into();
        (steps[0].kind, steps[0].attempts, request.wait) = (kind.into(), 1, true);
        cluster.client().sagas().start(&request, WAIT_LIMIT).await
    };
    ensure!(fail("failed", StepKind::Pivot).await?.state() == SagaState::Compensated);
    cluster
        .reconcile()
        .await?
        .exits(0)?
        .json()?
        .has("sagas.sagas=1")?;

    cluster.commits(&Transfer::new("failed/1/do", 100)).await?;
    fail("stuck", StepKind::MustSucceed).await?;
    let report = cluster.reconcile().await?.exits(1)?.json()?;
    ensure!(report.column("differences", "kind")? == ["SAGA_STUCK", "SAGA_STEP_DIFFERS"]);
    ensure!(report.column("differences", "transaction_id")? == ["stuck", "failed/1/do"]);
    shell(report.text("differences.0.next.0")?)
        .await?
        .prints(&["SettlePayment"])
}

fn start_services(cluster: &Cluster) -> Result<Process> {
    cluster
        .covenant("demo-shop")
        .arg("--data-dir")
        .arg(cluster.directory())
        .spawn()
}

async fn list(cluster: &Cluster, states: &[SagaState]) -> Result<BTreeMap<String, Saga>> {
    let (mut request, mut all) = (ListSagasRequest::default(), BTreeMap::new());
    states.iter().for_each(|state| request.push_states(*state));
    loop {
        let page = cluster.client().sagas().list(&request, WAIT_LIMIT).await?;
        all.extend(page.sagas.into_iter().map(|saga| (saga.saga_id.clone(), saga)));
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            return Ok(all);
        }
    }
}

/// Adds the steps that a saga shows as done, and takes away those that it shows as undone.
fn book(books: &mut Books, saga: &Saga) {
    let count = |run: &Option<StepRun>| i64::from(run.iter().any(|run| run.state() == StepState::Done));
    for step in &saga.steps {
        let (done, undone) = (count(&step.forward), count(&step.undo));
        let (net, credit) = (done - undone, undone * CREDIT);
        let changes = match &*step.name {
            "CreateOrder" => vec![("orders", net)],
            "AuthorizePayment" => vec![("authorized", net)],
            "TakePayment" => vec![("alice", -net * PRICE), ("escrow", net * PRICE)],
            "ReserveInventory" => vec![("stock", -net)],
            "StartCooking" => vec![("cooked", done), ("shop", -credit), ("alice", credit)],
            "ArrangeDelivery" => vec![("deliveries", net)],
            "SettlePayment" => vec![("escrow", -net * PRICE), ("shop", net * PRICE)],
            "NotifyCustomer" => vec![("notified", net)],
            other => panic!("an unknown step: {other}"),
        };
        for (name, change) in changes {
            *books.entry(name.into()).or_default() += change;
        }
    }
}

/// Kills or pauses the services, or one of the three servers.
async fn disturb(
    cluster: &mut Cluster,
    services: &mut Process,
    who: Option<Who>,
    pause: Option<u64>,
) -> Result<()> {
    let process = who.map_or(&mut *services, |who| cluster.server(who).process());
    if let Some(millis) = pause {
        process.pause()?;
        tokio::time::sleep(Duration::from_millis(millis)).await;
        return process.go_on();
    }
    ensure!(!process.has_ended()?, "{}", process.tail());
    process.kill()?;
    match who {
        Some(who) => cluster.server(who).restart().await?,
        None => *services = start_services(cluster)?,
    }
    Ok(())
}

/// The orders are ten batches. Of each, a tenth is cancelled, a tenth not paid and two tenths not delivered.
async fn finish_under_faults(
    cluster: &mut Cluster,
    services: &mut Process,
    shop: &Shop,
    ids: &[String],
) -> Result<()> {
    let sagas = cluster.client().sagas();
    let mut dice = Dice::seeded(tier::seed(1)?);
    let tenth = ids.len() / 100;
    let mut faults = Vec::from_iter(0..10);
    for batch in ids.chunks(10 * tenth) {
        try_join_all(
            batch[9 * tenth..]
                .iter()
                .map(|id| sagas.cancel(id, "too slow", WAIT_LIMIT)),
        )
        .await?;
        shop.reply("payments", &batch[8 * tenth..9 * tenth], false)?;
        shop.reply("payments", batch, true)?;
        shop.reply("delivery", &batch[4 * tenth..6 * tenth], false)?;
        shop.reply("delivery", batch, true)?;
        cluster.reconcile().await?.exits(0)?;
        // Each process is killed and paused at least once, in a random order.
        let fault = faults.swap_remove(dice.below(faults.len()));
        let pause = (fault >= 6).then(|| dice.within(50, 500));
        disturb(cluster, services, Who::ALL.get(fault % 4).copied(), pause).await?;
    }
    wait_until("all orders to end", ALL_END, async || {
        let open = list(
            cluster,
            &[
                SagaState::Running,
                SagaState::ForwardOnly,
                SagaState::Compensating,
            ],
        )
        .await?;
        ensure!(
            open.is_empty(),
            "{} are open: {:?}",
            open.len(),
            open.values().next()
        );
        Ok(())
    })
    .await
}

/// The variable `ORDERS` says how many, in whole hundreds.
#[tokio::test]
async fn running_orders_survive_kill_9_of_everything_and_match_the_books() -> Result<()> {
    let accounts = |launch: Launch| launch.open("escrow=0:THB").open("shop=50000:THB");
    let mut cluster = Plan::new()?.with(Who::LedgerB, accounts).start().await?;
    let (shop, sagas) = (Shop::open(cluster.directory())?, cluster.client().sagas());
    let ledgers = [
        Link::new(&cluster.ledger_a.url())?,
        Link::new(&cluster.ledger_b.url())?,
    ];
    let mut expected = shop.books(&ledgers).await?;
    let mut services = start_services(&cluster)?;
    let tenth = tier::number("ORDERS", 100)? as usize / 100;
    let ids = Vec::from_iter((0..100 * tenth).map(|n| format!("order-{n}")));

    // No courier replies yet, so none can end. Half of each batch gets past the payment.
    for batch in ids.chunks(10 * tenth) {
        shop.reply("payments", &batch[..5 * tenth], true)?;
        try_join_all(
            batch
                .iter()
                .map(async |id| sagas.start(&order(id), WAIT_LIMIT).await),
        )
        .await?;
    }
    let is_cooking = async || {
        (shop.books(&ledgers).await?["cooked"] > 0)
            .then_some(())
            .context("no meal")
    };
    wait_until("the kitchen", ALL_END, is_cooking).await?;
    assert_eq!(list(&cluster, &[SagaState::Running]).await?.len(), ids.len());
    services.kill()?;
    Who::ALL
        .into_iter()
        .try_for_each(|who| cluster.server(who).kill())?;
    for who in Who::ALL.into_iter().rev() {
        cluster.server(who).restart().await?;
    }
    services = start_services(&cluster)?;

    finish_under_faults(&mut cluster, &mut services, &shop, &ids).await?;
    let all = list(&cluster, &[]).await?;
    for (n, id) in ids.iter().enumerate() {
        let end = match n / tenth % 10 {
            0..4 | 6..8 => SagaState::Completed,
            _ => SagaState::Compensated,
        };
        ensure!(all[id].state() == end, "{:?}", all[id]);
        book(&mut expected, &all[id]);
    }
    assert_eq!(shop.books(&ledgers).await?, expected);
    assert_eq!(
        ["escrow", "stock", "cooked", "authorized"].map(|name| expected[name]),
        [0, 1_000 - 60 * tenth as i64, 80 * tenth as i64, 60 * tenth as i64]
    );
    cluster.quiet(WAIT_LIMIT).await?;
    let report = cluster.reconcile().await?.exits(0)?.json()?;
    let (count, steps) = (ids.len(), 180 * tenth);
    report.has(&format!(
        "sagas.sagas={count} sagas.steps={steps} sagas.not_comparable=0"
    ))
}

#[tokio::test]
async fn orders_and_their_services_follow_a_take_over_and_a_hand_over() -> Result<()> {
    let etcd = Etcd::start(1, "").await?;
    let accounts = |launch: Launch| launch.open("escrow=0:THB").open("shop=50000:THB");
    let plan = Plan::new()?.with(Who::LedgerB, accounts).on_etcd(&etcd, 3)?;
    let mut cluster = plan.start().await?;
    let (shop, sagas) = (Shop::open(cluster.directory())?, cluster.client().sagas());
    let ledgers = [
        cluster.ledger_a.launch().link()?,
        cluster.ledger_b.launch().link()?,
    ];
    let mut expected = shop.books(&ledgers).await?;
    let _services = start_services(&cluster)?;
    let ids = Vec::from_iter((0..20).map(|n| format!("order-{n}")));
    let has_cooked = async |meals| {
        let cooked = async || {
            (shop.books(&ledgers).await?["cooked"] >= meals)
                .then_some(())
                .context("too few meals")
        };
        wait_until("the kitchen", ALL_END, cooked).await
    };
    try_join_all(
        ids.iter()
            .map(async |id| sagas.start(&order(id), WAIT_LIMIT).await),
    )
    .await?;
    shop.reply("payments", &ids[..10], true)?;
    has_cooked(1).await?;
    let owner = cluster.complete().await?;
    cluster.member(owner).kill()?;
    shop.reply("payments", &ids, true)?;
    has_cooked(11).await?;
    let owner = cluster.owner().await?;
    shop.reply("delivery", &ids[..5], false)?;
    shop.reply("delivery", &ids, true)?;
    cluster.member(owner).stop().await?;
    let ended = wait_until("all orders to end", ALL_END, async || {
        let ended = list(&cluster, &[SagaState::Completed, SagaState::Compensated]).await?;
        (ended.len() == ids.len())
            .then_some(ended)
            .context("some are open")
    });
    ended.await?.values().for_each(|saga| book(&mut expected, saga));
    assert_eq!(expected["notified"], 15);
    assert_eq!(shop.books(&ledgers).await?, expected);
    cluster.reconcile().await?.exits(0).map(drop)
}
