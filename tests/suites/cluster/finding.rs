//! Checks that callers and participants, in Rust and Python, find the owner and follow it.

use covenant_client::{Client, Error, Link, bounded};
use covenant_proto::v1::cluster_service_client::ClusterServiceClient;
use covenant_proto::v1::operator_service_client::OperatorServiceClient;
use covenant_proto::v1::{GetClusterRequest, GetFiguresRequest};
use covenant_tests::faults::proxy::Proxy;
use covenant_tests::prelude::*;
use covenant_tests::python;
use covenant_tests::server::free_port;
use covenant_tests::store::Store;
use futures_util::future::try_join_all;

/// Three coordinators. Both ledgers know only the standby c3, and B is the one in Python.
async fn through_a_standby(plan: Plan) -> Result<Cluster> {
    let (standby, words) = (plan.others[1].url(), python::ledger().await?);
    let plan = plan.with(Who::LedgerA, |ledger| ledger.joining(&standby));
    plan.with(Who::LedgerB, |ledger| ledger.joining(&standby).program(words))
        .start()
        .await
}

#[tokio::test]
async fn one_standby_leads_to_the_owner_and_past_a_frozen_one() -> Result<()> {
    let store = Store::start().await?;
    let mut cluster = through_a_standby(Plan::new()?.sharing(&store.url(), 3)?).await?;
    cluster.member(2).exits(0, "tx list").await?;
    let mut raw = OperatorServiceClient::new(cluster.member(2).launch().link()?.channel());
    eventually(async || Ok(raw.get_figures(GetFiguresRequest {}).await?)).await?;
    let client = Client::new(&cluster.member(2).url())?;
    let commits = async |id| {
        let transfer = Transfer::new(id, 1).within(WAIT_LIMIT).completed();
        client
            .execute(&transfer.transaction(), WAIT_LIMIT)
            .await?
            .is("COMMITTED")
    };
    commits("before").await?;
    // For a whole lease, the standby goes on naming the frozen owner.
    cluster.coordinator.process().pause()?;
    commits("in-flight").await?;
    assert_eq!(cluster.bob().await?, 2);
    Ok(())
}

#[tokio::test]
async fn a_hint_to_clear_text_is_followed_with_tls_also_through_a_hand_over() -> Result<()> {
    let (store, plan) = (Store::start().await?, Plan::new()?.with_tls()?);
    let clear = format!("--advertise=http://{}", plan.coordinator.address());
    let plan = plan
        .sharing(&store.url(), 3)?
        .with(Who::Coordinator, |c1| c1.argument(clear));
    let mut cluster = through_a_standby(plan).await?;
    cluster.commits(&Transfer::new("before", 1)).await?;
    cluster.coordinator.stop_cleanly().await?;
    cluster
        .commits(&Transfer::new("after", 1).within(WAIT_LIMIT))
        .await?;
    Ok(())
}

#[tokio::test]
async fn without_an_owner_members_can_be_asked_and_errors_are_truthful() -> Result<()> {
    let mut store = Store::start().await?;
    let mut cluster = Plan::new()?.sharing(&store.url(), 2)?.start().await?;
    let (transfer, timeout) = (Transfer::new("T", 1).transaction(), Duration::from_secs(3));
    cluster.ledger_b.process().pause()?;
    let client = cluster.client().clone();
    let outage = async {
        eventually(async || cluster.outcome("T").await?.is("IN_PROGRESS")).await?;
        store.kill().await?;
        cluster.coordinator.kill()
    };
    let (in_flight, outage) = tokio::join!(client.execute(&transfer, timeout), outage);
    outage?;
    in_flight?.is("UNKNOWN")?;

    let link = Link::new(&cluster.endpoints())?;
    let ask = async |to, until| {
        ClusterServiceClient::new(to)
            .get_cluster(bounded(GetClusterRequest {}, until))
            .await
    };
    let view = link
        .ask(WAIT_LIMIT, ask)
        .await?
        .into_inner()
        .cluster
        .unwrap_or_default();
    assert_eq!(view.answered_by, cluster.member(1).url());
    let refused = Client::with_link(link).execute(&transfer, timeout).await;
    ensure!(
        matches!(&refused, Err(Error::Refused(why)) if why.reason == "NOT_OWNER"),
        "{refused:?}"
    );
    cluster.member(1).kill()?;
    let link = Link::new(&cluster.endpoints())?.on_retry(|retry| assert!(retry.pause.as_millis() <= 100));
    let unsent = Client::with_link(link).execute(&transfer, timeout / 3).await;
    ensure!(matches!(unsent, Err(Error::NeverSent { .. })), "{unsent:?}");
    Ok(())
}

