//! Runs an event consumer: the options, metrics, ready line and shutdown that `covenant relay` and `covenant notify`
//! share.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use covenant_client::{Client, Feed};
use covenant_kit::secrets::mask;
use covenant_monitor::{Monitored, Report};
use covenant_proto::v1::EventFilter;
use covenant_relay::{
    ConsumerPlan, ConsumerPoint, Counters, Error, FeedSource, KafkaTopic, Metrics, OnDead, Options, Reporter,
    Sink, Source,
};
use serde_json::json;

use crate::args::EndpointArgs;
use crate::exit::{Exit, Failure};
use crate::logging::LogArgs;
use crate::servers;
use crate::stop::{Stop, StopArgs};
use crate::{output, parse};

/// How long a stop waits for attempts under way, and for their acknowledgement.
const STOP_WAIT: Duration = Duration::from_secs(25);

/// Options of every process that consumes events.
#[derive(clap::Args)]
pub(crate) struct ConsumerArgs {
    /// The consumer's name, under which its position and dead letters are stored. Each destination needs its own
    /// name. It is required for a relay. For `covenant notify` the default is notify.
    #[arg(long, value_name = "NAME", value_parser = consumer_name)]
    pub(crate) consumer: Option<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
    /// What to do after a dead letter: hold the later events of its subject, or continue to deliver them.
    #[arg(long, value_name = "WHAT", default_value = "hold-subject", value_parser = on_dead())]
    on_dead: OnDead,
    /// How long an event may fail before it becomes a dead letter. An outage of the receiver does not count.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = parse::duration)]
    retry_budget: Duration,
    /// How many subjects are delivered at a time, 1 to 256.
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=256))]
    concurrency: u16,
    /// More properties for the Kafka client (librdkafka), one NAME=VALUE per line. It is read again when it changes, and so
    /// are the certificates and keys that it names.
    #[arg(long, value_name = "FILE")]
    kafka_properties: Option<PathBuf>,
    /// The HTTP address for /metrics, /livez and /readyz. Port 0 picks a free port. Default: not served.
    #[arg(long, value_name = "ADDRESS", value_parser = crate::parse::listen_address)]
    metrics_listen: Option<SocketAddr>,
    /// For tests: abort the process at a crash point.
    #[arg(long, value_name = "NAME[:EVENT_ID]", hide = true)]
    crash_at: Vec<String>,
    #[command(flatten)]
    log: LogArgs,
    #[command(flatten)]
    insecure: crate::tls::InsecureArgs,
    #[command(flatten)]
    stop: StopArgs,
}

fn on_dead() -> impl TypedValueParser<Value = OnDead> {
    PossibleValuesParser::new(["hold-subject", "continue"]).map(|word| match word.as_str() {
        "continue" => OnDead::Continue,
        _ => OnDead::HoldSubject,
    })
}

fn consumer_name(name: &str) -> Result<String, &'static str> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/');
    if !is_plain || !(1..=128).contains(&name.len()) {
        return Err("give 1 to 128 printable ASCII characters without space and slash");
    }
    Ok(name.to_owned())
}

impl ConsumerArgs {
    /// Starts the log and listens for signals. `points` are the crash points that this command reaches.
    pub(crate) fn start(&self, default_name: &str, points: &[ConsumerPoint]) -> Result<Consumer, Failure> {
        let crash = ConsumerPlan::parse(&self.crash_at, points)
            .map_err(|why| Failure::usage("CRASH_AT", format!("--crash-at: {why}")))?;
        self.log.start()?;
        // With a metrics port, the TLS flags may be meant for that port.
        if self.metrics_listen.is_none() {
            crate::tls::unused_for(&self.endpoint.endpoint).inspect(|why| tracing::warn!("{why}"));
        }
        let feed = Client::new(&self.endpoint.endpoint)?.feed();
        Ok(Consumer {
            options: Options {
                consumer: self.consumer.as_deref().unwrap_or(default_name).to_owned(),
                dead_letters: Some(feed.clone()),
                on_dead: self.on_dead,
                concurrency: self.concurrency.into(),
                retry_budget: self.retry_budget,
                crash,
                counters: Arc::default(),
            },
            metrics: Vec::new(),
            needs_operator: Box::new(|| None),
            stdout_is_data: false,
            feed,
            gate: self
                .metrics_listen
                .map(|at| self.insecure.gate(&[Some(at)]))
                .transpose()?,
            metrics_listen: self.metrics_listen,
            stop: self.stop.start()?,
        })
    }

    /// The topic of a `kafka://` URL, with `--kafka-properties`. `KafkaSource::new(&topic, group, filter)` reads it.
    pub(crate) fn kafka_topic(&self, url: &str) -> Result<KafkaTopic, Failure> {
        let topic = KafkaTopic::new(url, "").map_err(misconfigured)?;
        let Some(path) = &self.kafka_properties else {
            return Ok(topic);
        };
        let topic = topic.with_properties_file(path);
        topic.map_err(|why| misconfigured(format!("--kafka-properties {why}")))
    }
}

