//! Votes without a look, and the cases in which the agent must still look (A26).

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use covenant_agent::xa::XaId;
use covenant_tests::databases::{Database, Dump, ORDERS, STOCK, Setup};
use covenant_tests::faults::Cut;
use covenant_tests::faults::proxy::Proxy;
use covenant_tests::prelude::*;

use super::Stage;
use super::single::{name_standbys, wait_for_an_absent_standby};
use crate::script::{Script, write};
use crate::service::{Language, Running, Service};
use crate::shop::Shop;
use crate::wire::Wire;

const MAX_AGE: Duration = Duration::from_secs(1);
const LONGER_THAN_A_SWEEP: Duration = Duration::from_millis(1_200);

/// Servers whose agents accept attestations.
struct Attesting {
    language: Language,
    shop: Shop,
    orders: Database,
}

impl Attesting {
    async fn start(stage: &Stage) -> Result<Self> {
        let shop = Shop::start_with(Setup {
            postgres: &["shared_preload_libraries=pg_stat_statements"],
            coordinator: Some(&|launch| launch.argument(format!("--max-attestation-age={MAX_AGE:?}"))),
            ..Setup::default()
        })
        .await?;
        let (language, orders) = (stage.language, shop.databases.orders.clone());
        orders.admin("CREATE EXTENSION pg_stat_statements").await?;
        Ok(Self {
            language,
            shop,
            orders,
        })
    }

    async fn service(&self, orders: String) -> Result<Service> {
        let databases = &self.shop.databases;
        let line = Proxy::start(databases.coordinator.launch().address()).await?;
        Service::start_with(self.language, line, None, [orders, databases.stock.url()]).await
    }

    async fn calls_of(&self, pattern: &str) -> Result<i64> {
        let count =
            format!("SELECT coalesce(sum(calls), 0) FROM pg_stat_statements WHERE query LIKE '{pattern}'");
        self.orders.number(&count).await
    }

    /// Commits a transaction, and returns whether the agent of "orders" has looked.
    async fn looks_at(&mut self, service: &Service, script: &Script) -> Result<bool> {
        const LOOK: &str = "SELECT m.ctid%pg_prepared_xacts%";
        let before = self.calls_of(LOOK).await?;
        service.run(script).is("committed").await?;
        self.shop.gained(&["attested"]).await?;
        Ok(self.calls_of(LOOK).await? > before)
    }

    /// The agent also looks if it has stored its marks meanwhile, or the machine is slow.
    async fn until_attested(&mut self, service: &Service, script: &Script) -> Result<()> {
        let began = std::time::Instant::now();
        while self.looks_at(service, script).await? {
            ensure!(began.elapsed() < WAIT_LIMIT, "the agent always looks");
        }
        Ok(())
    }

    async fn marks(&self) -> Result<String> {
        let marks =
            "SELECT concat_ws(' ', log_position, low_seq) FROM covenant_agent.mark WHERE tag ~ '^[0-9a-f]+$'";
        self.orders.value(marks).await
    }

    /// Holds a transaction's Execute, and rolls its branch back after this time. It also returns the marks at that time.
    async fn loses_a_branch(&self, service: &Service, after: Duration) -> Result<(Running, String)> {
        service.line.cut(Cut::HoldUp);
        let mut running = service.run(&write("lost"));
        running.reaches(self.shop.has_prepared(1)).await?;
        let id = XaId::parse(&self.orders.prepared().await?[0]).context("the id is malformed")?;
        tokio::time::sleep(after).await;
        self.orders.roll_back_manually(&id).await?;
        let marks = self.marks().await?;
        service.line.heal(Cut::HoldUp);
        Ok((running, marks))
    }
}

