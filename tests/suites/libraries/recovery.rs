//! Crosses the libraries with takeovers on etcd, and with a restore from a backup.
//!
//! The services of all four languages meet each fault together, so that the servers are started once. Each knows both
//! coordinators, and reaches the first one through its line.
//!
//! Four services must act within real deadlines here, which a busy machine cannot ensure. So this is in the long tier.

use std::cell::OnceCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Instant;

use covenant_tests::databases::Setup;
use covenant_tests::etcd::{Etcd, complete, owner};
use covenant_tests::faults::Cut;
use covenant_tests::faults::proxy::Chunk;
use covenant_tests::prelude::*;
use covenant_tests::server::free_port;
use futures_util::future::try_join_all;

use crate::script::{Script, write};
use crate::service::{Language, Running, Service};
use crate::shop::Shop;

const LANGUAGES: [Language; 4] = [Language::Go, Language::Java, Language::Python, Language::Rust];

/// Four takeovers wait for it. A shorter lease could run out on a busy machine.
const LEASE_MS: u64 = 4_000;

/// The time until every deadline. The restored coordinator looks at a branch only after it.
const TIMEOUT: Duration = Duration::from_secs(15);

/// `run` waits this long for a key that is in doubt, up to ten times.
const LOCK_TIMEOUT: Duration = Duration::from_millis(100);

/// Every Execute of a library has these bytes.
const LIST_PREFIX: &[u8] = b"covenant-sql/1 ";

#[tokio::test]
async fn every_answer_is_true_after_a_takeover_and_after_a_restore() -> Result<()> {
    let (etcd, (nowhere, _reserved)) = (Etcd::start(1, "").await?, free_port()?);
    let on_etcd = |launch: Launch| {
        launch
            .variable("COVENANT_CLUSTER__URL", etcd.url())
            .variable("COVENANT_CLUSTER__CREATE", true)
            .variable("COVENANT_CLUSTER__LEASE_MS", LEASE_MS)
    };
    let alone = OnceCell::new();
    // With its true address, the standby would lead the services around their lines.
    let first = |launch: Launch| {
        on_etcd(alone.get_or_init(|| launch).clone()).argument(format!("--advertise=http://{nowhere}"))
    };
    let shop = Shop::start_with(Setup {
        coordinator: Some(&first),
        ..Setup::default()
    })
    .await?;
    let alone = alone.get().context("the coordinator was started")?;
    let second = on_etcd(alone.sibling("c2")?);
    let start = |language| Service::start(language, &shop.databases, Some(second.address()));
    let services = try_join_all(LANGUAGES.map(start)).await?;

    let mut stage = Stage { shop, services };
    let played = Box::pin(stage.play(&second, alone)).await;
    let tails = stage.services.iter().map(|service| service.process.tail());
    played.with_context(|| Vec::from_iter(tails).join("\n"))
}

struct Stage {
    shop: Shop,
    services: Vec<Service>,
}

/// A transaction that writes its label into both databases. With a key, the label is the key too.
struct Sent {
    service: usize,
    label: String,
    has_key: bool,
    running: Running,
}

/// All scripts have the same timeouts, because a service may have one instance of its library for each pair.
fn script(label: &str) -> Script {
    write(label).within(TIMEOUT).lock_timeout(LOCK_TIMEOUT)
}

impl Stage {
    async fn play(&mut self, second: &Launch, alone: &Launch) -> Result<()> {
        // A JVM's first transaction is slow, so it gets the long deadline.
        for service in &self.services {
            service.run(&write("first")).is("committed").await?;
            self.shop.expect(&["first"]);
        }
        for point in ["c.votes.all", "c.commit.forced"] {
            let began = Instant::now();
            let mut standby = second.clone().crash_at(point).start().await?;
            let played = self
                .the_owner_is_killed_before_its_answers_arrive(second, point)
                .await;
            played.context("after a SIGKILL")?;
            let played = self.the_owner_dies_in_a_commit(&mut standby, point).await;
            played.with_context(|| format!("after a crash at {point}"))?;
            eprintln!("two takeovers, the second at {point}: {:.1?}", began.elapsed());
        }
        let began = Instant::now();
        let played = self.a_backup_is_older_than_the_commits(alone).await;
        eprintln!("a restore: {:.1?}", began.elapsed());
        played.context("after a restore")
    }

