//! The page without a browser: who may do what, its headers, users' text, changed states and paging.

use std::path::PathBuf;

use covenant_tests::etcd::Etcd;
use covenant_tests::prelude::*;
use covenant_tests::relay::{event, publish};

/// One person's curl, with its own cookies.
struct Person {
    url: String,
    authority: PathBuf,
    cookies: tempfile::TempDir,
}

impl Person {
    fn new(cluster: &Cluster, ready: &Value) -> Result<Self> {
        let url = ready["page"].as_str().context("no page")?.to_owned();
        Ok(Self {
            url,
            authority: cluster.pki().0.join("ca.crt"),
            cookies: scratch()?,
        })
    }

    /// The heads of all answers and the last body; the last status must be this one.
    async fn ask(&self, status: u16, path: &str, flags: &str) -> Result<String> {
        let mut curl = program("curl -sSiL --noproxy * -b jar -c jar -w %{http_code}").dir(&self.cookies);
        if self.authority.exists() {
            curl = curl.arg("--cacert").arg(&self.authority);
        }
        let text = curl
            .words(flags)
            .arg(format!("{}{path}", self.url))
            .exits(0)
            .await?
            .stdout;
        ensure!(
            text.trim().ends_with(&status.to_string()),
            "{path} {flags}: {text}"
        );
        Ok(text)
    }

    async fn get(&self, path: &str) -> Result<String> {
        self.ask(200, path, "").await
    }

    async fn sees(&self, path: &str, texts: &[&str]) -> Result<()> {
        contains(&self.get(path).await?, texts)
    }

    /// The hidden fields of an order's form, as flags.
    async fn dry_run(&self, order: &str) -> Result<String> {
        let page = self.get(&format!("/order?do={order}")).await?;
        Ok(format!("{} {}", field(&page, "csrf")?, field(&page, "plan")?))
    }

    async fn confirm(&self, status: u16, form: &str, more: &str) -> Result<String> {
        self.ask(status, "/order", &format!("{form} -d reason=why {more}"))
            .await
    }
}

/// The values that follow `start`, each up to its quote.
fn values(page: &str, start: &str) -> Vec<String> {
    let rests = page.split(start).skip(1);
    rests
        .filter_map(|rest| Some(rest.split('"').next()?.replace("&#38;", "&")))
        .collect()
}

fn field(page: &str, name: &str) -> Result<String> {
    let value = values(page, &format!("name=\"{name}\" value=\"")).pop();
    Ok(format!(
        "-d {name}={}",
        value.with_context(|| format!("no {name} in {page}"))?
    ))
}

async fn served() -> Result<(Cluster, Person)> {
    let plan = Plan::new()?.with(Who::Coordinator, |launch| launch.argument("--page=127.0.0.1:0"));
    let cluster = plan.start().await?;
    let anne = Person::new(&cluster, cluster.coordinator.ready())?;
    anne.ask(200, "/sign-in", "-d name=anne").await?;
    Ok((cluster, anne))
}

#[tokio::test]
async fn only_its_own_forms_and_host_names_are_taken() -> Result<()> {
    let (cluster, anne) = served().await?;
    let bob = Person::new(&cluster, cluster.coordinator.ready())?;
    contains(&bob.get("/audit").await?, &["location: /sign-in?next=%2Faudit"])?;
    for name in ["a%0Ab", "a%00", "%1Ba", "a%FF", "a%E2%80%AEb"] {
        bob.ask(400, "/sign-in", &format!("-d name={name}")).await?;
    }
    let elsewhere = format!("-d name=bob -d next={}/audit", bob.url.replace("http:", ""));
    let first = bob.ask(200, "/sign-in", &elsewhere).await?;
    contains(
        &first,
        &[
            "Healthy",
            "HttpOnly; SameSite=Strict",
            "default-src 'none'",
            "frame-ancestors 'none'",
            "nosniff",
            "no-store",
        ],
    )?;
    let form = anne.dry_run("drain").await?;
    for (status, flags) in [
        (403, "-d csrf="),
        (403, &field(&first, "csrf")?),
        (403, "-H Origin:null"),
        (403, "-H Origin:http://other.invalid"),
        (403, "-H Sec-Fetch-Site:same-site"),
        (421, "-H Host:other.invalid"),
        (400, "-d reason=+"),
        (413, &format!("-d more={}", "x".repeat(33_000))),
    ] {
        anne.confirm(status, &form, flags).await?;
    }
    bob.confirm(404, &form, &field(&first, "csrf")?).await?;
    // curl keeps the old cookie, because it writes the new ones elsewhere.
    anne.ask(200, "/sign-out", &format!("{form} -c other")).await?;
    contains(&anne.confirm(200, &form, "").await?, &["session has ended"])?;
    contains(&anne.get("/live/").await?, &["event: ended"])?;
    cluster.json(0, "audit list").await?.has("entries=[]")
}

