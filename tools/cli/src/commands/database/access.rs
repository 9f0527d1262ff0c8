//! Tests the databases of a coordinator in a cluster, so that everybody knows before a takeover what it lacks.

use std::time::Duration;

use covenant_cluster::Access;
use covenant_database::Database;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::Databases;

/// The pause between two tests of a database.
const PERIOD: Duration = Duration::from_secs(5);

/// The pause while a database fails, or has no tables of an agent yet.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

type Results = covenant_cluster::Databases;

/// Tests the databases again and again, until the tasks are dropped.
pub(crate) fn test_access(databases: Databases) -> (JoinSet<()>, watch::Receiver<Results>) {
    let untested = databases
        .iter()
        .map(|(name, _)| (name.to_owned(), Access::Untested));
    let (results, receiver) = watch::channel(untested.collect());
    let tests = databases.0.into_iter();
    let tests = tests.map(|(name, database)| repeat(name.to_string(), database, results.clone()));
    (tests.collect(), receiver)
}

async fn repeat(name: String, database: Database, results: watch::Sender<Results>) {
    let mut last = Access::Untested;
    loop {
        // A test has the agent's own timeouts. A shorter one could end before it gets past a host that is dead.
        let access = match database.test().await {
            Ok(identity) => Access::Reached(identity.map(|one| one.to_string())),
            // The result is a part of each heartbeat on etcd.
            Err(error) => Access::Failed(format!("{:.300}", error.to_string())),
        };
        let pause = match access {
            Access::Reached(Some(_)) => PERIOD,
            _ => RETRY_PAUSE,
        };
        // As for an agent, only the second failure in a row counts.
        if !matches!((&last, &access), (Access::Reached(_), Access::Failed(_))) {
            results.send_modify(|all| drop(all.insert(name.clone(), access.clone())));
        }
        last = access;
        tokio::time::sleep(pause).await;
    }
}
