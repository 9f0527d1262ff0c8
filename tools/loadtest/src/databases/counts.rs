//! Counts what the application and the agents send to each database for one transaction, until it is answered.

use std::time::{Duration, Instant};

use covenant_client::Client;
use covenant_kit::exit::Failure;
use covenant_kit::object::Object;

use super::sides::{Application, Side};
use super::stores::Stores;
use super::tap::Tap;
use crate::postgres::{Caller, DATABASES};
use crate::servers::Servers;

/// The lowest counts stand, because connecting, preparing statements and sweeping only add. A side is done when this many
/// transactions have had them.
const CONFIRMATIONS: usize = 10;

/// The most transactions of a side. On a slow disk, few of them fit between the things that an agent does by the clock.
const MAX_TRANSACTIONS: usize = 100;

/// Each agent sends a vote and an acknowledgement.
const MESSAGES: u64 = 4;

const PAUSE: Duration = Duration::from_millis(10);
const MAX_WAIT: Duration = Duration::from_secs(10);

/// Runs one transaction at a time, with a coordinator and pools of its own, and returns a row for each side and database.
pub(super) async fn count(stores: &mut Stores) -> Result<Vec<Object>, Failure> {
    let (own, of_agents) = (stores.taps()?, stores.taps()?);
    let databases = [0, 1].map(|at| (DATABASES[at], of_agents[at].url.clone()));
    let coordinator = Servers::with_databases(databases, &["--no-deadlock-detection"]).await?;
    let urls = own.each_ref().map(|tap| tap.url.clone());
    let application = Application::connect(urls, &coordinator.all[0].url, 1).await?;
    let client = Client::new(&coordinator.all[0].url)?;
    let received = async || Ok::<_, Failure>(client.figures(MAX_WAIT).await?.messages_received);
    let mut rows = Vec::new();
    for side in Side::ALL {
        let (caller, mut lowest) = (application.caller(side), [[u64::MAX; 4]; 2]);
        let mut seen = Vec::<[Vec<u64>; 2]>::new();
        while seen.len() < MAX_TRANSACTIONS
            && seen.iter().filter(|one| **one == lowest).count() < CONFIRMATIONS
        {
            let before = received().await?;
            own.iter().chain(&of_agents).for_each(Tap::reset);
            caller.transfer(seen.len() as u64, 0).await?;
            let counts = [0, 1].map(|at| [&own[at], &of_agents[at]].map(Tap::counts).concat());
            lowest = [0, 1].map(|at| std::array::from_fn(|which| lowest[at][which].min(counts[at][which])));
            seen.push(counts);
            // The proofs that are read after the answer must not count for the next transaction.
            let until = Instant::now() + MAX_WAIT;
            while side == Side::Covenant && received().await? < before + MESSAGES && Instant::now() < until {
                tokio::time::sleep(PAUSE).await;
            }
        }
        stores.check(side.name(), seen.len() as u64).await?;
        rows.extend(lowest.into_iter().zip(stores.kinds()).map(|(counts, server)| {
            Object::default()
                .with("side", side.name())
                .with("database", server)
                .with("statements", counts[0])
                .with("round_trips", counts[1])
                .with("agent_statements", counts[2])
                .with("agent_round_trips", counts[3])
        }));
    }
    Ok(rows)
}
