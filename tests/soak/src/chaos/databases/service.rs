//! Serves the bank's front or back service, on the library for an application's own SQL.

use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use clap::Parser;
use covenant_sql::{Client, Covenant, Error, Transaction};
use http::{Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tower::{Layer, ServiceExt, service_fn};

use super::bank::{ACCOUNTS, Answer, Leg, Request, Shape};
use super::wire;
use covenant_tests::databases::{mysql_options, postgres_pool};

/// The first argument that makes the program `chaos` this service.
pub const SERVICE: &str = "bank";

/// The time until a transaction's deadline. Long pauses and delays outlast it, and short ones do not.
const TIMEOUT: Duration = Duration::from_secs(4);

/// The timeout of a wait for a lock, and of each half of a commit.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout of one call to the back service, and the most calls for one run.
const CALL_TIMEOUT: Duration = Duration::from_millis(1_500);
const MAX_CALLS: usize = 3;

/// Where the service listens, and what it uses.
#[derive(Parser)]
pub struct Flags {
    #[arg(long)]
    listen: SocketAddr,
    #[arg(long)]
    coordinator: String,
    /// `NAME=URL` for each database, in the order in which legs number them.
    #[arg(long)]
    database: Vec<String>,
    /// The replicas of the back service. Without any, this is the back service.
    #[arg(long)]
    back: Vec<SocketAddr>,
    /// Use the library's own timeouts.
    #[arg(long)]
    defaults: bool,
}

struct Bank {
    /// Each name, and whether it is PostgreSQL.
    databases: Vec<(String, bool)>,
    /// One for each database, which keeps its keys there. They share the pools.
    covenants: Vec<Covenant>,
    backs: Vec<SocketAddr>,
}

/// Runs the service until it is killed.
#[allow(clippy::print_stdout, reason = "the harness waits for this line")]
#[tokio::main(flavor = "current_thread")]
pub async fn run(flags: Flags) -> Result<()> {
    let bank = Arc::new(Bank::new(&flags)?);
    let listener = TcpListener::bind(flags.listen).await?;
    println!("ready");
    let layer = bank.covenants[0].server_layer();
    let service = layer.layer(service_fn(move |request| Arc::clone(&bank).answer(request)));
    loop {
        let (stream, service) = (TokioIo::new(listener.accept().await?.0), service.clone());
        let service = hyper::service::service_fn(move |request| service.clone().oneshot(request));
        // If the client goes away, its handler is dropped wherever it is.
        tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(stream, service));
    }
}

impl Bank {
    fn new(flags: &Flags) -> Result<Self> {
        let client = Client::new(&flags.coordinator)?;
        let builder = |_| {
            let builder = Covenant::builder(client.clone());
            if flags.defaults {
                return builder;
            }
            builder
                .timeout(TIMEOUT)
                .lock_timeout(STEP_TIMEOUT)
                .commit_timeout(STEP_TIMEOUT)
        };
        let (mut databases, mut builders) = (Vec::new(), Vec::from_iter(flags.database.iter().map(builder)));
        for named in &flags.database {
            let (name, url) = named.split_once('=').context("give NAME=URL")?;
            let is_postgres = url.starts_with("postgres");
            builders = if is_postgres {
                let pool = postgres_pool(url)?;
                Vec::from_iter(builders.into_iter().map(|it| it.postgres(name, pool.clone())))
            } else {
                let pool = mysql_async::Pool::new(mysql_options(url)?);
                Vec::from_iter(builders.into_iter().map(|it| it.mysql(name, pool.clone())))
            };
            databases.push((name.to_owned(), is_postgres));
        }
        let covenants =
            (builders.into_iter().zip(&databases)).map(|(it, (name, _))| it.keys_in(name).build());
        Ok(Self {
            covenants: covenants.collect::<Result<_, _>>()?,
            databases,
            backs: flags.back.clone(),
        })
    }