/// A process that consumes events, before it has its source and sink.
pub(crate) struct Consumer {
    pub(crate) options: Options,
    /// Metrics beside those of the relay and its source.
    pub(crate) metrics: Vec<Metrics>,
    /// A problem that `covenant status` shows, and `/readyz` does not.
    pub(crate) needs_operator: Box<dyn Fn() -> Option<String> + Send + Sync>,
    /// If set, the ready line goes to stderr.
    pub(crate) stdout_is_data: bool,
    feed: Feed,
    gate: Option<covenant_net::Gate>,
    metrics_listen: Option<SocketAddr>,
    stop: Stop,
}

impl Consumer {
    pub(crate) fn feed_source(&self, filter: EventFilter) -> FeedSource {
        FeedSource::new(self.feed.clone(), &self.options.consumer, filter)
    }

    /// Serves metrics, prints the ready line, and delivers until a signal comes. Whatever fails a check of `/readyz` is
    /// also reported to the coordinator.
    pub(crate) async fn run(mut self, source: impl Source, sink: impl Sink) -> Result<Exit, Failure> {
        let listener = servers::bind_metrics(self.metrics_listen).await?;
        let address = listener.as_ref().and_then(|listener| listener.local_addr().ok());
        self.metrics.extend(source.metrics());
        let pages = Pages(Arc::clone(&self.options.counters), self.metrics);
        if let Some((listener, gate)) = listener.zip(self.gate) {
            tokio::spawn(covenant_monitor::serve_behind(gate, listener, pages.clone()));
        }
        let mut about = json!({"consumer": self.options.consumer, "metrics_listen": address});
        if self.stdout_is_data {
            about["ready"] = true.into();
            output::say(&about.to_string());
        } else {
            servers::print_ready(about)?;
        }
        let coordinator = self.options.dead_letters.clone();
        let reporter = coordinator.map(|feed| Reporter::new(feed, &self.options.consumer));
        let relay = covenant_relay::run(source, sink, self.options, self.stop.clone().wait());
        let problem = || {
            let (report, need) = (pages.collect(), (self.needs_operator)());
            mask(&Vec::from_iter(report.failures().chain(need.as_deref())).join("; "))
        };
        let relay = reported(relay, reporter, problem);
        self.stop
            .bounded(STOP_WAIT, async { relay.await.map_err(failure) })
            .await
    }
}

/// Runs `relay`, and keeps the coordinator informed if there is one.
async fn reported(
    relay: impl Future<Output = Result<(), Error>>,
    reporter: Option<Reporter>,
    problem: impl Fn() -> String,
) -> Result<(), Error> {
    let Some(reporter) = reporter else {
        return relay.await;
    };
    let result = tokio::select! {
        result = relay => result,
        never = reporter.repeat(problem) => match never {},
    };
    reporter.ended(&result, mask).await;
    result
}

#[derive(Clone)]
struct Pages(Arc<Counters>, Vec<Metrics>);

impl Monitored for Pages {
    async fn report(&self) -> Report {
        self.collect()
    }
}

impl Pages {
    fn collect(&self) -> Report {
        let mut report = Report::new(env!("CARGO_PKG_VERSION"));
        self.0.report(&mut report);
        self.1.iter().for_each(|add| add(&mut report));
        report
    }
}

/// Converts a relay error to a failure with the matching exit code.
pub(crate) fn failure(error: Error) -> Failure {
    match error {
        Error::Again(why) | Error::Reset(why) => Failure::new(Exit::NeverSent, "NEVER_SENT", why),
        Error::Fatal { code, message } => Failure::new(Exit::WrongState, code, message),
        Error::Coordinator(error) => {
            let mut failure = Failure::from(error);
            if ["CONSUMER_TAKEN_OVER", "CONSUMER_DELETED", "EVENTS_EXPIRED"].contains(&failure.code.as_str())
            {
                failure.exit = Exit::WrongState;
            }
            failure
        }
    }
}

pub(crate) fn misconfigured(why: impl Into<String>) -> Failure {
    Failure::usage("CONFIG", why)
}

/// A bundle of authorities is the largest such file.
const MAX_TEXT_BYTES: usize = 16 << 20;

/// The text of the file that an option names, without surrounding white space.
pub(crate) fn read_text(option: &str, path: Option<&Path>) -> Result<Option<String>, Failure> {
    let Some(path) = path else { return Ok(None) };
    let bad = |why: &str| misconfigured(format!("{option} {}: {why}", path.display()));
    let text = covenant_base::text_file::read(path, MAX_TEXT_BYTES).map_err(|why| bad(&why))?;
    Ok(Some(text.trim().to_owned()))
}