#[tokio::test]
async fn an_order_acts_once_and_only_on_the_state_that_was_shown() -> Result<()> {
    let (mut cluster, anne) = served().await?;
    let form = anne.dry_run("drain").await?;
    contains(
        &anne.confirm(200, &form, "").await?,
        &["Done, in the name of anne"],
    )?;
    cluster.exits(0, "coordinator undrain --reason x --yes").await?;
    anne.confirm(200, &form, "").await?;
    let form = anne.dry_run("drain&participant=ledger-b").await?;
    cluster.ledger_b.kill()?;
    cluster
        .shows(0, "participant show ledger-b", "joined=false")
        .await?;
    contains(&anne.confirm(200, &form, "").await?, &["The state changed"])?;
    let audit = cluster.json(0, "audit list").await?;
    ensure!(audit["entries"][2].is_null(), "{audit}");
    audit.has("entries.0.actor=anne entries.0.reason=why")
}

#[tokio::test]
async fn a_hold_names_the_participant_that_it_waits_for() -> Result<()> {
    let (mut cluster, anne) = served().await?;
    cluster.ledger_b.process().pause()?;
    let _caller = cluster.send(Transfer::new("T", 150).within(3 * PATIENCE).transaction());
    let advice = ["the vote of ledger-b", "aborts by itself at its deadline"];
    eventually(async || anne.sees("/", &advice).await).await?;
    anne.sees("/order?do=abort&id=T", &["alice -1.50 THB"]).await
}

#[tokio::test]
async fn lists_come_in_pages_and_markup_stays_text() -> Result<()> {
    let (cluster, anne) = served().await?;
    let transfers = Vec::from_iter((0..60).map(|at| Transfer::new(format!("\"><b>&{at}."), 1).completed()));
    futures_util::future::try_join_all(transfers.iter().map(|one| cluster.commits(one))).await?;
    cluster.commits(&Transfer::new("other", 1)).await?;
    let first = anne.get("/transactions?q=%3Cb%3E").await?;
    let second = anne
        .get(&format!(
            "/transactions?{}",
            values(&first, "href=\"/transactions?")[0]
        ))
        .await?;
    let ids = [&first, &second].map(|page| values(page, "href=\"/transaction?"));
    ensure!(
        ids[0].len() == 50 && std::collections::BTreeSet::from_iter(ids.concat()).len() == 60,
        "{ids:?}"
    );
    let one = anne.get(&format!("/transaction?{}", ids[0][0])).await?;
    let meaning = covenant("explain committed").json(0).await?["states"][0]["meaning"].take();
    contains(&one, &[meaning.as_str().context("no sentence")?])?;
    for page in [first, one, anne.ask(400, "/transactions?age=%3Cb%3E", "").await?] {
        ensure!(page.contains("&#60;b&#62;") && !page.contains("<b>"), "{page}");
    }
    let found = cluster.json(0, "tx list --id-contains the").await?;
    ensure!(
        found["transactions"].as_array().map(Vec::len) == Some(1),
        "{found}"
    );
    let recent = cluster.json(0, "status --recent").await?;
    let decided = recent["periods"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|one| one["decided"].as_u64());
    ensure!(decided.sum::<u64>() == 61, "{recent}");
    Ok(())
}

#[tokio::test]
async fn every_page_of_the_menu_answers_and_its_runbook_links_resolve() -> Result<()> {
    let (_cluster, anne) = served().await?;
    let runbook = anne.get("/runbook").await?;
    let mut anchors = values(&runbook, "href=\"#");
    for path in values(&runbook, "<li><a href=\"") {
        anchors.extend(values(&anne.get(&path).await?, "href=\"/runbook#"));
    }
    ensure!(anchors.contains(&"participant_away".to_owned()));
    anchors.retain(|anchor| !runbook.contains(&format!("id=\"{anchor}\"")));
    ensure!(anchors.is_empty(), "{anchors:?}");
    Ok(())
}

