//! A cluster with a mail server, a push gateway and a database for `covenant notify`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use covenant_client::v1::Event;
use covenant_tests::postgres::{Postgres, connect};
use covenant_tests::prelude::*;
use covenant_tests::server::free_port;

/// One run of `customers.py`.
pub(crate) struct Receiver {
    pub(crate) address: SocketAddr,
    pub(crate) process: Process,
    file: PathBuf,
    _port: Arc<tokio::net::TcpSocket>,
}

impl Receiver {
    pub(crate) async fn start(kind: &str, directory: &Path) -> Result<Self> {
        let (address, _port) = free_port()?;
        let file = directory.join(address.port().to_string());
        std::fs::write(&file, "")?;
        let process = Self::spawn(kind, address.port(), directory).await?;
        Ok(Self {
            address,
            process,
            file,
            _port,
        })
    }

    pub(crate) async fn spawn(kind: &str, port: u16, directory: &Path) -> Result<Process> {
        let script =
            program("/usr/bin/python3 -I").arg(repository().join("tests/suites/events/customers.py"));
        let mut process = script
            .words(format!("{kind} {port} {port}"))
            .dir(directory)
            .spawn()?;
        process.first_line(WAIT_LIMIT).await?;
        Ok(process)
    }

    pub(crate) fn messages(&self) -> Result<Vec<Value>> {
        std::fs::read_to_string(&self.file)?
            .lines()
            .map(|line| Ok(serde_json::from_str(line)?))
            .collect()
    }
}

pub(crate) fn completed(account: &str, to: &str, amount: i64) -> Event {
    let subject = format!("ledger-a/{account}");
    let data = serde_json::json!({"from": subject, "to": to, "amount": amount, "currency": "THB"});
    Event {
        r#type: "TransferCompleted".into(),
        subject,
        data: data.to_string().into(),
        ..Event::default()
    }
}

pub(crate) struct Bank {
    pub(crate) mail: Receiver,
    pub(crate) push: Receiver,
    pub(crate) smtp: String,
    pub(crate) cluster: Cluster,
    database: String,
    postgres: Option<Arc<Postgres>>,
}

impl Bank {
    /// With a name, the notifications are in that PostgreSQL database, otherwise in SQLite.
    pub(crate) async fn start(plan: Plan, name: Option<&str>) -> Result<Self> {
        let postgres = name.map(|_| Postgres::shared()).transpose()?;
        let database = match postgres.as_ref().zip(name) {
            Some((postgres, name)) => postgres.database(name).await?,
            None => plan.directory().join("notifications.db").display().to_string(),
        };
        let mail = Receiver::start("plain", plan.directory()).await?;
        let push = Receiver::start("http", plan.directory()).await?;
        let (smtp, cluster) = (format!("smtp+plain://{}", mail.address), plan.start().await?);
        let bank = Self {
            mail,
            push,
            smtp,
            cluster,
            database,
            postgres,
        };
        bank.customers(["alice", "gone", "busy", "silent"], "Alice")?;
        Ok(bank)
    }

    pub(crate) fn customers(
        &self,
        accounts: impl IntoIterator<Item: std::fmt::Display>,
        name: &str,
    ) -> Result<()> {
        let line = |one| format!("ledger-a/{one},{name},{one}@example.com,{one}\n");
        let text =
            "account,name,email,push_token\n".to_owned() + &String::from_iter(accounts.into_iter().map(line));
        Ok(std::fs::write(self.cluster.directory().join("people.csv"), text)?)
    }

    pub(crate) fn command(&self, flags: &str) -> Cmd {
        let line = format!(
            "notify --recipients people.csv --smtp {} --mail-from bank@example.com --push http://{} --database '{}' \
             --metrics-listen 127.0.0.1:0 {flags}",
            self.smtp, self.push.address, self.database
        );
        self.cluster.covenant(&line).dir(self.cluster.directory())
    }