    async fn answer(self: Arc<Self>, request: http::Request<Incoming>) -> Result<Response<Full<Bytes>>> {
        let joined = request.extensions().get::<Transaction>().cloned();
        let request: Request = wire::read(request.into_body()).await?;
        let Some(tx) = joined else {
            return Ok(Response::new(
                serde_json::to_vec(&self.front(&request).await)?.into(),
            ));
        };
        let (status, text) = match self.post(&tx, &request, &request.transfer.back).await {
            Ok(()) => (StatusCode::OK, "posted".to_owned()),
            Err(error) => (StatusCode::CONFLICT, error.to_string()),
        };
        Ok(Response::builder().status(status).body(text.into())?)
    }

    async fn front(&self, request: &Request) -> Answer {
        let transfer = &request.transfer;
        let ran = self.covenants[transfer.front[0].database].run(&transfer.key, |tx| async move {
            self.post(&tx, request, &transfer.front).await?;
            if !transfer.back.is_empty() {
                self.call_back(&tx, request).await?;
            }
            ensure!(transfer.shape != Shape::Refused, "the front service refuses it");
            Ok(())
        });
        let error = match ran.await {
            Ok(committed) => {
                let (id, is_visible) = (committed.transaction_id, committed.not_visible.is_empty());
                return Answer::Committed { id, is_visible };
            }
            Err(error) => error,
        };
        let text = format!("{error:#}");
        match error.downcast::<Error>() {
            Ok(Error::AlreadyDone { transaction_id, .. }) => Answer::Repeated { id: transaction_id },
            Ok(Error::Unknown { .. }) => Answer::Unknown(text),
            Ok(
                Error::Aborted { .. }
                | Error::Conflict { .. }
                | Error::Deadlock { .. }
                | Error::Statement { .. },
            )
            | Err(_) => Answer::Aborted(text),
            // The timeout of a call has dropped a successful response.
            Ok(error) if error.reason() == "RESPONSE_UNREAD" => Answer::Aborted(text),
            Ok(_) => Answer::Unjustified(text),
        }
    }

    /// Calls one replica after the other, until a call has succeeded.
    async fn call_back(&self, tx: &Transaction, request: &Request) -> Result<()> {
        let mut failures = Vec::new();
        let replicas = self.backs.iter().copied().cycle().skip(random(self.backs.len()));
        for replica in replicas.take(MAX_CALLS) {
            let call = tokio::time::timeout(CALL_TIMEOUT, async {
                let caller = tx.caller(service_fn(move |request| wire::send(replica, request)));
                let response = caller
                    .oneshot(wire::request(request)?)
                    .await
                    .map_err(|error| anyhow!(error))?;
                let (status, body) = (response.status(), response.into_body().collect().await);
                let text = body.map_err(|error| anyhow!(error))?.to_bytes();
                ensure!(status.is_success(), "{}", String::from_utf8_lossy(&text));
                Ok(())
            });
            match call.await.unwrap_or_else(|late| Err(late.into())) {
                Ok(()) => return Ok(()),
                Err(error) => failures.push(format!("{error:#}")),
            }
        }
        bail!("the back service failed: {failures:?}")
    }

    async fn post(&self, tx: &Transaction, request: &Request, legs: &[Leg]) -> Result<(), Error> {
        let (key, id, number) = (&request.transfer.key, tx.id(), request.number);
        for Leg { database, amount } in legs {
            let ((name, is_postgres), account) = (&self.databases[*database], random(ACCOUNTS));
            for sql in [
                format!("UPDATE account SET balance = balance + {amount} WHERE id = {account}"),
                format!("INSERT INTO entry VALUES ('{key}', {amount}, {account}, '{id}', {number})"),
            ] {
                if *is_postgres {
                    let connection = tx.postgres(name).await?;
                    // The library prepares its own statements only in a branch that does.
                    if random(2) == 0 {
                        connection.prepare_cached("SELECT").await?;
                    }
                    connection.batch_execute(&sql).await?;
                } else {
                    tx.mysql(name).await?.query_drop(&sql).await?;
                }
            }
        }
        Ok(())
    }
}

fn random(below: usize) -> usize {
    RandomState::new().hash_one(()) as usize % below
}