#[tokio::test]
async fn rights_are_those_of_the_token_also_without_a_coordinator() -> Result<()> {
    let plan = Plan::new()?
        .with_tls()?
        .crash_at(Who::Coordinator, "c.commit.forced:T");
    let pki = plan.pki();
    let token = |who| {
        anyhow::Ok(format!(
            "--data-urlencode token@{}/token",
            pki.issue(&format!("{who} --token"))?.display()
        ))
    };
    let (operator, viewer, monitor) = (
        token("operator anne")?,
        token("viewer vera")?,
        token("monitor mo")?,
    );
    // The page's own certificate would be allowed everything.
    let own = pki.issue("operator page --host 127.0.0.1")?;
    let mut cluster = plan.start().await?;
    let flags = format!(
        "--server {} {}",
        cluster.coordinator.url(),
        cluster.ledger_flags().replace("--ledger", "--participant")
    );
    let page = || covenant("page --listen 127.0.0.1:0").words(&flags).tls(&own);
    let clear = cluster.ledger_a.url().replace("https", "--participant c=http");
    page().words(clear).exits(2).await?.says(&["differ in TLS"])?;
    let mut page = page().spawn()?;
    let ready = serde_json::from_str(&page.first_line(PATIENCE).await?)?;
    let (anne, vera) = (Person::new(&cluster, &ready)?, Person::new(&cluster, &ready)?);
    for (status, form) in [(400, "-d name=anne"), (403, "-d token=wrong"), (403, &monitor)] {
        vera.ask(status, "/sign-in", form).await?;
    }
    let seen = vera.ask(200, "/sign-in", &viewer).await?;
    contains(&seen, &["__Host-", "; Secure", "Healthy"])?;
    ensure!(!seen.contains("/order"));
    vera.ask(403, "/order?do=drain", "").await?;
    vera.confirm(403, &field(&seen, "csrf")?, "").await?;
    pki.run("revoke viewer vera")?;
    eventually(async || contains(&vera.get("/").await?, &["session has ended"])).await?;

    let caller = cluster.send(Transfer::new("T", 150).transaction());
    cluster.coordinator.died_at("c.commit.forced").await?;
    caller.abort();
    let (refused, seen) = tokio::join!(
        vera.ask(403, "/sign-in", &viewer),
        anne.ask(200, "/sign-in", &operator)
    );
    contains(&refused.and(seen)?, &["does not answer", "+1.50 THB"])?;
    anne.ask(
        404,
        &format!("/branches?participant={}", cluster.ledger_b.url()),
        "",
    )
    .await?;
    let (commit, abort) = tokio::try_join!(
        anne.dry_run("branch-commit&participant=ledger-b"),
        anne.dry_run("branch-abort&participant=ledger-a")
    )?;
    anne.confirm(400, &commit, "-d confirm=yes").await?;
    contains(
        &anne.confirm(200, &commit, "-d confirm=ledger-b").await?,
        &["Decided by hand"],
    )?;
    // Its own branch is unchanged, but now a peer has committed.
    contains(
        &anne.confirm(200, &abort, "-d confirm=ledger-a").await?,
        &["The state changed"],
    )?;
    contains(
        &anne.get("/audit?participant=ledger-b").await?,
        &["<div>anne</div>", "<div>token "],
    )
}

async fn beside(cluster: &Cluster) -> Result<(Process, Person)> {
    let ledgers = cluster.ledger_flags().replace("--ledger", "--participant");
    let page = covenant("page --listen 127.0.0.1:0 --notifications notifications.db").words(ledgers);
    let page = page.args(["--server", &cluster.endpoints()]);
    let mut page = page.dir(cluster.directory()).spawn()?;
    let anne = Person::new(cluster, &serde_json::from_str(&page.first_line(PATIENCE).await?)?)?;
    anne.ask(200, "/sign-in", "-d name=anne").await?;
    Ok((page, anne))
}

