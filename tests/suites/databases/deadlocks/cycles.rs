//! Each kind of cycle is broken by one victim, and a wait that is only long is left alone.

use covenant_participant::{Branch, Config, Participant};
use covenant_postgres::{Answer, Connection, Options, Postgres, Work};
use covenant_rules::Name;
use covenant_tests::databases::Manual;

use super::*;

#[tokio::test]
async fn every_kind_of_cycle_is_broken_by_its_youngest_transaction() -> Result<()> {
    let bank = Bank::start().await?;
    let made = match all_kinds(&bank).await {
        Ok(made) => made,
        Err(error) => return Err(error.context(format!("{:?}", waits(&bank.databases).await?))),
    };
    let listed = eventually(async || {
        let listed = waiting(&bank.databases, 0).await?;
        let all = &listed.reporters;
        ensure!(
            all.len() == 4 && all.iter().all(|one| one.problem.is_empty()),
            "{all:?}"
        );
        Ok(listed)
    })
    .await?;
    assert_eq!(listed.deadlocks.len(), made, "{:#?}", listed.deadlocks);
    for one in listed.deadlocks.iter().rev() {
        let waited = one
            .cycle
            .iter()
            .filter_map(|wait| Duration::try_from(wait.waited?).ok());
        eprintln!(
            "a cycle of {} was broken {:?} after its last wait was seen",
            one.length,
            waited.min()
        );
    }
    bank.databases.nothing_prepared().await
}

/// Returns how many deadlocks it has made.
async fn all_kinds(bank: &Bank) -> Result<usize> {
    let [orders, orders2, stock, stock2] = &bank.all;
    ring(bank, [orders, stock]).await?;
    ring(bank, [stock, orders]).await?;
    ring(bank, [stock, stock2]).await?;
    ring(bank, [orders, stock, orders2]).await?;
    ring(bank, [orders, stock, orders2, stock2, orders]).await?;
    let mut made = 5;
    for (here, there) in [(orders, stock), (stock, orders)] {
        made += 4 + sharers::all_kinds(bank, here, there).await?;
        behind_a_queue(bank, here, there).await.context("a queue")?;
        through_another_program(bank, here, there)
            .await
            .context("another program")?;
        through_a_prepared_branch(bank, here, there)
            .await
            .context("a prepared branch")?;
        waiting_for_itself(bank, here).await.context("itself")?;
    }
    Ok(made)
}

/// Each transaction holds a row in its own database, and wants that of the next one.
async fn ring<const N: usize>(bank: &Bank, databases: [&Database; N]) -> Result<()> {
    let all = bank.begin::<N>();
    let mut texts = Vec::from_iter(all.iter().map(|tx| format!("transaction {}", tx.id())));
    texts.extend(databases.map(|database| format!("waits in {} (table seat)", database.name)));
    for (at, tx) in all.iter().enumerate() {
        run(tx, databases[at], &take(at)).await?;
        // Only a global transaction can be the victim.
        if databases[at].name == databases[(at + 1) % N].name {
            run(tx, databases[1], "SELECT 1").await?;
        }
    }
    let next = |(at, tx)| finish(tx, databases[(at + 1) % N], &take((at + 1) % N));
    let (ends, texts) = (
        all.into_iter().enumerate().map(next),
        texts.iter().map(String::as_str),
    );
    only_victim(ends.collect(), N - 1, (N, &Vec::from_iter(texts))).await
}

/// Two younger transactions are queued before the oldest one. Their end would not free the row.
async fn behind_a_queue(bank: &Bank, here: &Database, there: &Database) -> Result<()> {
    waiting(&bank.databases, 0).await?;
    let ([oldest, holder, first, second], mut ends) = (bank.begin(), Vec::new());
    run(&holder, here, &take(0)).await?;
    run(&oldest, there, &take(0)).await?;
    for tx in [first, second, oldest] {
        ends.push(finish(tx, here, &take(0)));
        waiting(&bank.databases, ends.len()).await?;
    }
    ends.push(finish(holder, there, &take(0)));
    only_victim(ends, 3, (2, &[])).await
}

