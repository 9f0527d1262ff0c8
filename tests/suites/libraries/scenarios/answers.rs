//! Each way to commit loses its answer, and the application does what the error says.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use covenant_tests::databases::{Database, Kind, ORDERS, STOCK, Setup};
use covenant_tests::faults::Cut;
use covenant_tests::faults::proxy::{Chunk, Proxy};
use covenant_tests::prelude::*;
use tokio::sync::oneshot;

use super::Stage;
use super::faults::{connect, kill_and_arm};
use crate::script::{LONG, SHORT, Script, only, write};
use crate::service::{Language, Running, Service};
use crate::shop::Shop;

/// Where the connection breaks, seen from the moment at which the commit takes effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Break {
    Before,
    After,
}

/// A COMMIT, or its answer, that is stuck on the way. A message lets it go on, and dropping this loses it.
type Stuck = oneshot::Sender<()>;

struct Armed {
    moment: Break,
    /// The connection that has sent COMMIT.
    connection: Option<u64>,
    caught: oneshot::Sender<Stuck>,
}

#[derive(Default)]
struct Watch {
    armed: Option<Armed>,
    /// pgjdbc sends the text of COMMIT once on each connection, and from then on only this name.
    names: HashMap<u64, String>,
}

/// The way to a database. It has two proxies, so that the application's end can break while the server's end stays open.
struct Way {
    near: Proxy,
    far: Proxy,
    watch: Arc<Mutex<Watch>>,
}

impl Way {
    async fn to(database: &Database) -> Result<Self> {
        let (far, watch) = (
            Proxy::start(database.address).await?,
            Arc::<Mutex<Watch>>::default(),
        );
        let shared = Arc::clone(&watch);
        far.tap(Box::new(move |chunk| {
            let fate = shared.lock().expect("no tap panics").catch(&chunk);
            Box::pin(async move {
                if let Some(fate) = fate {
                    fate.await.ok()?;
                }
                Some(chunk.bytes)
            })
        }));
        let near = Proxy::start(far.address()).await?;
        Ok(Self { near, far, watch })
    }

    /// Runs the script until its COMMIT or the answer is stuck.
    async fn hold(&self, moment: Break, service: &Service, script: &Script) -> Result<(Running, Stuck)> {
        let (caught, mut stuck) = oneshot::channel();
        self.watch.lock().expect("no tap panics").armed = Some(Armed {
            moment,
            connection: None,
            caught,
        });
        loop {
            let mut running = service.run(script);
            match running.unless_answered(async { Ok((&mut stuck).await?) }).await? {
                Some(stuck) => return Ok((running, stuck)),
                // The pool had a connection that an earlier reset has broken.
                None => drop(running.fails_with("DATABASE_UNREACHABLE").await?),
            }
        }
    }

    /// Resets all of the application's connections, also the idle ones.
    fn reset(&self) {
        self.near.cut(Cut::Reset);
    }
}

impl Watch {
    fn catch(&mut self, chunk: &Chunk) -> Option<oneshot::Receiver<()>> {
        let is_commit = chunk.is_up && self.is_commit(chunk);
        let armed = self.armed.as_mut()?;
        if is_commit {
            armed.connection = Some(chunk.connection);
        }
        if armed.connection != Some(chunk.connection) || chunk.is_up != (armed.moment == Break::Before) {
            return None;
        }
        let (stuck, fate) = oneshot::channel();
        self.armed.take()?.caught.send(stuck).ok()?;
        Some(fate)
    }

    fn is_commit(&mut self, chunk: &Chunk) -> bool {
        let text = String::from_utf8_lossy(&chunk.bytes);
        if let Some((before, _)) = text.split_once("\0COMMIT\0")
            && let Some(at) = before.rfind("S_")
        {
            self.names
                .insert(chunk.connection, format!("\0{}\0", &before[at..]));
        }
        let is_named = self
            .names
            .get(&chunk.connection)
            .is_some_and(|name| text.contains(name));
        is_named || text.contains("COMMIT\0") || text.contains("XA COMMIT")
    }
}

