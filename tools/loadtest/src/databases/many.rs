//! Measures what the idle databases of one server cost, and how they affect the orders in two others.
//!
//! One coordinator's directory is started with 2 databases, with a tenth, and with all. All of them exist the whole time.

use std::time::{Duration, Instant};

use covenant_client::Client;
use covenant_kit::child::{self, Child, START_TIMEOUT, poll};
use covenant_kit::exit::{Exit, Failure};
use covenant_kit::object::Object;
use covenant_kit::output::say;
use covenant_kit::table::{Column, Table, column};
use covenant_kit::{READ_TIMEOUT, temp_dir};
use covenant_monitor::ProcessFigures;
use serde::Serialize;
use tokio::time::sleep;

use super::concurrency_at_most;
use super::shards::{Many, Shards};
use super::sides::Application;
use crate::options::Options;
use crate::postgres::{self, Caller, DATABASES};
use crate::report::PROFILE;

const DEFAULT_CONCURRENCY: u32 = 4;

/// Whether each turn of the orders has all databases, or two. This order cancels a drift of the machine's speed.
const TURNS: [bool; 8] = [true, false, false, true, true, false, false, true];

/// The longest wait for all agents to join, and for orders to go on.
const MAX_WAIT: Duration = Duration::from_secs(600);

const SIZES: &[Column] = &[
    column("DATABASES", "databases").right(),
    column("JOINED AFTER MS", "joined_ms").right(),
    column("CONNECTIONS", "connections").right(),
    column("SERVER % OF A CORE", "server_percent").right(),
    column("COORDINATOR %", "coordinator_percent").right(),
    column("% FOR EACH", "percent_each").right(),
    column("ORDERS/S", "per_second").right(),
    column("RATIO", "to_two").right(),
];

const OUTAGE: &[Column] = &[
    column("KILLED COORDINATOR IS", "recovery"),
    column("ORDERS GO ON AFTER MS", "orders_after_ms").right(),
    column("ALL JOINED AFTER MS", "joined_after_ms").right(),
];

#[derive(Default, Serialize)]
struct Size {
    databases: usize,
    joined_ms: u64,
    connections: u64,
    server_percent: f64,
    coordinator_percent: f64,
    /// Both together, divided by the number of databases.
    percent_each: f64,
    per_second: Option<f64>,
    per_second_by_turn: Vec<f64>,
    to_two: Option<f64>,
}

/// The fields are dropped in order: the coordinators end before their databases.
struct Bench<'a> {
    /// The owner comes first.
    coordinators: Vec<Child>,
    /// Their addresses, which stay the same.
    addresses: Vec<String>,
    log: Option<String>,
    many: &'a Many<'a>,
    shards: Shards,
    directory: tempfile::TempDir,
}

/// Runs the orders for `--duration` in each turn, and checks the sums.
pub async fn measure_many_databases(
    options: &Options,
    many: &Many<'_>,
) -> Result<(Object, Vec<Table>), Failure> {
    let callers = concurrency_at_most(options.load.concurrency.unwrap_or(DEFAULT_CONCURRENCY))?;
    let accounts = options.load.accounts.max(callers);
    let directory = temp_dir::make_shared("covenant-bench-")?;
    let mut bench = Bench {
        coordinators: Vec::new(),
        addresses: Vec::new(),
        log: many.etcd.map(new_log).transpose()?,
        shards: Shards::start(directory.path(), many, callers, accounts).await?,
        many,
        directory,
    };
    let all = many.count as usize;
    let mut sizes = [2, (all / 10).max(2), all].map(|databases| Size {
        databases,
        ..Size::default()
    });
    for size in &mut sizes {
        size.joined_ms = bench.start(size.databases).await?.as_millis() as u64;
        bench.measure_idle(size, options.load.duration).await?;
    }
    let (mut committed, mut had_all) = (0, true);
    for (has_all, turn) in TURNS.into_iter().zip(1..) {
        let size = &mut sizes[if has_all { 2 } else { 0 }];
        if std::mem::replace(&mut had_all, has_all) != has_all {
            bench.start(size.databases).await?;
            // An agent's first sweep after its start prepares its statements.
            sleep(bench.period() * u32::from(has_all)).await;
        }
        bench.shards.tidy().await?;
        let callers = vec![bench.application(callers).await?; callers as usize];
        let run = |time| postgres::drive(callers.clone(), u64::from(accounts) / callers.len() as u64, time);
        committed += run(options.warm_up).await?.outcomes.committed;
        let tally = run(options.load.duration).await?;
        committed += tally.outcomes.committed;
        let rate = (tally.outcomes.committed as f64 / tally.seconds).round();
        say(&format!(
            "turn {turn} of {}, {} databases: {rate} orders a second",
            TURNS.len(),
            size.databases
        ));
        size.per_second_by_turn.push(rate);
        bench.shards.check(committed..=committed).await?;
    }
    let mean =
        |size: &Size| size.per_second_by_turn.iter().sum::<f64>() / size.per_second_by_turn.len() as f64;
    let with_two = mean(&sizes[0]).max(1.0);
    for size in sizes.iter_mut().step_by(2) {
        (size.per_second, size.to_two) = (Some(mean(size).round()), Some(rounded(mean(size) / with_two)));
    }
    let outage = bench.kill_the_owner(committed).await?;
    let tables = vec![
        Table::of(SIZES, &sizes, false),
        Table::of(OUTAGE, [&outage], false),
    ];
    let report = Object::default()
        .with("profile", PROFILE)
        .with("server", &bench.shards.version)
        .with("concurrency", callers)
        .with("idle_check_period_ms", many.idle_check_period.as_millis() as u64)
        .with("sizes", &sizes)
        .with_object("outage", outage);
    Ok((report, tables))
}

