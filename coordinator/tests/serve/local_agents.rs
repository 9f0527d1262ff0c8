//! Agents in a coordinator's own process, and commands about their branches, across two handovers.

use covenant_agent::xa::Tag;
use covenant_coordinator::{Config, Setup, serve_with};
use covenant_proto::v1::agent_service_client::AgentServiceClient;
use covenant_proto::v1::cluster_service_client::ClusterServiceClient;
use covenant_proto::v1::database_service_client::DatabaseServiceClient;
use covenant_proto::v1::operator_service_client::OperatorServiceClient;
use covenant_proto::v1::*;
use covenant_tests::etcd::Etcd;
use covenant_tests::prelude::*;
use tokio::io::DuplexStream;
use tokio::sync::{mpsc, oneshot};
use tonic::Code;
use tonic::transport::Channel;

type Agent = AgentServiceClient<Channel>;

/// A coordinator in the test's process.
struct Member {
    channel: Channel,
    local: mpsc::Sender<DuplexStream>,
    stop: oneshot::Sender<()>,
    ended: tokio::task::JoinHandle<Result<()>>,
}

impl Member {
    async fn start(etcd: &Etcd, data_dir: std::path::PathBuf) -> Result<Self> {
        let mut config = Config {
            data_dir,
            ..Config::default()
        };
        (config.cluster.url, config.cluster.create) = (etcd.url(), true);
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let channel = Channel::from_shared(format!("http://{}", listener.local_addr()?))?.connect_lazy();
        let ((local, arrivals), (stop, stopped)) = (mpsc::channel(1), oneshot::channel());
        let mut setup = Setup::default();
        setup.local = Some(arrivals);
        let server = serve_with(config, listener, setup, drop, async { drop(stopped.await) });
        let ended = tokio::spawn(async { Ok(server.await.map(drop)?) });
        Ok(Self {
            channel,
            local,
            stop,
            ended,
        })
    }

    /// A client with one connection, which it does not replace.
    async fn agent(&self) -> Result<Agent> {
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        self.local.send(theirs).await?;
        let mut ours = Some(hyper_util::rt::TokioIo::new(ours));
        let once = tower::service_fn(move |_| std::future::ready(ours.take().ok_or("it has ended")));
        let endpoint = Channel::from_static("http://localhost");
        Ok(Agent::new(endpoint.connect_with_connector(once).await?))
    }

    async fn hand_over(&self) -> Result<()> {
        let mut client = ClusterServiceClient::new(self.channel.clone());
        let cluster = client
            .get_cluster(GetClusterRequest::default())
            .await?
            .into_inner()
            .cluster;
        let request = HandOverRequest {
            actor: "ann".into(),
            reason: "a test".into(),
            term: cluster.context("no cluster")?.term,
            ..Default::default()
        };
        Ok(client.hand_over(request).await.map(drop)?)
    }
}

async fn log(agent: &Agent) -> tonic::Result<Lineage> {
    let database = "orders".to_owned();
    let answer = agent.clone().get_log(GetLogRequest { database }).await?;
    Ok(answer.into_inner().log.unwrap_or_default())
}

/// Reports a branch from before the log's creation, and carries out an operator's command to commit it.
async fn resolve(owner: &Member, agent: &mut Agent, log: Lineage) -> Result<()> {
    let (id, tag) = ("a".repeat(32), Tag::of("orders"));
    let xa_id = format!("{id}.1.2.{:016x}{:016x}.{tag}.{:012x}", log.high, log.low, 1);
    let branches = vec![DatabaseBranch {
        xa_id: xa_id.clone(),
        state: DatabaseBranchState::Undecided.into(),
        ..Default::default()
    }];
    let database = Some(Database {
        name: "orders".into(),
        ..Default::default()
    });
    let (out, frames) = mpsc::channel(2);
    let (report, results) = (Some(AgentReport { database, branches }), Vec::new());
    out.send(AttendRequest { report, results }).await?;
    let commands = agent.attend(tokio_stream::wrappers::ReceiverStream::new(frames));
    let mut commands = commands.await?.into_inner();
    let request = ResolveDatabaseBranchRequest {
        actor: "ann".into(),
        reason: "a test".into(),
        validate_only: false,
        database: "orders".into(),
        xa_id,
        resolution: BranchResolution::Commit.into(),
    };
    let client = DatabaseServiceClient::new(owner.channel.clone());
    let resolved = eventually(async || Ok(client.clone().resolve_database_branch(request.clone()).await?));
    let carried_out = async {
        let number = commands.message().await?.context("no command")?.commands[0].number;
        let results = vec![BranchCommandResult {
            number,
            error: String::new(),
        }];
        anyhow::Ok(
            out.send(AttendRequest {
                report: None,
                results,
            })
            .await?,
        )
    };
    tokio::try_join!(resolved, carried_out).map(drop)
}

#[tokio::test]
async fn only_the_owner_serves_its_agents_and_their_connections_end_with_its_leadership() -> Result<()> {
    let (etcd, directory) = (Etcd::start(1, "").await?, scratch()?);
    let first = Member::start(&etcd, directory.path().join("first")).await?;
    let mut of_first = first.agent().await?;
    let lineage = eventually(async || Ok(log(&of_first).await?)).await?;
    let second = Member::start(&etcd, directory.path().join("second")).await?;
    let of_second = second.agent().await?;
    assert_eq!(
        log(&of_second).await.map_err(|why| why.code()),
        Err(Code::Unavailable)
    );
    resolve(&first, &mut of_first, lineage).await?;

    // The loop does not know a stream that has sent nothing, so only the end of its connection ends it.
    let mut silent = of_first.attend(tokio_stream::pending()).await?.into_inner();
    eventually(async || first.hand_over().await).await?;
    let ended = silent.message().await.err().context("it ends with an error")?;
    assert_ne!(ended.code(), Code::InvalidArgument, "{ended}");
    assert_eq!(eventually(async || Ok(log(&of_second).await?)).await?, lineage);
    let mut operators = OperatorServiceClient::new(second.channel.clone());
    let audit = operators
        .list_audit(ListAuditRequest::default())
        .await?
        .into_inner();
    let orders = audit.entries.into_iter().filter_map(|entry| entry.order);
    assert_eq!(
        Vec::from_iter(orders.map(|one| one.order)),
        ["Resolve", "HandOver"]
    );

    let again = first.agent().await?;
    assert_eq!(
        log(&again).await.map_err(|why| why.code()),
        Err(Code::Unavailable)
    );
    eventually(async || second.hand_over().await).await?;
    assert_eq!(eventually(async || Ok(log(&again).await?)).await?, lineage);
    for member in [second, first] {
        drop(member.stop);
        member.ended.await??;
    }
    Ok(())
}