/// Repeats work that has certainly not committed, also past the broken connections that a pool still has.
async fn repeat(service: &Service, script: &Script) -> Result<()> {
    loop {
        let answer = service.run(script).is("committed|failed").await?;
        if answer["outcome"] == "committed" {
            return Ok(());
        }
        answer.has("reason=DATABASE_UNREACHABLE effect=nothing")?;
    }
}

async fn service_behind(language: Language, shop: &Shop) -> Result<(Service, [Way; 2])> {
    let [orders, stock] = shop.databases.both();
    let ways = [Way::to(orders).await?, Way::to(stock).await?];
    let urls = [
        orders.url_at(ways[0].near.address()),
        stock.url_at(ways[1].near.address()),
    ];
    let line = Proxy::start(shop.databases.coordinator.launch().address()).await?;
    Ok((Service::start_with(language, line, None, urls).await?, ways))
}

/// The coordinator has no record of the transaction, and no way to ask takes that for a failure.
async fn is_not_denied(shop: &Shop, answer: &Value) -> Result<()> {
    let (databases, id) = (&shop.databases, answer.text("id")?);
    let asked = databases.exits(7, &format!("tx get {id}")).await?;
    asked.says(&["only that database can tell"])?;
    let created = covenant_agent::xa::first_run(id);
    let found = databases.client().get(id, created, WAIT_LIMIT).await?;
    found.is("UNKNOWN")?;
    databases.exits(7, &format!("tx abort {id}")).await?;
    let fence = format!(
        "tx abort {id} --created {}",
        covenant_kit::parse::time_text(created.context("no time")?)
    );
    for line in [fence, format!("tx get {id}")] {
        databases
            .exits(7, &line)
            .await?
            .says(&["it was fenced", "only its database can tell"])?;
    }
    let listed = databases.json(0, "tx list").await?;
    listed.row("transactions", &format!("transaction_id={id} outcome=UNKNOWN"))?;
    databases
        .json(0, &format!("tx show {id}"))
        .await?
        .has("transaction.outcome=UNKNOWN")
}

async fn has(database: &Database, label: &str) -> Result<bool> {
    // The lock waits for a session that has written the row, and has not ended yet.
    let lock = match database.kind {
        Kind::Postgres => "BEGIN; LOCK effect IN SHARE MODE; COMMIT",
        _ => "SELECT label FROM effect FOR UPDATE",
    };
    database.run(lock).await?;
    Ok(database
        .number(&format!("SELECT count(*) FROM effect WHERE label = '{label}'"))
        .await?
        > 0)
}

pub(super) async fn a_commit_alone_is_never_denied(stage: &mut Stage) -> Result<()> {
    let (service, ways) = service_behind(stage.language, &stage.shop).await?;
    for (at, name) in [ORDERS, STOCK].into_iter().enumerate() {
        for (moment, goes_on) in [
            (Break::Before, false),
            (Break::Before, true),
            (Break::After, false),
        ] {
            let label = format!("alone {moment:?} {goes_on}");
            let script = only(name, &label);
            let (running, stuck) = ways[at].hold(moment, &service, &script).await?;
            // The server may still answer an earlier message. If that met the reset, the COMMIT would be lost.
            ways[at].far.cut(Cut::HoldBoth);
            ways[at].reset();
            let answer = running.fails_with("CONNECTION_LOST").await?;
            let advice = format!("look for its changes in {name} once that session has ended");
            contains(answer.text("message")?, &[&advice])?;
            if goes_on {
                let _ = stuck.send(());
            } else {
                drop(stuck);
            }
            let has_committed = has(stage.shop.databases.both()[at], &label).await?;
            ways[at].far.heal(Cut::HoldBoth);
            ensure!(
                has_committed == (goes_on || moment == Break::After),
                "{name}: {label}"
            );
            is_not_denied(&stage.shop, &answer).await?;
            if !has_committed {
                repeat(&service, &script).await?;
            }
            stage.shop.expect_in(name, &label);
        }
    }
    for moment in [Break::Before, Break::After] {
        let label = format!("keyed {moment:?}");
        let (running, stuck) = ways[0]
            .hold(moment, &service, &only(ORDERS, &label).key(&label))
            .await?;
        ways[0].reset();
        drop(stuck);
        running.is("committed").await?;
        stage.shop.expect_in(ORDERS, &label);
    }
    stage.shop.settles().await
}

