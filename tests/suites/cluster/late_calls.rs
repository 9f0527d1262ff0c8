//! Calls to etcd that arrive late or lose their answer.

use std::net::SocketAddr;

use bytes::Bytes;
use covenant_tests::etcd::Etcd;
use covenant_tests::prelude::*;
use h2::{RecvStream, server::SendResponse};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::take_over::{SHORT_LEASE_MS, ask, plan};

/// The id of the transaction whose writes a [`Proxy`] looks for.
const MARKED: &str = "marked-transfer";

#[derive(Default)]
struct State {
    holds: bool,
    holds_from_marked: bool,
    /// Marked writes that arrived, and that etcd has run. The first one's answer is lost.
    arrived: usize,
    ran: usize,
    /// Transactions that only read the state (H6).
    reads: usize,
    /// Also holds takes, keep-alives and writes that are not marked, and counts them.
    holds_owners: bool,
    owners_held: usize,
}

/// Passes whole calls on, also when their sender has given up. A TCP proxy would deliver the cancellation too.
#[derive(Clone)]
struct Proxy {
    listen: SocketAddr,
    state: watch::Sender<State>,
}

impl Proxy {
    async fn start(etcd: &Etcd) -> Result<Self> {
        let (listener, to) = (TcpListener::bind("127.0.0.1:0").await?, etcd.addresses()[0]);
        let proxy = Self {
            listen: listener.local_addr()?,
            state: Default::default(),
        };
        let this = proxy.clone();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let mut calls = h2::server::handshake(socket).await?;
                while let Some(Ok((call, reply))) = calls.accept().await {
                    tokio::spawn(this.clone().pass(to, call, reply));
                }
            }
            anyhow::Ok(())
        });
        Ok(proxy)
    }

    async fn pass(
        self,
        to: SocketAddr,
        mut call: http::Request<RecvStream>,
        mut reply: SendResponse<Bytes>,
    ) -> Result<()> {
        let sent = read(call.body_mut()).await?;
        let is_marked = String::from_utf8_lossy(&sent).contains(MARKED);
        let names_owner = !is_marked && String::from_utf8_lossy(&sent).contains("released_to");
        self.state.send_modify(|state| {
            state.owners_held += usize::from(names_owner && state.holds_owners);
            state.arrived += usize::from(is_marked);
            // Writes and a standby's reads name longer keys.
            state.reads += usize::from(sent.len() < 100);
            state.holds |= is_marked && state.holds_from_marked;
        });
        let is_held = |state: &State| state.holds || (names_owner && state.holds_owners);
        self.state.subscribe().wait_for(|state| !is_held(state)).await?;
        let (mut etcd, connection) = h2::client::handshake(TcpStream::connect(to).await?).await?;
        tokio::spawn(connection);
        let (answer, mut body) = etcd.send_request(call.map(drop), false)?;
        body.send_data(sent, true)?;
        let mut answer = answer.await?;
        let (got, trailers) = (
            read(answer.body_mut()).await?,
            answer.body_mut().trailers().await?,
        );
        let trailers = trailers.context("etcd refused it")?;
        self.state
            .send_modify(|state| state.ran += usize::from(is_marked));
        ensure!(!is_marked || self.state.borrow().ran > 1);
        let mut body = reply.send_response(answer.map(drop), false)?;
        body.send_data(got, false)?;
        Ok(body.send_trailers(trailers)?)
    }

    async fn has_run(&self, writes: usize) -> Result<()> {
        eventually(async || {
            (self.state.borrow().ran >= writes)
                .then_some(())
                .context("too few")
        })
        .await
    }
}

async fn read(body: &mut RecvStream) -> Result<Bytes> {
    let mut all = Vec::new();
    while let Some(piece) = body.data().await.transpose()? {
        body.flow_control().release_capacity(piece.len())?;
        all.extend_from_slice(&piece);
    }
    Ok(all.into())
}

/// Lets a standby take over at once.
fn end_lease(etcd: &Etcd) -> Result<()> {
    etcd.ctl("del /covenant/state:owner").output().map(drop)
}

fn through(plan: Plan, hosts: impl std::fmt::Display) -> Plan {
    plan.with(Who::Coordinator, |c1| {
        c1.variable("COVENANT_CLUSTER__URL", format!("etcd://{hosts}"))
    })
}

#[tokio::test]
async fn h1_a_write_that_arrives_after_the_take_over_never_lands() -> Result<()> {
    let etcd = Etcd::start(1, "").await?;
    let proxy = Proxy::start(&etcd).await?;
    proxy.state.send_modify(|state| state.holds_from_marked = true);
    let plan = through(plan(&etcd.url(), 2)?, proxy.listen).set("cluster.lease_ms", SHORT_LEASE_MS);
    // Waiting for etcd is not a disk that hangs, and must not end the process.
    let mut plan = plan.set("log.force_timeout_ms", SHORT_LEASE_MS / 2);
    // The successor writes nothing, so only the owner's key keeps the late write out.
    plan.others[0] = plan.others[0].clone().crash_at("c.replay.mid");
    let mut cluster = plan.start().await?;
    let transfer = Transfer::new(MARKED, 100);
    let call = cluster.send(transfer.transaction());
    cluster.member(1).died_at("c.replay.mid").await?;
    ensure!(!call.is_finished(), "{:?}", call.await);
    call.abort();
    proxy.state.send_replace(State::default());
    proxy.has_run(1).await?;
    end_lease(&etcd)?;
    ensure!(cluster.owner().await? == 0);
    ensure!(cluster.quiet(WAIT_LIMIT).await?.account("bob")?.posted == 0);
    cluster
        .client()
        .get(MARKED, Some(transfer.created), WAIT_LIMIT)
        .await?
        .is("NOT_FOUND")
}