pub(super) async fn an_attested_branch_needs_no_look_and_no_further_round_trip(
    stage: &mut Stage,
) -> Result<()> {
    let (mut site, mut wire) = (Attesting::start(stage).await?, Wire::default());
    let service = site.service(wire.connect(&site.orders).await?).await?;
    let plain = write("attested");
    site.until_attested(&service, &plain).await?;
    wire.settles(async || {
        wire.take();
        site.looks_at(&service, &plain).await?;
        let sent = wire.take();
        let last = sent.rsplit('|').next().unwrap_or_default();
        let is_together = last.starts_with(" SELECT") && last.ends_with(" SELECT PREPARE SELECT");
        ensure!(is_together, "it sent {sent}");
        Ok(())
    })
    .await?;

    // The library does not know that this one writes.
    let hidden = "WITH new AS (INSERT INTO effect VALUES ('attested') RETURNING 1) SELECT * FROM new";
    let hidden = Script::default().sql(ORDERS, hidden).insert(STOCK, "attested");
    site.until_attested(&service, &hidden).await?;

    let called = Script::default().insert(ORDERS, "attested");
    let caller = Script::default()
        .insert(STOCK, "attested")
        .call(&service.join_url(), called);
    ensure!(
        site.looks_at(&service, &caller).await?,
        "a called service's branch got no look"
    );
    site.until_attested(&service, &plain).await?;

    // Libraries go on attesting for a few seconds, to an agent that no longer listens.
    let coordinator = &mut site.shop.databases.coordinator;
    coordinator.kill()?;
    let launch = coordinator.launch().without("--max-attestation-age=");
    *coordinator = launch.start().await?;
    site.shop.databases.wait_joined().await?;
    ensure!(
        site.looks_at(&service, &plain).await?,
        "it did not look without the setting"
    );
    Ok(())
}

async fn is_not_allowed(running: Running) -> Result<()> {
    let answer = running.is("failed").await?;
    ensure!(
        answer.to_string().contains("BRANCH_NOT_ALLOWED"),
        "the answer is {answer}"
    );
    Ok(())
}

pub(super) async fn an_attestation_needs_the_rights_of_both_roles(stage: &mut Stage) -> Result<()> {
    let mut site = Attesting::start(stage).await?;
    let (orders, plain) = (site.orders.clone(), write("attested"));
    let agent: String = orders
        .value("SELECT tableowner FROM pg_tables WHERE tablename = 'mark'")
        .await?;
    let grants = format!(
        "CREATE ROLE other; CREATE ROLE till LOGIN; GRANT ALL ON effect TO till, other; \
         GRANT USAGE ON SCHEMA covenant_agent TO till, other; GRANT SELECT ON covenant_agent.identity TO till, other; \
         GRANT SELECT, INSERT ON covenant_agent.proof, covenant_agent.key TO till, other; GRANT till TO {agent}"
    );
    orders.admin(&grants).await?;
    let url = orders.url().replace(&format!("//{agent}@"), "//till@");
    let service = site.service(url.clone()).await?;
    for _ in 0..3 {
        ensure!(site.looks_at(&service, &plain).await?, "it did not look");
    }
    // The Rust service has no subscriber for its logs.
    let is_told = service
        .process
        .tail()
        .contains("GRANT SELECT ON covenant_agent.mark");
    ensure!(
        is_told || matches!(stage.language, Language::Rust),
        "nobody is told of the missing right"
    );

    orders
        .admin("GRANT SELECT ON covenant_agent.mark TO till")
        .await?;
    let service = site.service(url.clone()).await?;
    site.until_attested(&service, &plain).await?;
    orders.admin(&format!("REVOKE till FROM {agent}")).await?;
    is_not_allowed(service.run(&write("refused"))).await?;
    site.shop.settles().await?;

    // Only the role of the branch may use the agent's schema, and that role ends with the prepare.
    let gate = format!("CREATE ROLE gate LOGIN NOINHERIT IN ROLE till; GRANT till TO {agent}");
    orders.admin(&gate).await?;
    let gated = site.service(url.replace("//till@", "//gate@")).await?;
    let as_till = Script::default().sql(ORDERS, "SET LOCAL ROLE till");
    let as_till = as_till.insert(ORDERS, "attested").insert(STOCK, "attested");
    ensure!(site.looks_at(&gated, &as_till).await?, "it did not look");

    // The role that counts is the one at the prepare, and not the session's.
    orders.admin("ALTER ROLE till SUPERUSER").await?;
    site.until_attested(&service, &plain).await?;
    let as_other = write("refused").sql(ORDERS, "SET LOCAL ROLE other");
    is_not_allowed(service.run(&as_other)).await?;
    site.shop.settles().await
}

