//! Who may do what: forms of other sites, tokens and the bounds of a session.

use covenant_tests::process::signal;
use rustix::process::Signal;

use super::*;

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
    let participants = cluster.ledger_flags().replace("--ledger", "--participant");
    // A scheme may be typed in any case.
    let flags = format!("--server {} {participants}", cluster.coordinator.url()).replace("https", "HTTPS");
    let page = || covenant("page --listen 127.0.0.1:0").words(&flags).tls(&own);
    let clear = cluster.ledger_a.url().replace("https", "--participant c=http");
    page().words(clear).exits(2).await?.says(&["differ in TLS"])?;
    let mut page = page().spawn()?;
    let ready = serde_json::from_str(&page.first_line(WAIT_LIMIT).await?)?;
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
        &["Decided manually"],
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

#[tokio::test]
async fn over_http_a_token_is_checked_also_without_a_coordinator() -> Result<()> {
    let mut cluster = Plan::new()?.with_tls()?.start().await?;
    let token = cluster.pki().issue("operator anne --token")?.join("token");
    let without_host = cluster.pki().issue("monitor page")?;
    cluster.coordinator.kill()?;
    let page = covenant("page --listen 127.0.0.1:0 --server").arg(cluster.coordinator.url());
    let mut page = page.tls(&without_host).spawn()?;
    let anne = Person::new(
        &cluster,
        &serde_json::from_str(&page.first_line(WAIT_LIMIT).await?)?,
    )?;
    ensure!(anne.url.starts_with("http://"));
    anne.ask(403, "/sign-in", "-d token=wrong").await?;
    let form = format!("--data-urlencode token@{}", token.display());
    contains(&anne.ask(200, "/sign-in", &form).await?, &["does not answer"])
}

#[tokio::test]
async fn a_page_that_takes_any_name_closes_when_its_coordinator_no_longer_does() -> Result<()> {
    let plan = Plan::new()?;
    plan.pki().run("init")?;
    let (file, tls) = (
        plan.pki().0.with_file_name("c.toml"),
        plan.pki().issue("coordinator c1")?,
    );
    std::fs::write(&file, "")?;
    let launch = plan.coordinator.clone().argument("--page=127.0.0.1:0");
    let mut coordinator = launch
        .argument(format!("--config={}", file.display()))
        .start()
        .await?;
    let url = format!("{}/sign-in", coordinator.ready().text("page")?);
    let sign_in = async |said| {
        program("curl -si --noproxy * -d name=anne")
            .arg(&url)
            .await?
            .prints(&[said])
    };
    sign_in("set-cookie").await?;
    std::fs::write(&file, format!("tls_dir = {tls:?}"))?;
    signal(coordinator.process().id(), Signal::HUP)?;
    eventually(async || sign_in("turned TLS on or off").await).await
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
        contains(&streams[at].first_line(WAIT_LIMIT).await?, &[status])?;
    }
    streams.clear();
    eventually(async || anne.sees("/live/nowhere", &["Not found"]).await).await
}