async fn through_another_program(bank: &Bank, here: &Database, there: &Database) -> Result<()> {
    let ([older, younger], mut other) = (bank.begin(), here.session().await?);
    run(&older, there, &take(0)).await?;
    run(&younger, here, &take(1)).await?;
    other.run(&format!("BEGIN; {}", take(2))).await?;
    let other = tokio::spawn(async move { other.run(&format!("{}; COMMIT", take(1))).await });
    let ends = vec![finish(older, here, &take(2)), finish(younger, there, &take(0))];
    only_victim(ends, 1, (3, &["for another program ("])).await?;
    other.await?
}

async fn through_a_prepared_branch(bank: &Bank, here: &Database, there: &Database) -> Result<()> {
    let [older, younger] = bank.begin();
    // This branch is not on the cycle, and must not be mistaken for the other one.
    let mut bystander = Manual::begin(bank.databases.client(), MAX_TIMEOUT)?;
    bystander.prepare(here, &take(4)).await?;
    call(bank, &younger, here, &take(0)).await?;
    run(&older, there, &take(1)).await?;
    let ends = vec![finish(older, here, &take(0)), finish(younger, there, &take(1))];
    only_victim(ends, 1, (2, &[])).await?;
    bystander.execute().await?.is("COMMITTED").map(drop)
}

async fn waiting_for_itself(bank: &Bank, here: &Database) -> Result<()> {
    let [tx] = bank.begin();
    call(bank, &tx, here, &take(0)).await?;
    let texts = [
        "a lock that it holds itself",
        &format!("{} (table seat)", here.name),
    ];
    only_victim(vec![finish(tx, here, &take(0))], 0, (1, &texts)).await
}

/// A participant whose operations are SQL.
struct Statements;

impl Work for Statements {
    async fn perform(
        &self,
        connection: &Connection,
        branch: &Branch,
    ) -> Result<Answer, covenant_postgres::Error> {
        let sql = String::from_utf8_lossy(&branch.operation);
        connection
            .batch_execute(&format!("SET LOCAL lock_timeout = 0; {sql}"))
            .await?;
        Ok(Answer::Done)
    }
}

/// Each transaction is prepared at one participant, and waits at the other.
#[tokio::test]
async fn a_cycle_between_two_participants_ends_with_one_no_that_names_it() -> Result<()> {
    let databases = Databases::start().await?;
    let (mut gates, mut running) = (Vec::new(), Vec::new());
    for name in ["east", "west"] {
        let (database, name) = (databases.orders.another(name).await?, Name::new(name)?);
        database.run(TABLE).await?;
        let mut gate = database.session().await?;
        gate.run("SELECT pg_advisory_lock(1)").await?;
        gates.push(gate);
        let resource = Postgres::open(&database.url(), &name, Statements, Options::default()).await?;
        let config = Config::new(name, &databases.coordinator.url());
        running.push(Participant::start(config, resource.into()).await?);
    }
    eventually(async || {
        ensure!(waits(&databases).await?.reporters.len() == 4);
        Ok(())
    })
    .await?;
    let (late, now) = (
        format!("SELECT pg_advisory_xact_lock_shared(1); {}", take(0)),
        covenant_client::unix_now(),
    );
    let execute = |id: &str, created, [east, west]: [&str; 2]| {
        let branch = |(name, sql): (&str, &str)| covenant_client::Branch::new(name, sql.to_owned());
        let transaction = covenant_client::Transaction {
            id: id.into(),
            created,
            branches: [("east", east), ("west", west)].map(branch).into(),
            timeout: Some(MAX_TIMEOUT),
            wait: covenant_client::Wait::Completed,
            trace: None,
        };
        let client = databases.client().clone();
        tokio::spawn(async move { client.execute(&transaction, WAIT_LIMIT).await })
    };
    let (younger, older) = (
        execute("A", now + 1, [&take(0), &late]),
        execute("B", now, [&late, &take(0)]),
    );
    waiting(&databases, 2).await?;
    let prepared = async || {
        databases
            .orders
            .number("SELECT count(*) FROM pg_prepared_xacts")
            .await
    };
    eventually(async || {
        (prepared().await? == 2)
            .then_some(())
            .context("not both are prepared")
    })
    .await?;
    drop(gates);
    older.await??.is("COMMITTED")?;
    let reason = younger
        .await??
        .view()
        .and_then(|view| view.reason.clone())
        .context("it was not aborted")?;
    assert_eq!((&*reason.code, &*reason.participant), ("CONFLICT", "west"));
    let cycle =
        "it waits in west (table seat) for transaction B, which waits in east (table seat) for transaction A";
    contains(&reason.detail, &["DEADLOCK: ", cycle])
}