#[tokio::test]
async fn all_addresses_of_a_name_are_asked_and_a_single_machine_is_not_as_root() -> Result<()> {
    let mut plan = Plan::new()?;
    plan.coordinator = plan.coordinator.watched()?;
    let mut cluster = plan.start().await?;
    let hosts = cluster.directory().join("hosts");
    // The coordinator's port is reserved only on 127.0.0.1, so no other test may use the other addresses. Each client
    // has its own, because a child that another test is starting may hold a closed listener for a moment.
    let names = "127.0.0.3 many\n127.0.0.4 more\n127.0.0.1 many more one\n::1 one\n";
    std::fs::write(&hosts, names)?;
    let with_hosts =
        || program(r#"unshare --mount sh -c 'mount --bind "$0" /etc/hosts && exec "$@"'"#).arg(&hosts);
    let command = |line: String| anyhow::Ok(with_hosts().arg(binary()?).words(line).exits(0));
    let [port, ledger] = [&cluster.coordinator, &cluster.ledger_a].map(|one| one.launch().address().port());
    let script = format!(
        "from covenant_participant import Dialer\nwith Dialer('http://more:{port}').connect() as to: to.unary_unary('/covenant.v1.OperatorService/GetFigures')(b'')"
    );
    let in_rust = command(format!("tx list --endpoint http://many:{port}"))?;
    let in_python = with_hosts().arg(python::python().await?).args(["-c", &script]);
    for (client, address) in [(in_rust, "127.0.0.3"), (in_python.exits(0), "127.0.0.4")] {
        // Like a frozen server, it accepts connections and says nothing.
        let silent = tokio::net::TcpListener::bind((address, port)).await?;
        // An answer of the owner would end the search, possibly before the other address is dialled.
        cluster.coordinator.process().pause()?;
        let is_dialled = async {
            let connection = tokio::time::timeout(WAIT_LIMIT, silent.accept()).await??;
            cluster.coordinator.process().go_on()?;
            Ok(connection)
        };
        tokio::try_join!(client, is_dialled)?;
    }
    command(format!("accounts --ledger http://many:{ledger}"))?.await?;

    let accepted = async || {
        cluster
            .coordinator
            .samples()
            .await?
            .value(r#"covenant_connections_accepted_total{transport="clear"}"#)
    };
    // A search for the owner would always add connections. A ledger that dials again meanwhile adds one by chance.
    eventually(async || {
        let before = accepted().await?;
        command(format!("tx list --endpoint http://one:{port}"))?.await?;
        let added = accepted().await? - before;
        ensure!(added == 1.0, "{added} connections");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn one_address_of_a_balancer_leads_to_the_owner_past_dead_and_frozen_members() -> Result<()> {
    let store = Store::start().await?;
    let mut plan = Plan::new()?.sharing(&store.url(), 3)?;
    let (mut members, mut reserved) = (Vec::new(), Vec::new());
    for launch in plan.others.iter_mut().chain([&mut plan.coordinator]) {
        let (nowhere, port) = free_port()?;
        *launch = launch.clone().argument(format!("--advertise=http://{nowhere}"));
        members.push(launch.address());
        reserved.push(port);
    }
    // With a balancer of its own, a client meets the members strictly in turn.
    let balancers = try_join_all([(); 4].map(|()| Proxy::balancing(members.clone()))).await?;
    let words = python::ledger().await?;
    let plan = plan.with(Who::LedgerA, |ledger| ledger.joining(&balancers[0].url()));
    let plan = plan.with(Who::LedgerB, |ledger| {
        ledger.joining(&balancers[1].url()).program(words)
    });
    let (mut cluster, client) = (plan.start().await?, Client::new(&balancers[2].url())?);
    let command = |line: &str| covenant(format!("{line} --endpoint {}", balancers[3].url()));
    let commits = async |id| {
        let transfer = Transfer::new(id, 1).within(WAIT_LIMIT).completed();
        client
            .execute(&transfer.transaction(), WAIT_LIMIT)
            .await?
            .is("COMMITTED")?;
        command(&format!("tx get {id}")).exits(0).await
    };
    commits("first").await?;
    command("cluster hand-over --to c2 --reason test --yes")
        .exits(0)
        .await?;
    cluster.coordinator.kill()?;
    commits("past-a-dead-member").await?;
    cluster.member(1).process().pause()?;
    commits("past-a-frozen-owner").await?;
    assert_eq!(cluster.bob().await?, 3);
    Ok(())
}
