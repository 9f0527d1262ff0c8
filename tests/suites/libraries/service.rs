//! Starts a library's test service, and sends it scripts.
//!
//! A service reads `COVENANT_ENDPOINT`, `ORDERS_URL`, `STOCK_URL` and `LISTEN` from its environment, and keeps its keys in
//! "orders". Only with `HAS_SESSIONS` does it need to take the step `session`.
//! It serves requests concurrently, and answers `GET /ready` with 200 once it can serve.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use covenant_tests::binary::this_program;
use covenant_tests::databases::{Database, Databases};
use covenant_tests::faults::proxy::Proxy;
use covenant_tests::prelude::*;
use covenant_tests::python::python;
use covenant_tests::server::{READY_TIMEOUT, free_port};
use tokio::net::TcpSocket;
use tokio::sync::OnceCell;
use tokio::task::JoinHandle;

use crate::script::Script;
use crate::{contract, http, rust_service};

/// The timeout of a build, and of a library's own tests. It includes the downloads of a first run.
pub(crate) const BUILD_TIMEOUT: Duration = Duration::from_secs(1_800);

/// The longest wait for the answer to a script.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(45);

/// The flags for a JVM that lives for less than a minute.
pub(crate) const BRIEF_JVM: &str = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC";

#[derive(Clone, Copy, Debug)]
pub(crate) enum Language {
    Go,
    Java,
    Python,
    Rust,
}

impl Language {
    async fn command(self) -> Result<Cmd> {
        Ok(match self {
            Self::Go => Cmd::new(go_service().await?),
            Self::Java => java_service(&format!("-XX:SharedArchiveFile={}", java_classes().await?))?,
            Self::Python => {
                let service = repository().join("participant/python/tests/databases/service.py");
                Cmd::new(python().await?).arg(service)
            }
            Self::Rust => Cmd::new(this_program()?)
                .words("--exact scenarios::rust --nocapture")
                .env(rust_service::MARK, "1"),
        })
    }
}

async fn go_service() -> Result<&'static Path> {
    static BUILT: OnceCell<Ran> = OnceCell::const_new();
    let path = Path::new(concat!(env!("CARGO_TARGET_TMPDIR"), "/go-test-service"));
    let build = program("go build -buildvcs=false -o")
        .arg(path)
        .arg("./internal/testservice");
    let build = build
        .dir(repository().join("participant/go"))
        .timeout(BUILD_TIMEOUT);
    BUILT.get_or_try_init(|| build.exits(0)).await?;
    Ok(path)
}

fn java_service(option: &str) -> Result<Cmd> {
    let jar = repository().join("participant/java/test-service/target/test-service.jar");
    let jar = std::env::var_os("JAVA_TEST_SERVICE").map_or(jar, Into::into);
    ensure!(
        jar.exists(),
        "{} is missing; run tests/scripts/languages",
        jar.display()
    );
    Ok(program("java").words(BRIEF_JVM).arg(option).arg("-jar").arg(jar))
}

/// Archives the classes that the Java service loads. The scenarios start dozens of JVMs, and this halves the cost of each.
async fn java_classes() -> Result<&'static str> {
    static ARCHIVED: OnceCell<Ran> = OnceCell::const_new();
    let path = concat!(env!("CARGO_TARGET_TMPDIR"), "/java-test-service.jsa");
    let archive = async || {
        // The service ends before it serves, so it needs no servers.
        let (dead, _reserved) = free_port()?;
        java_service(&format!("-XX:ArchiveClassesAtExit={path}"))?
            .env("JDK_JAVA_OPTIONS", "-Dspring.context.exit=onRefresh")
            .env("COVENANT_ENDPOINT", format!("http://{dead}"))
            .env("ORDERS_URL", format!("postgres://nobody@{dead}/orders"))
            .env("STOCK_URL", format!("mysql://nobody@{dead}/stock"))
            .env("LISTEN", "127.0.0.1:0")
            .timeout(BUILD_TIMEOUT)
            .exits(0)
            .await
    };
    ARCHIVED.get_or_try_init(archive).await?;
    Ok(path)
}

/// A running test service.
pub(crate) struct Service {
    pub(crate) process: Process,
    pub(crate) address: SocketAddr,
    /// Its only way to the coordinator.
    pub(crate) line: Proxy,
    _port: Arc<TcpSocket>,
}

impl Service {
    /// Starts it, and waits until it is ready. In its list of coordinators, `other` comes before its line.
    pub(crate) async fn start(
        language: Language,
        databases: &Databases,
        other: Option<SocketAddr>,
    ) -> Result<Self> {
        let line = Proxy::start(databases.coordinator.launch().address()).await?;
        Self::start_with(language, line, other, databases.both().map(Database::url)).await
    }

