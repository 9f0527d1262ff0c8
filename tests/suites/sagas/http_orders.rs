//! The order saga of examples/http against its three services: as the guide runs it, and under faults.
//!
//! `HTTP_ORDERS=1000` makes the run with faults longer, and `SEED` chooses other faults.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};

use covenant_client::v1::{Saga, SagaProblem, SagaState};
use covenant_tests::console;
use covenant_tests::etcd::Etcd;
use covenant_tests::prelude::*;
use covenant_tests::server::{READY_TIMEOUT, free_port};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::http_server::{Listener, Request};

const SERVICES: [&str; 3] = ["stock", "payments", "shipping"];
pub(super) const TIMEOUT: &str = "1500ms";
/// Longer than the timeout, and well within the grace period.
const DELAY: Duration = Duration::from_secs(2);
pub(super) const GRACE: &str = "6s";
const FAULTS: [&str; 6] = [
    "request lost",
    "response lost",
    "request late",
    "response late",
    "repeated",
    "503",
];

#[tokio::test]
async fn the_guide_runs_as_written() -> Result<()> {
    let (directory, ports) = (
        scratch()?,
        [free_port()?, free_port()?, free_port()?, free_port()?],
    );
    let own_ports = |text: String| {
        let own = |text: String, (port, own): (&str, u16)| text.replace(port, &own.to_string());
        // A free port such as 48002 must not be replaced in its turn.
        let marked = text.replace("800", "PORT-");
        let pairs = ["PORT-1", "PORT-2", "PORT-3"]
            .into_iter()
            .zip(ports.iter().map(|port| port.0.port()));
        pairs.fold(marked, own).replace("PORT-", "800")
    };
    let guide = own_ports(fs::read_to_string(
        repository().join("docs/guides/http-steps.md"),
    )?)
    .replace("/path/to/covenant", &format!("'{}'", repository().display()))
    .replace(
        "$ covenant serve",
        &format!("$ covenant serve --listen {}", ports[3].0),
    );
    let mut running = Vec::new();
    for step in console::steps(&guide)? {
        let command = shell(format!("exec {}", step.line)).dir(&directory);
        let command = command.env("COVENANT_ENDPOINT", format!("http://{}", ports[3].0));
        if step.stays {
            let services = fs::read_to_string(repository().join("examples/http/services.toml"))?;
            fs::write(directory.path().join("services.toml"), own_ports(services))?;
            let mut server = command.spawn()?;
            server.first_line(READY_TIMEOUT).await?;
            running.push(server);
            continue;
        }
        let shown = guide
            .split_once(&format!("$ {}\n", step.line))
            .context("no such line")?
            .1;
        let shown = shown
            .lines()
            .take_while(|line| !line.starts_with(['$', '`']) && !line.starts_with("[exit"));
        let ran = command.timeout(WAIT_LIMIT).exits(step.exit).await?;
        ran.prints(&Vec::from_iter(shown.filter(|line| *line != "...")))?;
    }
    ensure!(running.len() == 4);
    Ok(())
}

/// The faults that the proxies have injected. Each request that is under way holds a clone.
pub(super) type Faults = Arc<Mutex<BTreeMap<&'static str, usize>>>;

async fn forward(request: &Request, to: SocketAddr) -> Result<Vec<u8>> {
    let (mut stream, mut response) = (TcpStream::connect(to).await?, Vec::new());
    stream
        .write_all(format!("{}{}", request.head, request.body).as_bytes())
        .await?;
    stream.read_to_end(&mut response).await?;
    Ok(response)
}

async fn pass(stream: TcpStream, to: SocketAddr, fault: &'static str, faults: Faults) -> Result<()> {
    let request = Request::read(stream).await?;
    *faults
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
        .entry(fault)
        .or_default() += 1;
    match fault {
        "request lost" => return Ok(()),
        "request late" => tokio::time::sleep(DELAY).await,
        // Nothing can protect a service without keys from a network that copies requests.
        "repeated" if !request.head.starts_with("POST /ship") => drop(forward(&request, to).await),
        _ => {}
    }
    let response = forward(&request, to).await?;
    match fault {
        "response lost" => return Ok(()),
        "503" => return request.answer("503 Unavailable", "").await,
        "response late" => tokio::time::sleep(DELAY).await,
        _ => {}
    }
    request.write(&response).await
}