    /// The second coordinator takes over, and the first one returns as its standby.
    async fn the_owner_is_killed_before_its_answers_arrive(
        &mut self,
        second: &Launch,
        name: &str,
    ) -> Result<()> {
        complete(&[self.shop.databases.coordinator.launch(), second]).await?;
        let sent = self.commit_unanswered(&format!("before {name}")).await?;
        self.kill_first()?;
        owner(&[second]).await?;
        self.shop.databases.coordinator.restart().await?;
        self.check(sent, "committed|unknown").await?;
        complete(&[self.shop.databases.coordinator.launch(), second]).await?;
        self.shop.databases.wait_joined().await
    }

    /// The first transaction to reach the point ends the owner, wherever the others are.
    async fn the_owner_dies_in_a_commit(&mut self, owner: &mut Server, point: &str) -> Result<()> {
        let sent = self.send(point, &[false, true]);
        owner.died_at(point).await?;
        self.check(sent, "committed|failed|unknown").await?;
        self.shop.databases.wait_joined().await
    }

    /// The restored coordinator knows neither the commits, nor the transactions that the old one may have decided.
    async fn a_backup_is_older_than_the_commits(&mut self, alone: &Launch) -> Result<()> {
        let databases = &self.shop.databases;
        let backup = databases.covenant("backup --to c1.backup");
        backup.dir(databases.directory()).exits(0).await?;
        let committed = self.commit_unanswered("forgotten").await?;
        let in_doubt = self.lose_executes("in doubt").await?;
        self.kill_first()?;
        self.restore(alone).await?;

        let mut keys = Vec::new();
        for one in committed {
            // Only a key can tell the outcome.
            let outcome = if one.has_key { "committed" } else { "unknown" };
            one.running.is(outcome).await?;
            keys.extend(one.has_key.then_some(one.label));
        }
        let mut labels = Vec::new();
        for one in in_doubt {
            one.running.is("unknown").await?;
            labels.push(one.label);
        }
        self.find_used(&keys).await?;
        for one in self.send("while suspect", &[false]) {
            one.running.is("failed").await?;
        }
        self.commit_as_operator(labels.len()).await?;
        self.shop
            .expect(&Vec::from_iter(labels.iter().map(String::as_str)));
        self.find_used(&labels).await?;
        self.shop.settles().await
    }

    /// Starts the first coordinator from the backup, without etcd.
    async fn restore(&mut self, alone: &Launch) -> Result<()> {
        let databases = &mut self.shop.databases;
        std::fs::remove_dir_all(alone.data_dir())?;
        let restore = covenant("restore --from c1.backup --data-dir c1 --reason test");
        restore.dir(databases.directory()).exits(0).await?;
        databases.coordinator.respawn_as(alone)?;
        databases.coordinator.wait_ready().await
    }

    /// Fails unless the libraries and the agents have left this many transactions prepared, even after their deadline.
    async fn commit_as_operator(&self, count: usize) -> Result<()> {
        let databases = &self.shop.databases;
        databases
            .exits(0, "coordinator clear-suspect --reason restored --yes")
            .await?;
        wait_until("the agents to judge", TIMEOUT + WAIT_LIMIT, async || {
            let listed = databases.json(0, "branch list").await?;
            let states = listed.column("branches", "state")?;
            let undecided = states.iter().filter(|state| **state == "UNDECIDED");
            ensure!(undecided.count() == 2 * count, "{listed}");
            Ok(())
        })
        .await?;
        self.shop.has_prepared(count).await?;
        self.shop.has_its_rows().await?;
        for branch in databases.orders.prepared().await? {
            let (id, _) = branch.split_once('.').context("an XA id has dots")?;
            let resolve = format!("branch resolve {id} --commit --reason test --yes");
            databases.exits(0, &resolve).await?;
        }
        databases.nothing_prepared().await
    }