fn only_writer(label: &str) -> Script {
    Script::default()
        .sql(STOCK, "SELECT n FROM hot")
        .insert(ORDERS, label)
}

/// Only PostgreSQL tells that a branch has not written, so these servers are not the stage's.
pub(super) async fn the_only_writers_database_tells_its_outcome(stage: &mut Stage) -> Result<()> {
    let servers = tokio::try_join!(Database::postgres(ORDERS, &[]), Database::postgres(STOCK, &[]))?;
    let mut shop = Shop::on(Setup::default().start_on(servers.0, servers.1).await?).await?;
    let (service, [way, _to_stock]) = service_behind(stage.language, &shop).await?;
    let orders = shop.databases.orders.clone();

    let (running, _stuck) = way.hold(Break::After, &service, &only_writer("after")).await?;
    way.reset();
    let answer = running.is("committed").await?;
    answer.has("runs=1")?;
    shop.expect_in(ORDERS, "after");
    is_not_denied(&shop, &answer).await?;

    let (running, stuck) = way.hold(Break::Before, &service, &only_writer("before")).await?;
    way.reset();
    running.fails_with("DATABASE_UNREACHABLE").await?;
    // The answer stays true although the COMMIT still arrives.
    let _ = stuck.send(());
    repeat(&service, &only_writer("before")).await?;
    shop.expect_in(ORDERS, "before");
    shop.settles().await?;

    // The commit is visible, but is no success before the standby has it.
    let (mut running, stuck) = way
        .hold(Break::After, &service, &only_writer("replicated"))
        .await?;
    super::single::wait_for_an_absent_standby(&orders).await?;
    way.reset();
    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE 'DO %'";
    let waits = async || {
        ensure!(orders.number(waiting).await? > 0, "nothing waits for the standby");
        Ok(())
    };
    running.reaches(eventually(waits)).await?;
    super::single::name_standbys(&orders, "").await?;
    running.is("committed").await?;
    drop(stuck);
    shop.expect_in(ORDERS, "replicated");

    // Rust's driver does not show that somebody has cancelled this wait.
    if !matches!(stage.language, Language::Rust) {
        let (mut running, _stuck) = way
            .hold(Break::After, &service, &only_writer("cancelled"))
            .await?;
        super::single::wait_for_an_absent_standby(&orders).await?;
        way.reset();
        running.reaches(eventually(waits)).await?;
        orders
            .run(&waiting.replace("count(*)", "pg_cancel_backend(pid)"))
            .await?;
        running.fails_with("CONNECTION_LOST").await?;
        super::single::name_standbys(&orders, "").await?;
        shop.expect_in(ORDERS, "cancelled");
    }

    a_restarted_server_cannot_tell(&orders, &way, &service).await?;
    shop.settles().await
}