/// Gives every third request a fault, unless the network `is_repaired`.
pub(super) async fn proxy(
    listener: Listener,
    to: SocketAddr,
    seed: u64,
    faults: Faults,
    is_repaired: impl Fn() -> bool,
) -> Result<()> {
    for number in 0_usize.. {
        let mut hasher = DefaultHasher::new();
        (seed, number).hash(&mut hasher);
        let is_hit = hasher.finish().is_multiple_of(3);
        let injected: usize = faults
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
            .iter()
            .filter(|one| *one.0 != "none")
            .map(|one| one.1)
            .sum();
        let stream = listener.accept().await?;
        let fault = if is_hit && !is_repaired() {
            FAULTS[injected % FAULTS.len()]
        } else {
            "none"
        };
        tokio::spawn(pass(stream, to, fault, faults.clone()));
    }
    Ok(())
}

async fn service(directory: &Path, name: &str, at: SocketAddr) -> Result<Process> {
    let script = repository().join("examples/http/shop.py");
    let command = program("python3")
        .arg(script)
        .args([name, &at.port().to_string()]);
    let mut process = command.dir(directory).spawn()?;
    process.first_line(READY_TIMEOUT).await?;
    Ok(process)
}

/// The example with limits that a test can wait for. The few attempts make steps give up.
fn definition() -> Result<String> {
    let text = fs::read_to_string(repository().join("examples/http/order.yaml"))?;
    let limits = format!("    timeout: {TIMEOUT}\n    backoff: 100ms\n    attempts: 3\n    do:\n");
    let text = text.replace("    do:\n", &limits);
    Ok(text.replace("      request:", &format!("      grace: {GRACE}\n      request:")))
}

async fn start(cluster: &Cluster, number: usize) -> Result<()> {
    let inputs = [
        "card=visa",
        "city=Atlantis",
        "card=declined",
        "city=Oslo",
        "city=Atlantis",
    ][number % 5];
    let line = format!("saga start order.yaml --id o{number} --set item=hat --set amount=100 --set {inputs}");
    let started = async || {
        let command = covenant(format!("{line} --endpoint {} -o json", cluster.endpoints()));
        let mut process = command.dir(cluster.directory()).spawn()?;
        process
            .finished(WAIT_LIMIT)
            .await?
            .json()?
            .has(&format!("saga_id=o{number}"))
    };
    eventually(started).await
}

/// Waits until every order has ended or is STUCK, and no request is under way.
async fn at_rest(cluster: &Cluster, orders: usize, faults: &Faults) -> Result<Vec<Saga>> {
    let mut sagas = Vec::new();
    for number in 0..orders {
        let rests = async || {
            let (saga, _) = cluster
                .client()
                .sagas()
                .get(&format!("o{number}"), WAIT_LIMIT)
                .await?;
            let is_resting = matches!(
                saga.state(),
                SagaState::Completed | SagaState::Compensated | SagaState::Stuck
            );
            // A STUCK order allows every command once its grace period has ended.
            let waits = saga
                .options
                .iter()
                .any(|one| one.consequence.contains("may still arrive"));
            ensure!(is_resting && !waits, "{saga:?}");
            Ok(saga)
        };
        sagas.push(wait_until("the order to rest", Duration::from_secs(180), rests).await?);
    }
    let is_quiet = async || {
        ensure!(
            Arc::strong_count(faults) == 1 + SERVICES.len(),
            "a request is under way"
        );
        Ok(())
    };
    eventually(is_quiet).await.map(|()| sagas)
}