#[tokio::test]
async fn after_a_lost_log_neither_books_nor_peers_are_taken_for_granted() -> Result<()> {
    let mut cluster = Cluster::with_ledger_b_in_doubt(5).await?;
    cluster.coordinator.kill()?;
    std::fs::remove_dir_all(cluster.coordinator.data_dir())?;
    tokio::try_join!(cluster.coordinator.restart(), cluster.ledger_b.restart())?;
    let (_page, anne) = beside(&cluster).await?;
    let all = "/order?do=branch-abort&participant=ledger-b";
    let one = values(&anne.get("/branches?participant=ledger-b").await?, "xid=").remove(0);
    let (unchecked, books) = (format!("{all}&unchecked=yes"), "/books?run=yes");
    for path in [&format!("{all}&xid={one}"), &unchecked] {
        let page = anne.get(path).await?;
        contains(&page, &["cannot be given", "COMMITTED at ledger-a"])?;
        ensure!(!page.contains("ask no peers"));
    }
    anne.sees(&format!("{all}&prefix=U"), &["Nothing waits"]).await?;
    for order in [
        "branch-abort&participant=ledger-b&xid=%20",
        "forget&xid=%20",
        "drain&participant=",
        "retry&q=+",
    ] {
        let page = anne.ask(400, &format!("/order?do={order}"), "").await?;
        contains(&page, &["is blank"])?;
    }
    let form = anne.dry_run("branch-commit&participant=ledger-b").await?;
    cluster.ledger_a.kill()?;
    let page = anne.confirm(200, &form, "-d confirm=ledger-b").await?;
    contains(&page, &["NOT_SENT", "does not answer"])?;
    ensure!(!page.contains("COMMITTED at") && !page.contains("ask again"));
    anne.sees(&unchecked, &["This is a dry run", "not checked against ledger-a"])
        .await?;
    // The first waits for the ledger, and the second is refused meanwhile.
    let (first, second) = tokio::join!(anne.ask(409, books, "-c x"), anne.ask(409, books, "-c y"));
    contains(&first.or(second)?, &["being compared already"])?;
    cluster.ledger_a.restart().await?;
    let form = anne
        .dry_run("branch-commit&participant=ledger-b&prefix=T&age=")
        .await?;
    anne.confirm(200, &form, "-d confirm=ledger-b").await?;
    anne.sees(books, &["at ledger-a, ledger-b, but", "(since)"]).await
}

#[tokio::test]
async fn a_hand_over_is_done_only_if_that_standby_owns_the_log() -> Result<()> {
    let etcd = Etcd::start(1, "").await?;
    let mut cluster = Plan::new()?.on_etcd(&etcd, 2)?.start().await?;
    let standby = 1 - cluster.complete().await?;
    let (_page, anne) = beside(&cluster).await?;
    let form = anne.dry_run(&format!("hand-over&to=c{}", standby + 1)).await?;
    cluster.member(standby).kill()?;
    contains(&anne.confirm(200, &form, "").await?, &["not carried out"])
}

#[tokio::test]
async fn resets_and_notifications_change_only_what_was_shown() -> Result<()> {
    let cluster = Cluster::start().await?;
    let (_page, anne) = beside(&cluster).await?;
    let people = "account,name,email,push_token\nledger-a/other,,,token";
    std::fs::write(cluster.directory().join("people.csv"), people)?;
    let notify = cluster.covenant("notify --recipients people.csv").arg("--push");
    let mut notify = notify.arg(&anne.url).dir(cluster.directory()).spawn()?;
    notify.first_line(PATIENCE).await?;
    let mut paid = event("ledger-a/alice", 0);
    paid.r#type = "TransferCompleted".into();
    paid.data = r#"{"from":"ledger-a/alice","to":"ledger-b/bob","amount":1,"currency":"THB"}"#.into();
    publish(&cluster, "E", &[paid]).await?;
    eventually(async || anne.sees("/notifications", &["NO_RECIPIENT"]).await).await?;
    notify.kill()?;
    for (id, order, done) in [
        ("F", "consumer-reset&consumer=notify&to=newest", "at position 1:"),
        ("G", "notification-settle&id=E/1&channel=push", "Decided by hand"),
        ("H", "notification-resend&id=E/1&channel=push", "then PENDING"),
    ] {
        let (first, second) = (anne.dry_run(order).await?, anne.dry_run(order).await?);
        publish(&cluster, id, &[event("later", 0)]).await?;
        contains(&anne.confirm(200, &first, "").await?, &[done])?;
        contains(&anne.confirm(200, &second, "").await?, &["The state changed"])?;
    }
    anne.sees("/notifications?state=pending", &["resend by anne"])
        .await
}

#[tokio::test]
async fn only_live_pages_are_streamed_and_few_to_one_session() -> Result<()> {
    let (_cluster, anne) = served().await?;
    anne.ask(404, "/live/books?run=yes", "").await?;
    let mut streams = Vec::new();
    for at in 0..9 {
        let curl = program("curl -siN --noproxy * -b jar").dir(&anne.cookies);
        streams.push(curl.arg(format!("{}/live/", anne.url)).spawn()?);
        let status = if at < 8 { "200" } else { "429" };
        contains(&streams[at].first_line(PATIENCE).await?, &[status])?;
    }
    streams.clear();
    eventually(async || anne.sees("/live/nowhere", &["Not found"]).await).await
}
