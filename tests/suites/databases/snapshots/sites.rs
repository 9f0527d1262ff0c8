//! Backups of a whole site, and what their restores give. `SITE_BACKUPS=20` gives the long form.

use std::collections::BTreeSet;
use std::path::Path;

use covenant_action::{Action, Answer, Failure, postgres};
use covenant_client::v1;
use covenant_tests::server::free_port;

use super::*;

const SAGA: &str = "steps:
  - {name: first, do: {action: steps, text: first}, undo: {action: steps, text: undo}}
  - {name: second, do: {action: steps, text: second}, undo: {action: steps, text: undo}, attempts: 100}
";

/// Notes each action in the table `step`, but fails those with this text.
struct Steps(&'static str);

impl postgres::Handler for Steps {
    async fn act(&self, tx: &tokio_postgres::Client, action: &Action) -> Result<Answer, Failure> {
        if action.operation == "accept" {
            return Ok(Answer::Accepted);
        }
        if action.operation == self.0 {
            return Err(Failure::TryAgain("not yet".into()));
        }
        tx.execute(
            "INSERT INTO step SELECT $1, $2 FROM pg_sleep(0.05)",
            &[&action.saga_id, &action.step],
        )
        .await?;
        Ok(Answer::Done(Vec::new()))
    }
}

async fn serve_steps(site: &Databases, failing: &'static str) -> Result<JoinSet<Result<()>>> {
    site.orders
        .run("CREATE TABLE IF NOT EXISTS step (saga text, name text)")
        .await?;
    let (mut tasks, coordinator, url) = (JoinSet::new(), site.coordinator.url(), site.orders.url());
    tasks.spawn(async move { Ok(postgres::serve("steps", &coordinator, &url, Steps(failing)).await?) });
    Ok(tasks)
}

async fn start_saga(site: &Databases, flags: &str, definition: &str) -> Result<()> {
    std::fs::write(site.directory().join("saga.yaml"), definition)?;
    site.covenant("saga start saga.yaml")
        .words(flags)
        .dir(site.directory())
        .exits(0)
        .await
        .map(drop)
}

/// Restores a backup into these databases, and starts a coordinator on it. Returns the restore's report too.
async fn restored(backup: &Path, (orders, stock): (Database, Database)) -> Result<(Databases, Value)> {
    let data = backup.with_extension("data");
    let report = restore(backup, [&orders, &stock]).json(0).await?;
    let put_in_place = |launch: Launch| {
        std::fs::rename(&data, launch.data_dir()).expect("both are in one directory");
        launch
    };
    let setup = Setup {
        coordinator: Some(&put_in_place),
        ..Setup::default()
    };
    Ok((setup.start_on(orders, stock).await?, report))
}

#[tokio::test(flavor = "multi_thread")]
async fn basic_backups_under_load_are_whole_sites_on_new_servers() -> Result<()> {
    let site = bank(Setup::default()).await?;
    let mut tasks = serve_steps(&site, "").await?;
    start_saga(&site, "--id s --wait", SAGA).await?;
    let (sagas, load) = (
        site.client().sagas(),
        Load::start(&library(site.client(), site.both())?).await?,
    );
    let (_, definition) = sagas.get("s", WAIT_LIMIT).await?;
    tasks.spawn(async move {
        // One page lists them all.
        for number in 0..999 {
            let request = v1::StartSagaRequest {
                saga_id: format!("s{number}"),
                created: Some(std::time::SystemTime::now().into()),
                definition: Some(definition.clone()),
                wait: true,
                trace: None,
            };
            sagas.start(&request, WAIT_LIMIT).await?;
        }
        Ok(())
    });
    let mut backups = Vec::new();
    for number in 0..tier::number("SITE_BACKUPS", 2)? {
        load.advances().await?;
        let (path, answered) = (site.directory().join(format!("b{number}")), load.committed());
        backup(&site, &path).exits(0).await?;
        backups.push((path, answered));
    }
    tasks.try_join_next().transpose()?.transpose()?;
    site.exits(0, "status").await?;
    drop((load, tasks));
    for (path, answered) in backups {
        let (copy, report) = restored(&path, Setup::default().servers().await?).await?;
        report.has("stuck_sagas=0 outside=[]")?;
        let (transfers, sagas) = (check_bank(&copy).await?, check_sagas(&copy).await?);
        ensure!(transfers >= answered, "{transfers} of {answered} transfers");
        copy.exits(0, "status").await?;
        copy.exits(0, "reconcile").await?;
        eprintln!("{}: {transfers} transfers and {sagas} sagas", path.display());
    }
    Ok(())
}

/// Checks the sums, the feed and the keys, and returns the number of restored transfers.
async fn check_bank(copy: &Databases) -> Result<i64> {
    let count = copy.stock.number(SUM).await?;
    assert_eq!(copy.orders.number(SUM).await?, -count);
    for database in copy.both() {
        assert_eq!(database.prepared().await?, [""; 0]);
    }
    let covenant = library(copy.client(), copy.both())?;
    let used: String = copy.orders.value("SELECT max(name) FROM transfer").await?;
    let repeat = transfer(&covenant, &used, 0).await;
    ensure!(matches!(repeat, Err(Error::AlreadyDone { .. })), "{repeat:?}");
    transfer(&covenant, "after", 0).await?;
    let feed = copy.json(0, "event tail --from oldest").await?;
    let subjects = feed.column("events", "subject")?;
    assert_eq!(
        (subjects.len(), subjects.last()),
        (count as usize + 1, Some(&"after"))
    );
    for database in copy.both() {
        let names = database.rows("SELECT name FROM transfer").await?.concat();
        assert_eq!(
            BTreeSet::from_iter(names.iter().map(String::as_str)),
            BTreeSet::from_iter(subjects.clone())
        );
    }
    Ok(count)
}

/// Every saga of the log must end with one row for each step, and no other saga may have a row.
async fn check_sagas(copy: &Databases) -> Result<usize> {
    let _service = serve_steps(copy, "").await?;
    eventually(async || {
        let list = copy.json(0, "saga list --page-size 1000").await?;
        let states = list.column("sagas", "state")?;
        ensure!(states.iter().all(|state| *state == "COMPLETED"), "{states:?}");
        let steps = copy
            .orders
            .rows("SELECT string_agg(name, ' ' ORDER BY name) FROM step GROUP BY saga")
            .await?;
        ensure!(
            steps.concat() == vec!["first second"; states.len()],
            "{} sagas: {steps:?}",
            states.len()
        );
        Ok(states.len())
    })
    .await
}

#[tokio::test]
async fn n2_no_work_passes_between_the_log_and_a_database_during_a_hold() -> Result<()> {
    let site = bank(Setup::default()).await?;
    let (_service, holder) = (serve_steps(&site, "").await?, holder(site.client()));
    start_saga(&site, "--id before --wait", SAGA).await?;
    start_saga(&site, "--id slow", &SAGA.replace("text: first", "text: accept")).await?;
    eventually(async || site.exits(0, "saga get slow").await?.prints(&["ACCEPTED"])).await?;
    let hold = holder
        .operators
        .hold_commits(&holder.request(vec![ORDERS.into()]), WAIT_LIMIT)
        .await?;
    let letters = v1::UpdateDeadLettersRequest {
        consumer: "outbox".into(),
        ..Default::default()
    };
    let complete = program("curl --silent --fail-with-body -X PUT --json").arg(r#"{"outcome": "DONE"}"#);
    let (complete, feed) = (
        complete.arg(format!("{}/v1/actions/slow/1/do", site.coordinator.url())),
        site.client().feed(),
    );
    tokio::select! {
        ended = start_saga(&site, "--id during --wait", SAGA) => ended?,
        stored = feed.update_dead_letters(&letters, WAIT_LIMIT) => stored?,
        completed = complete.exits(0) => drop(completed?),
    }
    let released = holder.operators.release_commits(&hold.hold_id, WAIT_LIMIT).await;
    contains(&format!("{released:?}"), &["its time ran out"])
}

/// Leaves a commit that the databases have and the ledger lacks. Returns the ledger, which has died.
async fn commit_without_ledger(site: &mut Databases) -> Result<Server> {
    let mut ledger = site.ledger.take().context("no ledger")?;
    let mut unfinished = prepared(site).await?;
    unfinished
        .operations
        .push(crate::databases::operators::alice_pays(100));
    ledger.kill()?;
    ledger.respawn_as(&ledger.launch().plain().crash_at("p.decision.received"))?;
    ledger.wait_ready().await?;
    tokio::select! {
        died = ledger.died_at("p.decision.received") => died?,
        outcome = unfinished.execute() => bail!("{outcome:?}"),
    }
    Ok(ledger)
}

#[tokio::test]
async fn n9_a_restore_names_what_lies_outside_and_only_sagas_inside_go_on() -> Result<()> {
    let (directory, (nobody, _port)) = (scratch()?, free_port()?);
    let services = directory.path().join("services.toml");
    std::fs::write(&services, format!("[payments]\nurl = \"http://{nobody}\"\n"))?;
    let with_services = |launch: Launch| launch.argument("--http-services").argument(&services);
    let mut site = bank(Setup {
        ledger: true,
        coordinator: Some(&with_services),
        ..Setup::default()
    })
    .await?;
    site.stock
        .run("CREATE TABLE note (n float) ENGINE = MyISAM")
        .await?;
    let _service = serve_steps(&site, "second").await?;
    start_saga(&site, "--id inside", SAGA).await?;
    let pay =
        "  - {name: pay, do: {http: payments, request: POST /a}, undo: {http: payments, request: POST /b}}\n";
    start_saga(&site, "--id outside", &format!("{SAGA}{pay}")).await?;
    let has_begun = async || {
        (site.orders.number("SELECT count(*) FROM step").await? == 2)
            .then_some(())
            .context("no steps")
    };
    eventually(has_begun).await?;
    let consumer = v1::SubscribeRequest {
        consumer: "mail".into(),
        ..Default::default()
    };
    site.client()
        .feed()
        .subscribe(&consumer, WAIT_LIMIT)
        .await?
        .next()
        .await?;
    let mut ledger = commit_without_ledger(&mut site).await?;
    let path = directory.path().join("b");
    backup(&site, &path)
        .exits(0)
        .await?
        .says(&["no snapshot covers", "note"])?;

    let dry = covenant("restore --dry-run --from").arg(&path).json(0).await?;
    let (copy, report) = restored(&path, Setup::default().servers().await?).await?;
    for report in [dry, report] {
        report.has("stuck_sagas=1")?;
        assert_eq!(
            report.column("outside", "name")?,
            [LEDGER_A, "payments", "mail", "stock: note", "stock: note.n"]
        );
    }
    let _service = serve_steps(&copy, "").await?;
    ledger.respawn_as(&ledger.launch().plain().joining(&copy.coordinator.url()))?;
    copy.shows(0, "tx list", "transactions.0.state=COMMITTED").await?;
    copy.shows(0, "saga get inside", "state=COMPLETED").await?;
    copy.exits(8, "saga get outside")
        .await?
        .prints(&["STUCK", "the log was restored"])?;
    assert_eq!(copy.orders.number("SELECT count(*) FROM step").await?, 3);
    assert_eq!(
        copy.json(1, "status").await?.column("needs", "code")?,
        ["SAGA_STUCK"]
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn n9_a_copy_on_the_same_servers_cannot_be_mixed_up_with_its_original() -> Result<()> {
    let site = bank(Setup::default()).await?;
    let path = site.directory().join("b");
    transfer(&library(site.client(), site.both())?, "before", 1).await?;
    backup(&site, &path).exits(0).await?;
    let pending = prepared(&site).await?;
    let copies = [
        &site.orders.another("orders2").await?,
        &site.stock.another("stock2").await?,
    ];
    restore(&path, copies).exits(0).await?;
    let launch = Launch::coordinator(&path.with_extension("data"))?;
    let client = Client::with_link(launch.link()?);

    let mut copy = launch
        .clone()
        .with_database(&site.orders)
        .with_database(&site.stock)
        .start()
        .await?;
    copy.ready()
        .has("databases.orders=failing databases.stock=failing")?;
    copy.exits(1, "status")
        .await?
        .prints(&["OTHER_SITE", "covenant explain COMMITS_LOST"])?;
    assert_eq!(
        site.stock
            .number("SELECT count(DISTINCT log) FROM covenant_mark WHERE tag NOT LIKE 'l%'")
            .await?,
        1
    );
    copy.kill()?;

    let mut copy = launch
        .variable("COVENANT_DATABASES", urls(copies))
        .start()
        .await?;
    for (client, databases) in [(&client, site.both()), (site.client(), copies)] {
        let mixed = transfer(&library(client, databases)?, "mixed", 1).await;
        contains(&format!("{mixed:?}"), &["another database"])?;
    }
    let second = path.with_file_name("second");
    with_urls(copy.covenant("backup --site --max-hold 5s"), copies)
        .arg("--to")
        .arg(&second)
        .exits(0)
        .await?;
    copy.exits(0, "status").await?;
    assert_eq!(copy.json(0, "branch list").await?.list("branches")?.len(), 0);
    pending.execute().await?.is("COMMITTED")?;
    site.nothing_prepared().await?;
    site.exits(0, "reconcile").await?;
    assert_eq!(
        (site.stock.number(SUM).await?, copies[1].number(SUM).await?),
        (2, 1)
    );

    // The copy's log alone can be restored too, and misses none of the original's commits.
    copy.kill()?;
    std::fs::remove_dir_all(copy.data_dir())?;
    covenant("restore --from")
        .arg(second.join("log.backup"))
        .arg("--data-dir")
        .arg(copy.data_dir())
        .exits(0)
        .await?;
    copy.restart().await?;
    copy.ready()
        .has("databases.orders=joined databases.stock=joined")?;
    assert_eq!(client.operators().all_losses(WAIT_LIMIT).await?, []);
    Ok(())
}

#[tokio::test]
async fn basic_dump_programs_connect_as_the_url_says() -> Result<()> {
    let site = bank(Setup::default()).await?;
    let (data, home) = (site.orders.data().await?, site.directory());
    let make = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=server \
        -addext subjectAltName=IP:127.0.0.1,DNS:127.0.0.1 -keyout server.key -out server.crt && chown --reference=. server.*";
    shell(make).dir(&data).exits(0).await?;
    site.orders.admin("ALTER SYSTEM SET ssl = on").await?;
    site.orders.admin("SELECT pg_reload_conf()").await?;
    eventually(async || contains(&site.orders.value::<String>("SHOW ssl").await?, &["on"])).await?;
    // Only MySQL has a login file. Without a terminal, its editor reads the password from the input.
    if site.stock.kind == covenant_tests::databases::Kind::Mysql {
        let save = r#"echo wrong | PATH="$MYSQL_BINDIR:$PATH" setsid -w mysql_config_editor set --password && test -s .mylogin.cnf"#;
        shell(save).env("HOME", home).dir(home).exits(0).await?;
    }
    let urls = urls(site.both()).replace(' ', "?sslrootcert=system ");
    let command = || {
        backup(&site, &home.join("b"))
            .env("COVENANT_DATABASES", &urls)
            .env("SSL_CERT_FILE", data.join("server.crt"))
            .env("HOME", home)
    };
    stand_in(
        home,
        "pg_dump",
        r#"PGHOSTADDR=127.0.0.1 PGHOST=localhost exec $REAL "$@""#,
    )?;
    command()
        .env("PG_BINDIR", home)
        .exits(6)
        .await?
        .says(&["does not match host name"])?;
    command().exits(0).await.map(drop)
}
