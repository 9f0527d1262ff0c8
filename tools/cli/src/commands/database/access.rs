//! Tests the databases of a coordinator in a cluster, so that everybody knows before a takeover what it lacks.

use covenant_cluster::Access;
use covenant_database::Tester;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub(super) type Results = watch::Sender<covenant_cluster::Databases>;

/// Tests a database again and again. Dropping it takes the database out of the results.
pub(super) struct Test {
    name: String,
    results: Results,
    _task: JoinSet<()>,
}

impl Test {
    pub(super) fn start(name: &str, tester: Tester, results: &Results) -> Self {
        results.send_modify(|all| drop(all.insert(name.to_owned(), Access::Untested)));
        Self {
            name: name.to_owned(),
            results: results.clone(),
            _task: JoinSet::from_iter([repeat(name.to_owned(), tester, results.clone())]),
        }
    }
}

impl Drop for Test {
    fn drop(&mut self) {
        self.results.send_modify(|all| drop(all.remove(&self.name)));
    }
}

async fn repeat(name: String, mut tester: Tester, results: Results) {
    let mut last = Access::Untested;
    loop {
        // A test has the agent's own timeouts. A shorter one could end before it gets past a host that is dead.
        let access = match tester.next().await {
            Ok(identity) => Access::Reached(identity.map(|one| one.to_string())),
            // The result is a part of each heartbeat on etcd.
            Err(error) => Access::Failed(format!("{:.300}", error.to_string())),
        };
        // As for an agent, only the second failure in a row counts.
        if !matches!((&last, &access), (Access::Reached(_), Access::Failed(_))) {
            let change = |shown: &mut Access| std::mem::replace(shown, access.clone()) != access;
            results.send_if_modified(|all| all.get_mut(&name).is_some_and(change));
        }
        last = access;
    }
}
