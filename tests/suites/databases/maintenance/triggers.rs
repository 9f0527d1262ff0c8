//! A trigger that is created in MariaDB behind a decided commit is seen, however that commit arrives in the end (A28).

use tokio::sync::watch;

use super::*;

#[derive(Clone, Copy, PartialEq)]
enum Commit {
    Unsent,
    Held,
    Free,
}

/// A site whose agent of "stock" works through a proxy, which holds each XA COMMIT and counts the reads of the triggers.
struct Slow {
    site: Databases,
    commit: watch::Sender<Commit>,
    looks: Arc<AtomicUsize>,
    line: Proxy,
}

impl Slow {
    async fn start() -> Result<Self> {
        let mut site = bank(Setup {
            separate_agents: true,
            ..Setup::default()
        })
        .await?;
        let line = Proxy::start(site.stock.address).await?;
        let (commit, looks) = (watch::Sender::new(Commit::Unsent), Arc::<AtomicUsize>::default());
        let shared = (commit.clone(), looks.clone());
        line.tap(Box::new(move |chunk| {
            let (commit, looks) = shared.clone();
            Box::pin(async move {
                let text = String::from_utf8_lossy(&chunk.bytes);
                looks.fetch_add(
                    text.matches("information_schema.triggers").count(),
                    Ordering::SeqCst,
                );
                if text.contains("XA COMMIT") && *commit.borrow() != Commit::Free {
                    commit.send_replace(Commit::Held);
                    commit
                        .subscribe()
                        .wait_for(|state| *state == Commit::Free)
                        .await
                        .ok()?;
                }
                Some(chunk.bytes)
            })
        }));
        site.agents = None;
        let stock = format!("stock={}", site.stock.url_at(line.address()));
        site.agents = Some(site.agent_command(&[&site.orders]).arg(stock).spawn()?);
        let is_back = async || {
            ensure!(line.passed().0 > 0, "the new agent has not connected");
            site.json(0, "status").await
        };
        wait_until("the new agents", WAIT_LIMIT, is_back).await?;
        site.wait_joined().await?;
        Ok(Self {
            site,
            commit,
            looks,
            line,
        })
    }

    /// Leaves a transfer decided, with its commit in the proxy, and then creates a trigger.
    async fn trigger_behind_a_commit(&self) -> Result<Manual> {
        let (transaction, mut commit) = (prepared(&self.site, "x").await?, self.commit.subscribe());
        tokio::select! {
            answer = transaction.execute() => drop(answer?),
            held = commit.wait_for(|state| *state == Commit::Held) => drop(held?),
        }
        ensure!(*commit.borrow() == Commit::Held, "no commit was sent");
        let create = "CREATE TRIGGER follow AFTER INSERT ON moves FOR EACH ROW SET @seen = 1";
        self.site.stock.admin(create).await.map(|_| transaction)
    }

    /// Ends the agents and their held commit, and starts others that work without the proxy.
    fn replace_agents(&mut self) -> Result<()> {
        self.site.agents = None;
        self.line.cut(covenant_tests::faults::Cut::Refuse);
        self.site.agents = Some(self.site.agent_command(&self.site.both()).spawn()?);
        Ok(())
    }

    async fn is_listed(&self, transaction: &Manual) -> Result<()> {
        let entry = format!(r#"transaction_id={} lacks=["stock"]"#, transaction.id);
        let is_listed = async || {
            let report = self.site.json(1, "reconcile").await?;
            contains(report.row("affected", &entry)?.text("detail")?, &["trigger"])
        };
        wait_until("the entry", 3 * WAIT_LIMIT, is_listed).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a28_a_trigger_that_comes_and_goes_while_the_commit_is_on_its_way_is_seen() -> Result<()> {
    let slow = Slow::start().await?;
    let transaction = slow.trigger_behind_a_commit().await?;
    // The second look begins when the first has its answer.
    let enough = slow.looks.load(Ordering::SeqCst) + 2;
    let has_looked = async || {
        (slow.looks.load(Ordering::SeqCst) >= enough)
            .then_some(())
            .context("too few")
    };
    wait_until("the agent's looks", WAIT_LIMIT, has_looked).await?;
    slow.site.stock.admin("DROP TRIGGER follow").await?;
    slow.commit.send_replace(Commit::Free);
    slow.is_listed(&transaction).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a28_a_commit_that_an_agent_makes_at_its_start_is_checked_too() -> Result<()> {
    let mut slow = Slow::start().await?;
    let transaction = slow.trigger_behind_a_commit().await?;
    slow.replace_agents()?;
    slow.is_listed(&transaction).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a28_a_commit_of_an_agent_whose_tables_are_locked_is_checked_too() -> Result<()> {
    let mut slow = Slow::start().await?;
    let transaction = slow.trigger_behind_a_commit().await?;
    let mut lock = slow.site.stock.admin_session().await?;
    lock.run("LOCK TABLES covenant_mark WRITE").await?;
    slow.replace_agents()?;
    let has_committed = async || has_rows(&slow.site.stock, "SELECT 1 FROM moves WHERE name = 'x'").await;
    wait_until("the commit", 3 * WAIT_LIMIT, has_committed).await?;
    slow.site.stock.admin("DROP TRIGGER follow").await?;
    drop(lock);
    slow.is_listed(&transaction).await
}
