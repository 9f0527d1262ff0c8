//! One Kafka broker in KRaft mode, which clients reach only through a proxy that can be cut.

use std::sync::Arc;

use covenant_tests::chaos::proxy::Proxy;
use covenant_tests::prelude::*;
use covenant_tests::server::free_port;
use tempfile::TempDir;
use tokio::net::TcpSocket;

/// How long a start of the broker, or a client's recovery from its loss, may take.
pub(crate) const RECOVERY: Duration = Duration::from_secs(120);
pub(crate) const PARTITIONS: i32 = 5;
pub(crate) const MAX_MESSAGE_BYTES: usize = 12_000;

pub(crate) struct Broker {
    pub(crate) process: Process,
    pub(crate) proxy: Proxy,
    pub(crate) address: String,
    directory: TempDir,
    _ports: [Arc<TcpSocket>; 2],
}

fn java(directory: &TempDir, line: &str) -> Result<Cmd> {
    let jars = std::env::var("KAFKA_CLASSPATH").context("start this test with tests/kafka/run")?;
    let java = program("java -Xmx512m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC");
    Ok(java
        .env("CLASSPATH", jars)
        .words(line)
        .arg("broker.properties")
        .dir(directory))
}

impl Broker {
    pub(crate) async fn start() -> Result<Self> {
        let (directory, (listen, first), (controller, second)) = (scratch()?, free_port()?, free_port()?);
        let proxy = Proxy::start(listen).await?;
        let address = proxy.url().replace("http://", "");
        let properties = format!(
            "process.roles=broker,controller
             node.id=1
             controller.quorum.voters=1@{controller}
             controller.listener.names=CONTROLLER
             listeners=PLAINTEXT://{listen},CONTROLLER://{controller}
             advertised.listeners=PLAINTEXT://{address}
             log.dirs=log
             num.partitions={PARTITIONS}
             message.max.bytes={MAX_MESSAGE_BYTES}
             offsets.topic.num.partitions=1
             offsets.topic.replication.factor=1
             group.initial.rebalance.delay.ms=0"
        );
        std::fs::write(directory.path().join("broker.properties"), properties)?;
        let format = "kafka.tools.StorageTool format --cluster-id Y292ZW5hbnQtdGVzdHMtMQ --config";
        java(&directory, format)?.exits(0).await?;
        Ok(Self {
            process: spawn(&directory).await?,
            proxy,
            address,
            directory,
            _ports: [first, second],
        })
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
    let process = java(directory, "kafka.Kafka")?.spawn()?;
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