/// After a crash, or on another server, the transaction's number may be that of another transaction.
async fn a_restarted_server_cannot_tell(orders: &Database, way: &Way, service: &Service) -> Result<()> {
    for (label, is_crash) in [("crashed", true), ("restarted", false)] {
        let (running, stuck) = way.hold(Break::Before, service, &only_writer(label)).await?;
        way.near.cut(Cut::HoldDown);
        if is_crash {
            let writer = "SELECT pid FROM pg_locks WHERE relation = 'effect'::regclass";
            let pid = orders.number(writer).await?;
            program(format!("kill -KILL {pid}")).exits(0).await?;
            let has_recovered = async || {
                ensure!(orders.rows(writer).await?.is_empty(), "it is still running");
                Ok(())
            };
            eventually(has_recovered).await?;
        } else {
            orders.stop().await?;
            orders.start().await?;
        }
        orders
            .run(&"BEGIN; UPDATE hot SET n = 0; COMMIT;".repeat(20))
            .await?;
        way.reset();
        way.near.heal(Cut::HoldDown);
        running.fails_with("CONNECTION_LOST").await?;
        drop(stuck);
        ensure!(!has(orders, label).await?, "{label} has committed");
    }
    Ok(())
}

pub(super) async fn the_coordinator_tells_the_outcome_of_prepared_branches(stage: &mut Stage) -> Result<()> {
    let Stage {
        shop, first, second, ..
    } = stage;
    let cases = [
        (&*first, Cut::HoldUp, "ABORTED"),
        (&*second, Cut::HoldDown, "COMMITTED"),
    ];
    let script = |outcome| write(&format!("prepared {outcome}")).within(SHORT);
    for (service, ..) in cases {
        connect(shop, service, SHORT).await?;
    }
    let running = cases.map(|(service, cut, outcome)| {
        service.line.cut(cut);
        service.run(&script(outcome))
    });
    for (running, (service, _, outcome)) in running.into_iter().zip(cases) {
        let answer = running.fails_with("UNKNOWN").await?;
        service.line.heal(Cut::Lose);
        let get = format!("tx get {}", answer.text("id")?);
        contains(
            answer.text("message")?,
            &[&format!("`covenant {get}` tells the outcome")],
        )?;
        shop.databases
            .shows(0, &get, &format!("outcome={outcome}"))
            .await?;
        if outcome == "ABORTED" {
            service.run(&script(outcome)).is("committed").await?;
        }
        shop.expect(&[&format!("prepared {outcome}")]);
    }
    shop.settles().await
}

/// The state after an early answer and a takeover: the commit is visible, and the log has no acknowledgement of it.
pub(super) async fn a_deleted_key_waits_for_its_agent(stage: &mut Stage) -> Result<()> {
    const POINT: &str = "c.commit.forced";
    let mut shop = Shop::start_with(Setup {
        separate_agents: true,
        ..Setup::default()
    })
    .await?;
    let service = Service::start(stage.language, &shop.databases, None).await?;
    connect(&mut shop, &service, LONG).await?;
    let databases = &mut shop.databases;
    databases.orders.run("CREATE SEQUENCE runs").await?;
    kill_and_arm(databases, POINT).await?;
    let mut first = service.run(&write("job").key("job"));
    first.reaches(databases.coordinator.died_at(POINT)).await?;
    databases.agents.take().context("the agents run")?.kill()?;
    for database in databases.both() {
        for branch in database.prepared().await? {
            database
                .commit_manually(&covenant_agent::xa::XaId::parse(&branch).context("an XA id")?)
                .await?;
        }
    }
    databases.coordinator.restart().await?;
    first.is("committed").await?;
    databases
        .orders
        .run("DELETE FROM covenant_agent.key WHERE key = 'job'")
        .await?;

    // The agent stays away until the library has given up one run, and has begun the next.
    let mut again = service.run(&write("job").sql(ORDERS, "SELECT nextval('runs')").key("job"));
    let is_repeated = async || {
        ensure!(
            databases.orders.number("SELECT last_value FROM runs").await? > 1,
            "it is in its first run"
        );
        Ok(())
    };
    again
        .reaches(wait_until("a second run", 2 * WAIT_LIMIT, is_repeated))
        .await?;
    databases.agents = Some(databases.agent_command(&databases.both()).spawn()?);
    again.is("committed").await?;
    databases.shows(0, "status", "needs=[]").await?;
    shop.gained(&["job", "job"]).await
}