/// A coordinator would refuse a wrong URL too, but only after all databases have been created.
fn new_log(etcd: &str) -> Result<String, Failure> {
    if !etcd.starts_with("etcd://") {
        return Err(Failure::usage("CONFIG", "give --etcd as etcd://HOST:PORT"));
    }
    let now = covenant_client::unix_now();
    Ok(format!("{}/bench-{now}", etcd.trim_end_matches('/')))
}

fn rounded(value: f64) -> f64 {
    (1_000.0 * value).round() / 1_000.0
}

impl Bench<'_> {
    /// Starts the coordinators again with so many databases, and returns how long the agents took to join.
    async fn start(&mut self, count: usize) -> Result<Duration, Failure> {
        say(&format!("{count} databases: joining"));
        self.coordinators.iter_mut().for_each(Child::kill);
        self.coordinators.clear();
        let mut text = format!(
            "[agents]\nidle_check_period_ms = {}\n",
            self.many.idle_check_period.as_millis()
        );
        for name in &self.shards.names[..count] {
            text += &format!("[databases.{name}]\nurl = '{}'\n", self.shards.url(name));
        }
        let written = std::fs::write(self.directory.path().join("covenant.toml"), text);
        written.map_err(|error| Failure::internal("START", format!("the configuration: {error}")))?;
        let began = Instant::now();
        self.spawn(0).await?;
        self.until_joined(count).await?;
        let took = began.elapsed();
        if self.log.is_some() {
            self.spawn(1).await?;
            let is_ready = async || {
                let operators = self.client()?.operators();
                let status = operators.status(READ_TIMEOUT, READ_TIMEOUT).await?;
                let has_standby = status.needs.iter().all(|need| need.code != "NO_STANDBY");
                Ok(has_standby.then_some(()))
            };
            poll(MAX_WAIT, is_ready)
                .await?
                .ok_or_else(|| self.late("the standby was not ready"))?;
        }
        Ok(took)
    }

    async fn spawn(&mut self, at: usize) -> Result<(), Failure> {
        self.launch(at)?;
        let url = self.coordinators[at].url(START_TIMEOUT).await?;
        self.addresses
            .extend((at == self.addresses.len()).then(|| url.replace("http://", "")));
        Ok(())
    }

    fn launch(&mut self, at: usize) -> Result<(), Failure> {
        let (name, place) = (format!("c{at}"), self.directory.path());
        let listen = self.addresses.get(at).map_or("127.0.0.1:0", String::as_str);
        let mut command = child::covenant(&[
            "serve",
            "--init",
            "--stop-with-stdin",
            "--name",
            &name,
            "--listen",
            listen,
        ])?;
        command.arg("--config").arg(place.join("covenant.toml"));
        command.arg("--data-dir").arg(place.join(&name));
        command.args(self.log.iter().flat_map(|log| ["--log", log]));
        let child = Child::spawn(&mut command, &place.join(name + ".log"))?;
        self.coordinators.push(child);
        Ok(())
    }

    fn endpoint(&self) -> String {
        Vec::from_iter(self.addresses.iter().map(|address| format!("http://{address}"))).join(",")
    }

    fn client(&self) -> Result<Client, Failure> {
        Ok(Client::new(&self.endpoint())?)
    }

    async fn application(&self, callers: u32) -> Result<Application, Failure> {
        let urls = DATABASES.map(|name| self.shards.url(name));
        Application::connect(urls, &self.endpoint(), callers).await
    }

    fn late(&self, what: &str) -> Failure {
        let logs = String::from_iter(self.coordinators.iter().map(Child::log_tail));
        Failure::internal("START", format!("{what} within {MAX_WAIT:?}\n{logs}"))
    }

    async fn until_joined(&self, count: usize) -> Result<(), Failure> {
        let operators = self.client()?.operators();
        let have_joined = async || {
            let status = operators.status(READ_TIMEOUT, READ_TIMEOUT).await;
            Ok(status
                .ok()
                .filter(|status| status.joined >= count as u64)
                .map(drop))
        };
        poll(MAX_WAIT, have_joined)
            .await?
            .ok_or_else(|| self.late("the agents did not join"))
    }

    /// The CPU time so far of the server and of the coordinators.
    fn cpu_us(&self) -> Result<[u64; 2], Failure> {
        let of = |one: &Child| ProcessFigures::of(one.id()).map(|figures| figures.cpu_us);
        let coordinators = self.coordinators.iter().map(of).sum::<Option<u64>>();
        let coordinators =
            coordinators.ok_or_else(|| Failure::internal("CHILD", "a coordinator has ended"))?;
        Ok([self.shards.cpu_us()?, coordinators])
    }

    /// The time in which an idle agent does everything once. Among many, it sweeps every 30 s.
    fn period(&self) -> Duration {
        self.many.idle_check_period.max(Duration::from_secs(30))
    }

    async fn measure_idle(&mut self, size: &mut Size, duration: Duration) -> Result<(), Failure> {
        let period = self.period();
        let time = period * duration.div_duration_f64(period).ceil() as u32;
        say(&format!(
            "{} databases: idle for {:?}",
            size.databases,
            period + time
        ));
        sleep(period).await;
        let (before, began) = (self.cpu_us()?, Instant::now());
        sleep(time).await;
        let after = self.cpu_us()?;
        let percent = |at: usize| {
            100.0 * after[at].saturating_sub(before[at]) as f64 / began.elapsed().as_micros() as f64
        };
        (size.server_percent, size.coordinator_percent) = (rounded(percent(0)), rounded(percent(1)));
        size.percent_each = rounded((percent(0) + percent(1)) / size.databases as f64);
        size.connections = self.shards.connections().await?;
        Ok(())
    }

    /// One caller places one order after the other. They go on when one that began after the kill has committed.
    async fn kill_the_owner(&mut self, committed: u64) -> Result<Object, Failure> {
        say("killing the coordinator during the orders");
        let (application, mut sums) = (self.application(1).await?, committed..=committed);
        let killed = std::sync::OnceLock::<Instant>::new();
        let orders = async {
            loop {
                let (is_later, result) = (killed.get().is_some(), application.transfer(0, 0).await);
                sums = sums.start() + u64::from(result.is_ok())..=sums.end() + 1;
                match (killed.get().map(Instant::elapsed), result) {
                    (Some(took), Ok(())) if is_later => return Ok(took),
                    (None, Err(failure)) => return Err(failure),
                    (Some(took), Err(failure)) if took > MAX_WAIT => return Err(failure),
                    _ => {}
                }
            }
        };
        let kill = async {
            sleep(Duration::from_secs(1)).await;
            killed.get_or_init(Instant::now);
            self.coordinators.remove(0).kill();
            if self.log.is_none() {
                self.launch(0)?;
            }
            Ok::<_, Failure>(())
        };
        let (orders_after, ()) = tokio::try_join!(orders, kill)?;
        self.until_joined(self.shards.names.len()).await?;
        let joined_after = killed.get().map(Instant::elapsed).unwrap_or_default();
        let adds_up = async || Ok(self.shards.check(sums.clone()).await.ok());
        if poll(START_TIMEOUT, adds_up).await?.is_none() {
            let why = "after the kill, the sums are wrong or a branch stays prepared";
            return Err(Failure::new(Exit::Negative, "MONEY", why));
        }
        let recovery = if self.log.is_some() {
            "replaced by a standby"
        } else {
            "restarted"
        };
        Ok(Object::default()
            .with("recovery", recovery)
            .with("orders_after_ms", orders_after.as_millis() as u64)
            .with("joined_after_ms", joined_after.as_millis() as u64))
    }
}