/// Compares each saga with the services' own books. Returns the STUCK ones, each with whether its parcel was sent.
async fn audit(sagas: &[Saga], services: [SocketAddr; 3]) -> Result<Vec<(String, bool)>> {
    let (mut books, mut stuck) = (Vec::new(), Vec::new());
    for address in services {
        let text = program(format!("curl -sSf --noproxy * http://{address}/"))
            .output()?
            .stdout;
        books.push(serde_json::from_str::<Vec<Value>>(&text)?);
    }
    for saga in sagas {
        let rows = |at: usize, key: &str| {
            let own = books[at].iter().filter(|row| row["order"] == *saga.saga_id);
            Vec::from_iter(own.filter(|row| !row[key].is_null()))
        };
        let (charges, refunds) = (rows(1, "amount"), rows(1, "refunds"));
        let found = [
            rows(0, "item").len(),
            charges.len(),
            refunds.len(),
            rows(2, "to").len(),
        ];
        let is_right = match (saga.state(), found) {
            (SagaState::Completed, [1, 1, 0, 1]) | (SagaState::Compensated, [0, 0, 0, 0]) => true,
            (SagaState::Compensated, [0, 1, 1, 0]) => refunds[0]["refunds"] == charges[0]["id"],
            (SagaState::Stuck, [1, 1, 0, parcels @ (0 | 1)]) if saga.detail.starts_with("ship: ") => {
                stuck.push((saga.saga_id.clone(), parcels == 1));
                saga.problem() == SagaProblem::OutcomeUnknown && saga.detail.contains("not repeatable")
            }
            _ => false,
        };
        ensure!(
            is_right,
            "reservations, charges, refunds and parcels are {found:?} for {saga:#?}"
        );
    }
    Ok(stuck)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_order_is_charged_once_or_refunded_or_stuck_under_kills_takeovers_and_a_bad_network()
-> Result<()> {
    let (orders, seed) = (tier::number("HTTP_ORDERS", 40)? as usize, tier::seed(1)?);
    let (etcd, ports) = (
        Etcd::start(1, "").await?,
        [free_port()?, free_port()?, free_port()?],
    );
    let plan = Plan::new()?.on_etcd(&etcd, 2)?.set("cluster.lease_ms", 600_000);
    let (addresses, faults) = (ports.each_ref().map(|port| port.0), Faults::default());
    let (mut proxies, mut services, mut settings) = (JoinSet::new(), Vec::new(), String::new());
    for ((name, address), at) in SERVICES.into_iter().zip(addresses).zip(0..) {
        let listener = Listener::new().await?;
        settings += &format!("{name}.url = 'http://{}'\n", listener.address()?);
        proxies.spawn(proxy(listener, address, 3 * seed + at, faults.clone(), || false));
        services.push(service(plan.directory(), name, address).await?);
    }
    let file = plan.directory().join("services.toml");
    fs::write(&file, settings)?;
    fs::write(plan.directory().join("order.yaml"), definition()?)?;
    let mut cluster = plan.set("http_services", file.display()).start().await?;
    for number in 0..orders {
        start(&cluster, number).await?;
        if number % 13 == 8 {
            let owner = cluster.complete().await?;
            cluster.member(owner).kill()?;
            // A standby takes over at once, without waiting for the lease.
            etcd.ctl("del /covenant/state:owner").output()?;
            cluster.member(owner).restart().await?;
        } else if number % 7 == 3 {
            let at = number / 7 % SERVICES.len();
            services[at].kill()?;
            services[at] = service(cluster.directory(), SERVICES[at], addresses[at]).await?;
        }
    }
    let sagas = at_rest(&cluster, orders, &faults).await?;
    let stuck = audit(&sagas, addresses).await?;
    let count = |state| sagas.iter().filter(|saga| saga.state() == state).count();
    let (completed, compensated) = (count(SagaState::Completed), count(SagaState::Compensated));
    let injected = faults
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
        .clone();
    println!(
        "seed {seed}: {completed} completed, {compensated} compensated, {} stuck; {injected:?}",
        stuck.len()
    );
    ensure!(completed > 0 && compensated > 0 && !stuck.is_empty() && injected.len() > FAULTS.len());

    // An operator looks at the shipping service, and says what it did.
    for (id, is_sent) in stuck {
        let verb = if is_sent { "done --evidence parcel" } else { "skip" };
        let line = format!(
            "saga resolve {verb} {id} --reason looked --yes --endpoint {}",
            cluster.endpoints()
        );
        covenant(line).exits(0).await?;
    }
    let sagas = at_rest(&cluster, orders, &faults).await?;
    ensure!(audit(&sagas, addresses).await?.is_empty());
    Ok(())
}