#[tokio::test]
async fn h3_a_take_that_a_late_write_overtakes_fails_and_the_successor_has_that_write() -> Result<()> {
    let etcd = Etcd::start(1, "").await?;
    let (first, second) = (Proxy::start(&etcd).await?, Proxy::start(&etcd).await?);
    first.state.send_modify(|state| state.holds_from_marked = true);
    let mut plan = through(plan(&etcd.url(), 2)?, first.listen).set("cluster.lease_ms", SHORT_LEASE_MS);
    let url = format!("etcd://{}", second.listen);
    plan.others[0] = plan.others[0].clone().variable("COVENANT_CLUSTER__URL", url);
    let mut cluster = plan.start().await?;
    second.state.send_modify(|state| state.holds_owners = true);
    let call = cluster.send(Transfer::new(MARKED, 100).transaction());
    let is_taking = async || {
        (second.state.borrow().owners_held > 0)
            .then_some(())
            .context("no take")
    };
    eventually(is_taking).await?;
    call.abort();
    // Only the write lands, so the owner's key is still as the standby saw it.
    first.state.send_modify(|state| {
        (state.holds, state.holds_from_marked, state.holds_owners) = (false, false, true);
    });
    first.has_run(1).await?;
    second.state.send_replace(State::default());
    let successor = cluster.member(1);
    covenant_tests::etcd::owner(&[successor.launch()]).await?;
    successor
        .json(0, &format!("tx get {MARKED}"))
        .await?
        .has("outcome=COMMITTED")?;
    let said = successor.process().stderr().concat();
    ensure!(!said.contains("does not end with its batch"), "{said}");
    Ok(())
}

#[tokio::test]
async fn h4_a_write_whose_answer_is_lost_lands_once_and_waits_for_no_silent_member() -> Result<()> {
    let etcd = Etcd::start(1, "").await?;
    let (proxy, silent) = (Proxy::start(&etcd).await?, Proxy::start(&etcd).await?);
    silent.state.send_modify(|state| state.holds = true);
    let cluster = through(
        plan(&etcd.url(), 1)?,
        format!("{},{}", proxy.listen, silent.listen),
    )
    .start()
    .await?;
    let caller = cluster.commits(&Transfer::new(MARKED, 100).completed()).await?;
    let (repeats, late) = (proxy.state.borrow().arrived, silent.state.borrow().arrived);
    ensure!(
        repeats >= 2 && (1..=repeats + 1).contains(&late),
        "{repeats} and {late}"
    );
    cluster.commits(&Transfer::new("U", 1)).await?;
    silent.state.send_replace(State::default());
    silent.has_run(late).await?;
    cluster.commits(&Transfer::new("V", 1)).await?;
    let batches = etcd.ctl("get --prefix /covenant/batch:").exits(0).await?.stdout;
    ensure!(batches.matches(MARKED).count() == 1);
    ensure!(cluster.coordinator.launch().cluster().await?.term == 1);
    ensure!(cluster.check(&[caller]).await?.account("bob")?.posted == 102);
    Ok(())
}

#[tokio::test]
async fn h6_a_former_owner_whose_clock_stood_still_answers_nothing() -> Result<()> {
    let etcd = Etcd::start(1, "").await?;
    let proxy = Proxy::start(&etcd).await?;
    let cluster = through(plan(&etcd.url(), 2)?, proxy.listen).start().await?;
    proxy.state.send_modify(|state| state.holds = true);
    end_lease(&etcd)?;
    let asked = tokio::spawn(ask(cluster.coordinator.launch().channel().await?));
    covenant_tests::etcd::owner(&[cluster.others[0].launch()]).await?;
    proxy.state.send_replace(State::default());
    ensure!(asked.await?.is_err());
    cluster
        .coordinator
        .says(&["DEPOSED", "another coordinator has taken over"])
        .await
}

#[tokio::test]
async fn h6_calls_that_come_together_share_a_read() -> Result<()> {
    let etcd = Etcd::start(1, "").await?;
    let proxy = Proxy::start(&etcd).await?;
    let cluster = through(plan(&etcd.url(), 1)?, proxy.listen).start().await?;
    let channel = cluster.coordinator.launch().channel().await?;
    let reads = async |calls| {
        let before = proxy.state.borrow().reads;
        futures_util::future::try_join_all((0..calls).map(|_| ask(channel.clone()))).await?;
        anyhow::Ok(proxy.state.borrow().reads - before)
    };
    for _ in 0..2 {
        ensure!(reads(1).await? >= 1, "a call went by an earlier read");
    }
    let shared = reads(200).await?;
    ensure!((1..100).contains(&shared), "{shared} reads");
    Ok(())
}