pub(super) async fn the_attestation_of_a_copy_is_a_plain_abort(stage: &mut Stage) -> Result<()> {
    let mut site = Attesting::start(stage).await?;
    let (orders, own) = (site.orders.clone(), site.service(site.orders.url()).await?);
    site.until_attested(&own, &write("attested")).await?;
    let dump = Dump::of(&orders).await?;
    let marks = "SELECT string_agg(format('(%L::covenant_agent.mark)', m), ', ') FROM covenant_agent.mark m";
    for copy in [
        orders.another("clone").await?,
        Database::postgres(ORDERS, &[]).await?,
    ] {
        dump.restore(&copy).await?;
        let service = site.service(copy.url()).await?;
        // The first transaction of a service is too slow for its attestation.
        for _ in 0..3 {
            let same = format!(
                "TRUNCATE covenant_agent.mark; INSERT INTO covenant_agent.mark SELECT (m).* FROM (VALUES {}) v (m)",
                orders.value::<String>(marks).await?
            );
            copy.admin(&same).await?;
            service
                .run(&write("in a copy"))
                .fails_with("BRANCH_MISSING")
                .await?;
            copy.nothing_prepared().await?;
        }
        site.shop.settles().await?;
    }

    // A dump that lacks a key is loaded, and no connection breaks.
    let keyed = write("twice").key("twice");
    own.run(&keyed).is("committed").await?;
    site.shop.expect_in(STOCK, "twice");
    let proofs = "SELECT count(*) FROM covenant_agent.proof";
    eventually(async || {
        ensure!(orders.number(proofs).await? == 0, "a proof is left");
        Ok(())
    })
    .await?;
    dump.load(&orders).await?;
    own.run(&keyed).is("failed|heuristic").await?;
    site.shop.settles().await
}

pub(super) async fn only_a_fresh_attestation_turns_an_accident_into_a_loss(stage: &mut Stage) -> Result<()> {
    let mut site = Attesting::start(stage).await?;
    let service = site.service(site.orders.url()).await?;
    site.until_attested(&service, &write("attested")).await?;
    // New marks would lead to a look at any age.
    let began = std::time::Instant::now();
    loop {
        ensure!(began.elapsed() < WAIT_LIMIT, "the marks never stay");
        let before = site.marks().await?;
        tokio::time::sleep(LONGER_THAN_A_SWEEP).await;
        if site.marks().await? != before {
            continue;
        }
        let (running, after) = site.loses_a_branch(&service, MAX_AGE).await?;
        running.fails_with("BRANCH_MISSING").await?;
        site.shop.settles().await?;
        if after == before {
            break;
        }
    }

    site.until_attested(&service, &write("attested")).await?;
    eventually(async || {
        site.shop.databases.nothing_prepared().await?;
        let (running, _) = site.loses_a_branch(&service, Duration::ZERO).await?;
        running.fails_with("HEURISTIC").await
    })
    .await?;
    site.shop.expect_in(STOCK, "lost");
    site.shop
        .databases
        .shows(1, "status", "needs.0.code=HAZARD")
        .await?;
    for _ in 0..3 {
        let looks = site.looks_at(&service, &write("attested")).await?;
        ensure!(looks, "an agent with a lost commit did not look");
    }
    Ok(())
}

pub(super) async fn a_cancelled_wait_for_a_standby_gives_no_attestation(stage: &mut Stage) -> Result<()> {
    let mut site = Attesting::start(stage).await?;
    let (orders, service) = (site.orders.clone(), site.service(site.orders.url()).await?);
    let quiet = write("attested").sql(ORDERS, "SET LOCAL client_min_messages = error");
    // The agent may look for other reasons, so the test sees what the library sends.
    let has_attested = Arc::new(AtomicBool::new(false));
    let seen = has_attested.clone();
    service.line.tap(Box::new(move |chunk| {
        seen.fetch_or(String::from_utf8_lossy(&chunk.bytes).contains(" attest:"), SeqCst);
        Box::pin(async { Some(chunk.bytes) })
    }));
    for script in [write("attested"), quiet] {
        site.until_attested(&service, &write("attested")).await?;
        ensure!(has_attested.swap(false, SeqCst), "the tap has seen nothing");
        wait_for_an_absent_standby(&orders).await?;
        let mut running = service.run(&script);
        let finds = async |sql: &str| {
            ensure!(orders.number(sql).await? > 0, "{sql} finds nothing");
            Ok(())
        };
        let cancel = "SELECT count(pg_cancel_backend(pid)) FROM pg_stat_activity \
            WHERE wait_event = 'SyncRep' AND query LIKE '%PREPARE TRANSACTION%'";
        running.reaches(eventually(async || finds(cancel).await)).await?;
        let agent_waits = "SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query LIKE 'SELECT m.ctid%KEY SHARE'";
        running
            .reaches(eventually(async || finds(agent_waits).await))
            .await?;
        name_standbys(&orders, "").await?;
        running.is("committed").await?;
        ensure!(!has_attested.load(SeqCst), "it has attested");
        site.shop.gained(&["attested"]).await?;
    }
    Ok(())
}
