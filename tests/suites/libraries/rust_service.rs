//! Serves the test service of the Rust library. This program starts itself again for it, so nothing more is linked.

use std::collections::BTreeMap;
use std::env::var;
use std::sync::{Arc, Mutex};

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use covenant_sql::{Client, Covenant, Effect, Error, Event, Transaction};
use covenant_tests::databases::{ORDERS, STOCK, mysql_options, postgres_pool};
use covenant_tests::prelude::*;
use futures_util::future::{BoxFuture, join, join_all};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::net::TcpListener;
use tower::{Layer, ServiceExt, service_fn};

use crate::http;

/// The variable that makes the test `scenarios::rust` this service.
pub(crate) const MARK: &str = "IS_TEST_SERVICE";

/// The timeout of a `wait` step.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

enum Stock {
    Mysql(mysql_async::Pool),
    Postgres(deadpool_postgres::Pool),
}

struct Application {
    client: Client,
    orders: deadpool_postgres::Pool,
    stock: Stock,
    /// The timeouts are settings of a `Covenant`, so there is one for each pair that was asked for.
    covenants: Mutex<BTreeMap<[Option<Duration>; 2], Covenant>>,
}

/// Serves until the process is killed.
pub(crate) async fn serve() -> Result<()> {
    let application = Arc::new(Application {
        client: Client::new(&var("COVENANT_ENDPOINT")?)?,
        orders: postgres_pool(&var("ORDERS_URL")?)?,
        stock: match var("STOCK_URL")? {
            url if url.starts_with("postgres") => Stock::Postgres(postgres_pool(&url)?),
            url => Stock::Mysql(mysql_async::Pool::new(mysql_options(&url)?)),
        },
        covenants: Mutex::default(),
    });
    let listener = TcpListener::bind(var("LISTEN")?).await?;
    let layer = application.covenant(&Value::Null)?.server_layer();
    let service = layer.layer(service_fn(move |request| {
        Arc::clone(&application).answer(request)
    }));
    loop {
        let (stream, service) = (TokioIo::new(listener.accept().await?.0), service.clone());
        let service = hyper::service::service_fn(move |request| service.clone().oneshot(request));
        tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(stream, service));
    }
}

impl Application {
    fn covenant(&self, script: &Value) -> Result<Covenant> {
        let timeouts =
            ["timeout_ms", "lock_timeout_ms"].map(|name| script[name].as_u64().map(Duration::from_millis));
        let mut builder = Covenant::builder(self.client.clone())
            .postgres(ORDERS, self.orders.clone())
            .keys_in(ORDERS);
        builder = match &self.stock {
            Stock::Mysql(pool) => builder.mysql(STOCK, pool.clone()),
            Stock::Postgres(pool) => builder.postgres(STOCK, pool.clone()),
        };
        if let Some(timeout) = timeouts[0] {
            builder = builder.timeout(timeout);
        }
        if let Some(timeout) = timeouts[1] {
            builder = builder.lock_timeout(timeout);
        }
        let mut covenants = self.covenants.lock().expect("nothing panics with the lock");
        Ok(covenants.entry(timeouts).or_insert(builder.build()?).clone())
    }