    /// Like [`Service::start`], with this line and these URLs of "orders" and "stock".
    pub(crate) async fn start_with(
        language: Language,
        line: Proxy,
        other: Option<SocketAddr>,
        urls: [String; 2],
    ) -> Result<Self> {
        Self::spawn(language.command().await?, line, other, urls).await
    }

    /// Like [`Service::start`], with the step `session` and this URL of "orders".
    pub(crate) async fn start_with_sessions(
        language: Language,
        databases: &Databases,
        orders: String,
    ) -> Result<Self> {
        let line = Proxy::start(databases.coordinator.launch().address()).await?;
        let command = language.command().await?.env("HAS_SESSIONS", "1");
        Self::spawn(command, line, None, [orders, databases.stock.url()]).await
    }

    async fn spawn(
        command: Cmd,
        line: Proxy,
        other: Option<SocketAddr>,
        [orders, stock]: [String; 2],
    ) -> Result<Self> {
        let other = other.map(|other| format!("http://{other},")).unwrap_or_default();
        let (address, port) = free_port()?;
        let mut process = command
            .env("COVENANT_ENDPOINT", other + &line.url())
            .env("ORDERS_URL", orders)
            .env("STOCK_URL", stock)
            .env("LISTEN", address.to_string())
            .spawn()?;
        let ready = wait_until("the test service", READY_TIMEOUT, async || {
            if !process.has_ended()? {
                http::read(http::send(http::get(&format!("http://{address}/ready"))?).await?).await?;
            }
            Ok(())
        });
        ready.await.with_context(|| process.tail())?;
        ensure!(!process.has_ended()?, "{}", process.tail());
        Ok(Self {
            process,
            address,
            line,
            _port: port,
        })
    }

    /// Where other services call it.
    pub(crate) fn join_url(&self) -> String {
        format!("http://{}/join", self.address)
    }

    /// Sends the script, and does not wait.
    pub(crate) fn run(&self, script: &Script) -> Running {
        self.run_within(script, ANSWER_TIMEOUT)
    }

    /// Like [`Service::run`], for an answer that may take this long.
    pub(crate) fn run_within(&self, script: &Script, timeout: Duration) -> Running {
        let (url, request) = (format!("http://{}/run", self.address), script.request());
        let text = request.to_string();
        let task = tokio::spawn(async move {
            let exchange = async { http::read(http::send(http::post(&url, &request)?).await?).await };
            let body = tokio::time::timeout(timeout, exchange).await??;
            Ok(serde_json::from_slice(&body)?)
        });
        Running { request: text, task }
    }
}

/// A script that was sent.
#[must_use]
pub(crate) struct Running {
    request: String,
    task: JoinHandle<Result<Value>>,
}

impl Running {
    /// Waits for the answer, which must have this outcome, or one of several with `|` between them.
    pub(crate) async fn is(self, expected: &str) -> Result<Value> {
        let request = self.request;
        let answer = self
            .task
            .await?
            .with_context(|| format!("no answer to {request}"))?;
        let is_expected = expected.split('|').any(|outcome| answer["outcome"] == outcome);
        ensure!(
            is_expected,
            "the answer is {answer}, and not {expected}, to {request}"
        );
        Ok(answer)
    }

    /// Waits for an error with this reason, and with the effect that the manual gives it.
    pub(crate) async fn fails_with(self, reason: &str) -> Result<Value> {
        let (request, effect) = (self.request.clone(), contract::effect(reason)?);
        let outcome = match (reason, &*effect) {
            ("DEADLOCK", _) => "deadlock",
            ("HEURISTIC" | "KEY_LOST", _) => "heuristic",
            (_, "nothing") => "failed",
            (_, "earlier") => "already_done",
            (_, effect) => effect,
        };
        let answer = self.is(outcome).await?;
        ensure!(
            answer["reason"] == reason && answer["effect"] == effect,
            "the answer is {answer}, and not {reason} with the effect {effect}, to {request}"
        );
        Ok(answer)
    }

    /// Waits for the request to break off, after the death of its service.
    pub(crate) async fn has_no_answer(self) -> Result<()> {
        match self.task.await? {
            Ok(answer) => bail!("the answer {answer} came before the kill, to {}", self.request),
            Err(_) => Ok(()),
        }
    }

    /// As [`Running::reaches`], for a moment that the transaction may end without.
    pub(crate) async fn unless_answered<T>(
        &mut self,
        moment: impl Future<Output = Result<T>>,
    ) -> Result<Option<T>> {
        tokio::select! {
            biased;
            reached = moment => reached.map(Some),
            answer = &mut self.task => {
                self.task = tokio::spawn(std::future::ready(answer?));
                Ok(None)
            }
        }
    }

    /// Waits for a moment in the transaction, which must come before the answer.
    pub(crate) async fn reaches<T>(&mut self, moment: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            biased;
            reached = moment => reached.with_context(|| format!("during {}", self.request)),
            answer = &mut self.task => bail!("{:?} came too early, for {}", answer?, self.request),
        }
    }
}
