//! The connection is lost at every step of a branch: before the server hears of the step, and after it did it.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use anyhow::Result;
use covenant_ledger::{AccountName, Backend};
use covenant_participant::{Error, Resource};
use covenant_rules::Vote;
use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream, UnixStream};

use super::ledger::{self, pay};
use super::shop::*;

/// Steps of one branch, at most: a bound for the search of the last one.
const MAX_STEPS: i64 = 200;

#[derive(Clone, Copy, Debug)]
enum Cut {
    /// The step is lost.
    Before,
    /// The step is done, and its answer is lost.
    After,
}

/// A line to the server that breaks once, at a step that is chosen.
struct Line {
    address: std::net::SocketAddr,
    /// Steps left until the cut; below 0 there is none.
    left: Arc<AtomicI64>,
    how: Arc<std::sync::Mutex<Cut>>,
}

impl Line {
    async fn to(socket: PathBuf) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let line = Self {
            address: listener.local_addr()?,
            left: Arc::new(AtomicI64::new(-1)),
            how: Arc::new(std::sync::Mutex::new(Cut::Before)),
        };
        let (left, how) = (Arc::clone(&line.left), Arc::clone(&line.how));
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let (left, how, socket) = (Arc::clone(&left), Arc::clone(&how), socket.clone());
                // Its end is the cut.
                tokio::spawn(async move { carry(client, &socket, &left, &how).await.ok() });
            }
        });
        Ok(line)
    }

    fn break_at(&self, step: i64, how: Cut) {
        *self.how.lock().unwrap() = how;
        self.left.store(step, Ordering::SeqCst);
    }

    /// Whether it broke; from now on it does not.
    fn broke(&self) -> bool {
        self.left.swap(-1, Ordering::SeqCst) < 0
    }
}

async fn carry(
    client: TcpStream,
    socket: &PathBuf,
    left: &AtomicI64,
    how: &std::sync::Mutex<Cut>,
) -> Result<()> {
    client.set_nodelay(true)?;
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_server, mut to_server) = UnixStream::connect(socket).await?.into_split();
    let steps = async {
        let mut step = vec![0; 64 * 1024];
        loop {
            let read = from_client.read(&mut step).await?;
            let is_cut = left.fetch_sub(1, Ordering::SeqCst) == 0;
            if read == 0 || (is_cut && matches!(*how.lock().unwrap(), Cut::Before)) {
                return Ok::<_, anyhow::Error>(());
            }
            to_server.write_all(&step[..read]).await?;
            if is_cut {
                return Ok(());
            }
        }
    };
    tokio::select! {
        done = steps => done,
        copied = copy(&mut from_server, &mut to_client) => Ok(copied.map(drop)?),
    }
}

/// Calls again while the result is not known, as the driver does.
async fn until_known<T>(call: impl AsyncFn() -> Result<T, Error>) -> T {
    loop {
        match call().await {
            Ok(known) => return known,
            Err(error) => println!("{}", error.report()),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_lost_at_any_step_loses_and_doubles_nothing() -> Result<()> {
    let shop = Shop::open().await?;
    let line = Line::to(shop.server.server.host().join(".s.PGSQL.5432")).await?;
    let url = format!("postgresql://postgres@{}/{}", line.address, shop.name);
    let participant = shop.start_at(&url).await?;
    let (mut seq, mut sales) = (0, 0);
    for how in [Cut::Before, Cut::After] {
        for commits in [true, false] {
            let mut steps = 0;
            loop {
                seq += 1;
                line.break_at(steps, how);
                let vote = until_known(async || participant.prepare(branch(seq, SALE)).await).await;
                assert_eq!(vote, Vote::Yes, "{how:?} step {steps}");
                if commits {
                    until_known(async || participant.commit(xid(seq)).await).await;
                    sales += 1;
                } else {
                    until_known(async || participant.abort(xid(seq)).await).await;
                }
                let state = (
                    shop.count("shop.sale").await?,
                    shop.prepared().await?,
                    shop.count("covenant.announced").await?,
                );
                assert_eq!(state, (sales, 0, 0), "{how:?} step {steps}, commits: {commits}");
                if !line.broke() {
                    break;
                }
                steps += 1;
                assert!(steps < MAX_STEPS, "a branch has no end");
            }
            println!("{how:?}, commits: {commits}: {steps} steps");
            assert!(steps > 5, "{steps} steps are too few for a branch");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_lost_at_any_step_of_a_group_holds_and_posts_each_branch_once() -> Result<()> {
    let shop = Shop::open().await?;
    let line = Line::to(shop.server.server.host().join(".s.PGSQL.5432")).await?;
    let ledger = ledger::open(&format!("postgresql://postgres@{}/{}", line.address, shop.name)).await?;
    let (participant, alice) = (ledger.participant(), AccountName::new("alice")?);
    let mut rounds = 0;
    for how in [Cut::Before, Cut::After] {
        for steps in 0..MAX_STEPS {
            line.break_at(steps, how);
            let seqs = [1, 2, 3].map(|seq| 3 * rounds + seq);
            let prepare = |seq| {
                until_known(async move || participant.prepare(branch(seq, pay("alice", "bob", 1))).await)
            };
            assert_eq!(
                join_all(seqs.map(prepare)).await,
                [const { Vote::Yes }; 3],
                "{how:?} step {steps}"
            );
            let commit = |seq| until_known(async move || participant.commit(xid(seq)).await);
            let abort = until_known(async || participant.abort(xid(seqs[1])).await);
            tokio::join!(commit(seqs[0]), abort, commit(seqs[2]));
            rounds += 1;
            let broke = line.broke();
            let alice = ledger.account(&alice).await?;
            let expected = (1000 - 2 * i64::try_from(rounds)?, 0);
            assert_eq!(
                (alice.posted, alice.pending_debit),
                expected,
                "{how:?} step {steps}"
            );
            if !broke {
                assert!(steps > 15, "{steps} steps are too few for three branches");
                break;
            }
        }
    }
    assert_eq!(
        (shop.prepared().await?, shop.count("covenant.announced").await?),
        (0, 0)
    );
    Ok(())
}