    pub(crate) async fn notify(&self, flags: &str) -> Result<Process> {
        let mut process = self.command(flags).spawn()?;
        process.first_line(WAIT_LIMIT).await?;
        Ok(process)
    }

    pub(crate) async fn publish(&self, id: &str, events: &[Event]) -> Result<()> {
        let transaction = Transfer::new(id, 1).transaction();
        self.cluster
            .client()
            .execute_with_events(&transaction, events, WAIT_LIMIT)
            .await?
            .is("COMMITTED")
    }

    pub(crate) async fn pay(&self, id: &str, account: &str) -> Result<()> {
        self.publish(id, &[completed(account, "ledger-b/bob", 150)]).await
    }

    pub(crate) fn notification(&self, line: &str) -> Cmd {
        covenant(format!("notification {line} --database")).arg(&self.database)
    }

    /// Waits until the notifications of a transaction have these states, and returns them.
    pub(crate) async fn reaches(&self, id: &str, states: &str) -> Result<Value> {
        eventually(async || {
            let listed = self.notification(&format!("list --event {id}/1")).json(0).await?;
            ensure!(
                listed.column("notifications", "state")?.join(" ") == states,
                "not {states}: {listed}"
            );
            listed.at("notifications").cloned()
        })
        .await
    }

    /// How many e-mails and pushes have arrived.
    pub(crate) fn received(&self) -> Result<[usize; 2]> {
        Ok([self.mail.messages()?.len(), self.push.messages()?.len()])
    }

    /// Lets a consumer read the whole feed again.
    pub(crate) async fn replay(&self, consumer: &str) -> Result<Ran> {
        let reset = format!("event consumer reset {consumer} --to 2020-01-01T00:00:00Z --reason test --yes");
        self.cluster.exits(0, &reset).await
    }

    pub(crate) async fn sql(&self, sql: &str) -> Result<()> {
        match self.postgres {
            Some(_) => Ok(connect(&self.database).await?.batch_execute(sql).await?),
            None => Ok(rusqlite::Connection::open(&self.database)?.execute_batch(sql)?),
        }
    }

    /// Runs reconcile, which must find exactly these `KIND:TRANSACTION`s. Returns its counts.
    pub(crate) async fn finds(&self, flags: &str, expected: &str) -> Result<Value> {
        let line = format!("reconcile --events --notifications '{}' {flags}", self.database);
        let report = self.cluster.json(i32::from(!expected.is_empty()), &line).await?;
        let found = report
            .column("differences", "kind")?
            .into_iter()
            .zip(report.column("differences", "transaction_id")?);
        ensure!(
            found
                .map(|(kind, id)| format!("{kind}:{id}"))
                .eq(expected.split_whitespace()),
            "{report}"
        );
        report.at("events").cloned()
    }
}

/// Waits until the metrics of `covenant notify` have each `NAME=VALUE` or `NAME:CHANNEL=VALUE`.
pub(crate) async fn counts(notify: &Process, expected: &str, deadline: Duration) -> Result<()> {
    let ready: Value = serde_json::from_str(&notify.stdout()[0])?;
    wait_until(expected, deadline, async || {
        let page = covenant_tests::metrics::page(ready.text("metrics_listen")?, "/metrics").await?;
        let samples = covenant_tests::metrics::Samples::read(&page.text)?;
        expected.split_whitespace().try_for_each(|pair| {
            let (name, value) = pair.split_once('=').context("write NAME=VALUE")?;
            let name = name
                .split_once(':')
                .map_or(name.into(), |(name, of)| format!("{name}{{channel={of:?}}}"));
            let expected = [(&*format!("covenant_notify_{name}"), value.parse()?)];
            // An event may be delivered again at any time, such as after a lost connection.
            if name == "deliveries_total" {
                return samples.are_at_least(&expected);
            }
            samples.are(&expected)
        })
    })
    .await
}
