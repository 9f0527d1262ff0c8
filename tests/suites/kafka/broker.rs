//! One Kafka broker in KRaft mode, with one port behind a proxy that can be cut, and one for TLS with a login.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use covenant_tests::faults::proxy::Proxy;
use covenant_tests::prelude::*;
use covenant_tests::server::free_port;
use tempfile::TempDir;
use tokio::net::TcpSocket;

/// How long a start of the broker, or a client's recovery from its loss, may take.
pub(crate) const RECOVERY: Duration = Duration::from_secs(120);
pub(crate) const PARTITIONS: i32 = 5;
pub(crate) const MAX_MESSAGE_BYTES: usize = 12_000;
/// The password of the user `bank`, for PLAIN and for SCRAM.
pub(crate) const PASSWORD: &str = "s3cret#+/";

pub(crate) struct Broker {
    pub(crate) process: Process,
    pub(crate) proxy: Proxy,
    pub(crate) address: String,
    pub(crate) secure: SocketAddr,
    directory: TempDir,
    _ports: [Arc<TcpSocket>; 3],
}

fn java(directory: &TempDir, line: &str) -> Result<Cmd> {
    let jars = std::env::var("KAFKA_CLASSPATH").context("start this test with tests/scripts/kafka")?;
    let java = program("java -Xmx512m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC");
    Ok(java.env("CLASSPATH", jars).words(line).dir(directory))
}

impl Broker {
    pub(crate) async fn start() -> Result<Self> {
        let (directory, (listen, first), (controller, second)) = (scratch()?, free_port()?, free_port()?);
        let proxy = Proxy::start(listen).await?;
        let address = proxy.url().replace("http://", "");
        let (secure, third) = free_port()?;
        let keys = "openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -subj /CN=broker \
                    -addext subjectAltName=IP:127.0.0.1; cat key.pem cert.pem >both.pem";
        shell(keys).dir(&directory).exits(0).await?;
        let modules = "org.apache.kafka.common.security";
        let properties = format!(
            "process.roles=broker,controller
             node.id=1
             controller.quorum.voters=1@{controller}
             controller.listener.names=CONTROLLER
             listeners=PLAINTEXT://{listen},CONTROLLER://{controller},SASL_SSL://{secure}
             advertised.listeners=PLAINTEXT://{address},SASL_SSL://{secure}
             listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL
             ssl.keystore.type=PEM
             ssl.keystore.location=both.pem
             sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512
             listener.name.sasl_ssl.plain.sasl.jaas.config={modules}.plain.PlainLoginModule required user_bank=\"{PASSWORD}\";
             listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config={modules}.scram.ScramLoginModule required;
             log.initial.task.delay.ms=0
             log.retention.check.interval.ms=200
             log.dirs=log
             num.partitions={PARTITIONS}
             message.max.bytes={MAX_MESSAGE_BYTES}
             offsets.topic.num.partitions=1
             offsets.topic.replication.factor=1
             group.initial.rebalance.delay.ms=0"
        );
        std::fs::write(directory.path().join("broker.properties"), properties)?;
        let format =
            "kafka.tools.StorageTool format --cluster-id Y292ZW5hbnQtdGVzdHMtMQ --config broker.properties";
        let user = format!("--add-scram=SCRAM-SHA-512=[name=bank,password={PASSWORD}]");
        java(&directory, format)?.arg(user).exits(0).await?;
        Ok(Self {
            process: spawn(&directory).await?,
            proxy,
            address,
            secure,
            directory,
            _ports: [first, second, third],
        })
    }

    pub(crate) fn certificate(&self) -> PathBuf {
        self.directory.path().join("cert.pem")
    }

    /// The oldest (-2) or the next (-1) offset of partition 0.
    pub(crate) async fn offset(&self, which: i64) -> Result<u64> {
        let query = format!("kcat -Q -b {} -t events:0:{which}", self.address);
        let answer = program(query).exits(0).await?.stdout;
        Ok(answer.split_whitespace().last().context("no offset")?.parse()?)
    }

    /// Shortens the topic's retention, and waits until partition 0 is empty.
    pub(crate) async fn expire_all(&self) -> Result<()> {
        let alter = format!(
            "kafka.admin.ConfigCommand --bootstrap-server {} --alter --topic events --add-config retention.ms=1",
            self.address
        );
        java(&self.directory, &alter)?.exits(0).await?;
        wait_until("the deletion", RECOVERY, async || {
            ensure!(self.offset(-2).await? == self.offset(-1).await?);
            Ok(())
        })
        .await
    }

    /// Waits for its end, and starts it again.
    pub(crate) async fn restart(&mut self) -> Result<()> {
        self.process.exited(RECOVERY).await?;
        self.process = spawn(&self.directory).await?;
        Ok(())
    }

    /// The topic `events`, as kcat reads it, with the headers as members.
    pub(crate) async fn messages(&self) -> Result<Vec<Value>> {
        let read = program("kcat -C -t events -e -q -J -b")
            .arg(&self.address)
            .exits(0)
            .await?;
        let message = |line: &str| {
            let mut message: Value = line.parse()?;
            for header in message.list("headers")?.clone().chunks(2) {
                message[header[0].text("")?] = header[1].clone();
            }
            Ok(message)
        };
        read.stdout.lines().map(message).collect()
    }
}

async fn spawn(directory: &TempDir) -> Result<Process> {
    let process = java(directory, "kafka.Kafka broker.properties")?.spawn()?;
    wait_until("the broker", RECOVERY, async || {
        ensure!(
            process.stderr().concat().contains("Kafka Server started"),
            process.tail()
        );
        Ok(())
    })
    .await?;
    Ok(process)
}