    /// Sends each service one transaction for each entry of `keys`, which says whether it has a key.
    fn send(&self, name: &str, keys: &[bool]) -> Vec<Sent> {
        let mut sent = Vec::new();
        for (service, language) in LANGUAGES.iter().enumerate() {
            for &has_key in keys {
                let label = format!("{language:?} {name}{}", if has_key { " with a key" } else { "" });
                let script = script(&label);
                let running = self.services[service].run(&if has_key { script.key(&label) } else { script });
                sent.push(Sent {
                    service,
                    label,
                    has_key,
                    running,
                });
            }
        }
        sent
    }

    /// Commits two transactions of each service at the first coordinator, while the lines hold its answers.
    async fn commit_unanswered(&mut self, name: &str) -> Result<Vec<Sent>> {
        // A service cannot connect once its line is held.
        for one in self.send("connected", &[false]) {
            one.running.is("committed").await?;
            self.shop.expect(&[&one.label]);
        }
        for service in &self.services {
            service.line.cut(Cut::HoldDown);
        }
        let sent = self.send(name, &[false, true]);
        for one in &sent {
            self.shop.expect(&[&one.label]);
        }
        eventually(async || self.shop.has_its_rows().await).await?;
        Ok(sent)
    }

    /// Sends each service a transaction with a key, and waits until its line has swallowed that Execute.
    async fn lose_executes(&self, name: &str) -> Result<Vec<Sent>> {
        let mut lost = Vec::new();
        for service in &self.services {
            let is_lost = Arc::new(AtomicBool::new(false));
            lost.push(is_lost.clone());
            service.line.tap(Box::new(move |Chunk { bytes, is_up, .. }| {
                let has_list = bytes.windows(LIST_PREFIX.len()).any(|text| text == LIST_PREFIX);
                if is_up && has_list && !is_lost.swap(true, SeqCst) {
                    return Box::pin(std::future::pending());
                }
                Box::pin(async { Some(bytes) })
            }));
        }
        let sent = self.send(name, &[true]);
        eventually(async || {
            ensure!(lost.iter().all(|is_lost| is_lost.load(SeqCst)), "{lost:?}");
            Ok(())
        })
        .await?;
        Ok(sent)
    }

    /// Sends SIGKILL to the first coordinator. What the lines have held is lost.
    fn kill_first(&mut self) -> Result<()> {
        self.shop.databases.coordinator.kill()?;
        for service in &self.services {
            service.line.heal(Cut::Lose);
        }
        Ok(())
    }

    /// Compares the answers with the databases once nothing is prepared, and then repeats each key.
    async fn check(&mut self, sent: Vec<Sent>, outcomes: &str) -> Result<()> {
        let mut answers = Vec::new();
        for one in sent {
            let answer = one.running.is(outcomes).await?;
            answers.push((one.service, one.label, one.has_key, answer));
        }
        self.shop.databases.nothing_prepared().await?;
        let rows = self.shop.read().await?;
        for (service, label, has_key, answer) in answers {
            let has_effect = rows.iter().any(|row| row.ends_with(&label));
            let lie = if has_effect { "failed" } else { "committed" };
            ensure!(answer["outcome"] != lie, "{label}: {answer} with {rows:?}");
            if has_key {
                let outcome = if has_effect { "already_done" } else { "committed" };
                self.services[service]
                    .run(&script(&label).key(&label))
                    .is(outcome)
                    .await?;
            }
            if (has_effect || has_key) && !self.shop.expects(&label) {
                self.shop.expect(&[&label]);
            }
        }
        self.shop.settles().await
    }

    /// Repeats each key at every service.
    async fn find_used(&self, keys: &[String]) -> Result<()> {
        for service in &self.services {
            for key in keys {
                service.run(&script(key).key(key)).is("already_done").await?;
            }
        }
        Ok(())
    }
}