    async fn answer(self: Arc<Self>, request: Request<Incoming>) -> Result<Response<Full<Bytes>>> {
        let (head, body) = request.into_parts();
        if head.uri.path() == "/ready" {
            return Ok(Response::default());
        }
        let script: Value = serde_json::from_slice(&body.collect().await?.to_bytes())?;
        if head.uri.path() == "/run" {
            return Ok(Response::new(self.run(&script).await?.to_string().into()));
        }
        let tx = head.extensions.get::<Transaction>().context("no transaction")?;
        let (status, text) = match play(tx, &script).await {
            Ok(()) => {
                let pad = script["pad"].as_u64().unwrap_or(0).try_into()?;
                (StatusCode::OK, format!("done\n{}", "x".repeat(pad)))
            }
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}")),
        };
        Ok(Response::builder().status(status).body(text.into())?)
    }

    async fn run(&self, script: &Value) -> Result<Value> {
        let covenant = self.covenant(script)?;
        let (mut id, mut runs) = (String::new(), 0);
        let block = |tx: Transaction| {
            tx.id().clone_into(&mut id);
            runs += 1;
            async move { play(&tx, script).await }
        };
        let result = match script["key"].as_str() {
            Some(key) => covenant.run(key, block).await,
            None => covenant.run_without_key(block).await,
        };
        let Err(error) = result else {
            return Ok(json!({"outcome": "committed", "id": id, "runs": runs, "message": ""}));
        };
        let own = error.downcast_ref::<Error>();
        let (reason, effect) = own.map_or(("", Effect::Nothing), |own| (own.reason(), own.effect()));
        let outcome = match (reason, effect) {
            _ if matches!(own, Some(Error::Heuristic { .. })) => "heuristic",
            ("DEADLOCK", _) => "deadlock",
            (_, Effect::Earlier) => "already_done",
            (_, Effect::Partial) => "partial",
            (_, Effect::Unknown) => "unknown",
            (_, Effect::Nothing) => "failed",
        };
        let (message, effect) = (format!("{error:#}"), effect.to_string());
        Ok(
            json!({"outcome": outcome, "id": id, "runs": runs, "message": message, "reason": reason, "effect": effect}),
        )
    }
}

fn play<'a>(tx: &'a Transaction, script: &'a Value) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        for step in script.list("steps")? {
            attempt(tx, step).await?;
        }
        Ok(())
    })
}

fn attempt<'a>(tx: &'a Transaction, step: &'a Value) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let result = Box::pin(take(tx, step)).await;
        if step["swallow"] == true { Ok(()) } else { result }
    })
}

async fn take(tx: &Transaction, step: &Value) -> Result<()> {
    if let Some(sql) = step["sql"].as_str() {
        match step.text("on")? {
            STOCK if var("STOCK_URL")?.starts_with("mysql") => tx.mysql(STOCK).await?.query_drop(sql).await?,
            name => tx.postgres(name).await?.execute(sql, &[]).await?,
        };
    } else if let Some(url) = step["call"].as_str() {
        let request = http::post(url, &json!({"steps": step["steps"], "pad": step["pad"]}))?;
        let response = tx.caller(service_fn(http::send)).oneshot(request).await;
        let mut response = response.map_err(anyhow::Error::from_boxed)?;
        match step["read"].as_str().filter(|_| response.status().is_success()) {
            Some("part") => drop(response.frame().await),
            Some(_) => {}
            None => drop(http::read(response).await?),
        }
    } else if let Some(name) = step["nested"].as_str() {
        let child = tx.nested(name).await?;
        play(&child, step).await?;
        child.commit().await?;
    } else if let Some(calls) = step["parallel"].as_array() {
        let calls = join_all(Vec::from_iter(calls.iter().map(|call| attempt(tx, call))));
        let (calls, meanwhile) = join(calls, play(tx, step)).await;
        calls.into_iter().fold(meanwhile, Result::and)?;
    } else if let Some(name) = step["emit"].as_str() {
        tx.emit(Event {
            r#type: name.to_owned(),
            subject: tx.id().to_owned(),
            content_type: "application/json".to_owned(),
            data: step.text("data")?.to_owned().into(),
            ..Event::default()
        })?;
    } else if let Some(operation) = step["operation"].as_str() {
        tx.operation(step.text("on")?, BASE64_STANDARD.decode(operation)?)?;
    } else if let Some(url) = step["wait"].as_str() {
        tokio::time::timeout(WAIT_TIMEOUT, http::send(http::get(url)?)).await??;
    } else {
        bail!("the application fails at {step}");
    }
    Ok(())
}
