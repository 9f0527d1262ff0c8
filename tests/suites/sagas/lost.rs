//! Sagas after the coordinator's log is lost: their participants are asked how far they had come (G14, G15).

use std::collections::BTreeSet;
use std::fs;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use covenant_action::{Action, Answer, Failure, sqlite};
use covenant_tests::prelude::*;
use tokio::task::JoinSet;

use super::played::{Played, act, pay, reaches, saga, start};

/// Books a seat for every saga that is not held back.
#[derive(Clone, Default)]
struct Seats(Arc<Mutex<BTreeSet<&'static str>>>);

impl Seats {
    fn held(&self) -> MutexGuard<'_, BTreeSet<&'static str>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl sqlite::Handler for Seats {
    fn act(&self, _: &rusqlite::Connection, action: &Action) -> Result<Answer, Failure> {
        match self.held().contains(&*action.saga_id) {
            true => Err(Failure::TryAgain("held back".into())),
            false => Ok(Answer::Done(b"12A".to_vec())),
        }
    }
}

struct Shop {
    cluster: Cluster,
    seats: Seats,
    _service: JoinSet<Result<(), covenant_action::Error>>,
}

/// Each order has an amount of its own, so that bob's balance says which ones paid, and how often.
const ORDERS: [(&str, i64); 5] = [
    ("cancelled", 1),
    ("paid", 10),
    ("waiting", 100),
    ("later", 1_000),
    ("done", 10_000),
];

impl Shop {
    /// Three orders wait for their seat at the backup. Then one is cancelled, one pays, and two more start.
    async fn before_the_loss() -> Result<Self> {
        let (cluster, seats, mut service) = (Cluster::start().await?, Seats::default(), JoinSet::new());
        seats.held().extend(["cancelled", "paid", "waiting", "later"]);
        let (url, path, handler) = (
            cluster.coordinator.url(),
            cluster.directory().join("seats.db"),
            seats.clone(),
        );
        service.spawn(async move { sqlite::serve("seats", &url, path, handler).await });
        let shop = Self {
            cluster,
            seats,
            _service: service,
        };
        for (id, amount) in ORDERS {
            shop.write(id, amount, "seats")?;
        }
        for id in ["cancelled", "paid", "waiting"] {
            shop.run(0, &format!("saga start {id}.yaml --id {id}")).await?;
            reaches(&shop.cluster, id, "Running: Done Waiting").await?;
        }
        shop.run(0, "backup --to c1.backup").await?;
        shop.run(0, "saga cancel cancelled").await?;
        shop.run(1, "saga watch cancelled").await?;
        shop.seats.held().remove("paid");
        shop.run(0, "saga watch paid").await?;
        shop.run(0, "saga start done.yaml --id done --wait").await?;
        shop.run(0, "saga start later.yaml --id later").await?;
        reaches(&shop.cluster, "later", "Running: Done Waiting").await?;
        shop.cluster.quiet(WAIT_LIMIT).await?;
        Ok(shop)
    }

    fn write(&self, id: &str, amount: i64, service: &str) -> Result<()> {
        let held = format!("account: ledger-a/alice, reservation: {id}");
        let steps = format!(
            "steps:
  - name: hold
    do: {{reserve: {{{held}, amount: {amount}, expires-after: 1h}}}}
    undo: {{release: {{{held}}}}}
  - {{name: book, attempts: 1000, backoff: 20ms, do: {{action: {service}, text: book}}, undo: {{action: {service}, text: free}}}}
  - name: pay
    pivot: true
    do: {{post: {{from: ledger-a/alice, to: ledger-b/bob, amount: {amount}, reservation: {id}}}}}
"
        );
        Ok(fs::write(
            self.cluster.directory().join(format!("{id}.yaml")),
            steps,
        )?)
    }

    async fn run(&self, code: i32, line: &str) -> Result<Ran> {
        let command = self.cluster.covenant(line).dir(self.cluster.directory());
        command.timeout(Duration::from_secs(150)).exits(code).await
    }

    async fn lose_the_log(&mut self, restores: bool) -> Result<()> {
        self.cluster.coordinator.kill()?;
        fs::remove_dir_all(self.cluster.coordinator.data_dir())?;
        if restores {
            let restore = covenant("restore --from c1.backup --data-dir c1 --reason disk");
            restore.dir(self.cluster.directory()).exits(0).await?;
        }
        self.seats.held().clear();
        self.cluster.coordinator.restart().await?;
        self.cluster.wait_joined().await?;
        eventually(async || self.run(0, "participant history seats").await)
            .await
            .map(drop)
    }

    async fn lost(&self) -> Result<Vec<String>> {
        let listed = self.run(0, "saga list --lost -o json").await?.json()?;
        let sagas = listed["sagas"].as_array().context("a list")?.iter();
        Ok(sagas
            .filter_map(|one| Some(one["saga_id"].as_str()?.to_owned()))
            .collect())
    }

    /// Every order but the cancelled one has paid exactly once, and nothing stays reserved.
    async fn resumes_and_balances(self) -> Result<()> {
        self.run(0, "saga resolve resume --all --reason lost --yes")
            .await?;
        for (id, _) in &ORDERS[1..] {
            ensure!(
                reaches(&self.cluster, id, "Completed: Done Done Done")
                    .await?
                    .by_hand
            );
        }
        self.cluster
            .shows(
                8,
                "saga get cancelled",
                "state=COMPENSATED steps.0.undo.state=DONE steps.2.do=null",
            )
            .await?;
        self.cluster.quiet(WAIT_LIMIT).await?;
        assert_eq!(self.cluster.bob().await?, 11_110);
        covenant("accounts --ledger")
            .arg(self.cluster.ledger_a.url())
            .json(0)
            .await?
            .has("accounts.0.account=alice accounts.0.reserved=0")?;
        assert_eq!(self.lost().await?, [""; 0]);
        let flags = self.cluster.ledger_flags();
        self.run(0, &format!("reconcile --since 2026-01-01T00:00:00Z {flags}"))
            .await?;
        self.run(0, "audit list")
            .await?
            .prints(&["SagaRecover", "SagaRetry", "SagaTurnBack"])
    }
}

const RECOVER: &str = "saga recover cancelled.yaml paid.yaml waiting.yaml later.yaml done.yaml --reason lost";

#[tokio::test]
async fn g14_after_a_restore_each_saga_goes_on_from_what_its_participants_remember() -> Result<()> {
    let mut shop = Shop::before_the_loss().await?;
    shop.lose_the_log(true).await?;
    shop.run(0, "coordinator clear-suspect --reason off --yes")
        .await?;
    let cancelled = shop.run(8, "saga get cancelled -o json").await?.json()?;
    cancelled.has("options.0.order=retry options.0.allowed=false options.3.allowed=true")?;
    contains(
        &cancelled["remembered"].to_string(),
        &["cancelled/1/undo", "ledger-a"],
    )?;
    let paid = shop.run(8, "saga get paid -o json").await?.json()?;
    paid.has("options.0.allowed=true options.3.order=turn-back options.3.allowed=false")?;
    assert_eq!(shop.lost().await?, ["done", "later"]);
    shop.run(0, &format!("{RECOVER} --yes"))
        .await?
        .prints(&["KNOWN", "RECOVERED"])?;
    // This is still the minute after clear-suspect, which a turn back must wait out instead of failing.
    shop.run(0, "saga resolve turn-back cancelled --reason lost --yes")
        .await?;
    shop.resumes_and_balances().await
}

#[tokio::test]
async fn g14_no_saga_resumes_beside_a_correction_that_does_not_name_its_step() -> Result<()> {
    let mut shop = Shop::before_the_loss().await?;
    let id = format!("correction:ledger-a:correction:{}", "0a".repeat(16));
    let book =
        format!("transfer --from ledger-a/@clearing --to ledger-a/alice --amount 1 --currency THB --id {id}");
    shop.run(0, &book).await?;
    shop.lose_the_log(false).await?;
    shop.run(0, "saga recover done.yaml --reason lost --yes").await?;
    let refused = shop
        .run(6, "saga resolve resume done --reason lost --yes")
        .await?;
    refused.prints(&[&id, "does not say which step"])
}

#[tokio::test]
async fn g15_without_a_backup_sagas_come_back_from_their_definitions() -> Result<()> {
    let mut shop = Shop::before_the_loss().await?;
    shop.lose_the_log(false).await?;
    let all = ["cancelled", "done", "later", "paid", "waiting"];
    shop.write("never", 5, "seats")?;
    shop.write("other", 5, "kitchen")?;
    shop.run(0, "saga recover never.yaml --reason lost --yes")
        .await?
        .prints(&["NOT_FOUND"])?;
    let wrong = shop
        .run(6, "saga recover other.yaml --id paid --reason lost --yes")
        .await?;
    wrong.says(&["seats remembers paid/2/do", "another definition"])?;
    shop.run(0, &format!("{RECOVER} --dry-run")).await?;
    assert_eq!(shop.lost().await?, all);
    shop.run(0, &format!("{RECOVER} --yes")).await?;
    let retry = shop
        .run(6, "saga resolve retry cancelled --reason r --yes")
        .await?;
    retry.says(&["ledger-a remembers cancelled/1/undo"])?;
    shop.run(6, "saga resolve turn-back paid --reason r --yes")
        .await?
        .says(&["pivot"])?;

    // Only ledger B could say whether it has a step, so nothing goes on without it.
    shop.cluster.ledger_b.kill()?;
    shop.run(6, "saga resolve resume --all --reason r --yes")
        .await?
        .prints(&["ledger-b"])?;
    shop.run(7, "saga list --lost")
        .await?
        .says(&["no answer from ledger-b"])?;
    shop.cluster.ledger_b.restart().await?;
    shop.cluster.wait_joined().await?;
    shop.run(0, "saga resolve turn-back cancelled --reason r --yes")
        .await?;
    let several = shop
        .run(0, "saga resolve turn-back cancelled waiting --reason r --dry-run")
        .await?;
    several.says(&["cancelled is already compensating or compensated"])?;
    shop.resumes_and_balances().await
}

#[tokio::test]
async fn g14_a_step_in_doubt_is_decided_first_and_a_silent_service_needs_evidence() -> Result<()> {
    let mut cluster = Cluster::crashing(Who::LedgerB, "p.vote.sent:S/1/do").await?;
    let request = saga("S", &[pay(7), act()]);
    start(&cluster, &request).await?;
    cluster.ledger_b.died_at("p.vote.sent").await?;
    cluster
        .shows(0, "tx get S/1/do", "branches.0.state=COMMITTED")
        .await?;
    cluster.coordinator.kill()?;
    fs::remove_dir_all(cluster.coordinator.data_dir())?;
    cluster.coordinator.restart().await?;
    cluster.ledger_b.restart().await?;
    cluster.wait_joined().await?;
    // This service ignores questions, as one of an older version does.
    let _service = Played::join(&cluster, "one").await?;
    let recover = covenant_client::v1::RecoverSagaRequest {
        saga_id: "S".into(),
        definition: request.definition,
        actor: "a".into(),
        reason: "r".into(),
        ..Default::default()
    };
    cluster.client().sagas().recover(&recover, WAIT_LIMIT).await?;
    cluster
        .exits(8, "saga get S")
        .await?
        .says(&["no answer from played"])?;
    let retry = "saga resolve retry S --reason r --yes";
    cluster.exits(6, retry).await?.says(&["played", "--evidence"])?;
    let retry = format!("{retry} --evidence looked");
    cluster
        .exits(6, &retry)
        .await?
        .says(&["S/1/do is in doubt at ledger-b"])?;
    let resolve = format!(
        "branch resolve --all --as-peers --else-abort --peer {} --reason r --yes",
        cluster.ledger_a.url()
    );
    cluster.ledger_b.exits(0, &resolve).await?;
    cluster.exits(0, &retry).await?;
    reaches(&cluster, "S", "Running: Done Running").await?;
    assert_eq!(cluster.bob().await?, 7);
    Ok(())
}

#[tokio::test]
async fn else_abort_ends_the_branches_that_no_ledger_has_ended() -> Result<()> {
    let mut cluster = Cluster::crashing(Who::Coordinator, "c.votes.all:T").await?;
    let caller = cluster.send(Transfer::new("T", 5).transaction());
    cluster.coordinator.died_at("c.votes.all").await?;
    caller.abort();
    fs::remove_dir_all(cluster.coordinator.data_dir())?;
    cluster.coordinator.restart().await?;
    cluster.wait_joined().await?;
    for (own, peer) in [
        (&cluster.ledger_a, &cluster.ledger_b),
        (&cluster.ledger_b, &cluster.ledger_a),
    ] {
        let resolve = format!(
            "branch resolve --all --as-peers --else-abort --peer {} --reason r --yes",
            peer.url()
        );
        own.json(0, &resolve)
            .await?
            .has("branches.0.decision=ABORT branches.0.result=DONE")?;
    }
    Ok(())
}

#[tokio::test]
async fn g15_a_saga_that_may_have_ended_long_ago_comes_back_only_on_request() -> Result<()> {
    let mut cluster = Plan::new()?.set("sagas.retention_ms", 1_000).start().await?;
    let steps = "steps: [{name: pay, do: {transfer: {from: ledger-a/alice, to: ledger-b/bob, amount: 1}}, undo: none}]";
    let file = cluster.directory().join("old.yaml");
    fs::write(&file, steps)?;
    // With `--wait`, the saga could expire before the command looks at it.
    cluster
        .exits(0, &format!("saga start {} --id old", file.display()))
        .await?;
    eventually(async || {
        ensure!(cluster.bob().await? == 1);
        Ok(())
    })
    .await?;
    cluster.quiet(WAIT_LIMIT).await?;
    cluster.coordinator.kill()?;
    fs::remove_dir_all(cluster.coordinator.data_dir())?;
    cluster.coordinator.restart().await?;
    cluster.wait_joined().await?;
    let recover = format!("saga recover {} --reason r --yes", file.display());
    cluster
        .shows(0, &format!("{recover} --dry-run"), "sagas.0.result=SAGA_TOO_OLD")
        .await?;
    cluster
        .json(0, &format!("{recover} --allow-old"))
        .await?
        .has("sagas.0.result=RECOVERED")
}
