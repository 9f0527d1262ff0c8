//! A participant and a client as a user of release 78e7338 wrote them.
//!
//! If a change of the libraries breaks this file, it breaks users' programs too: change the library, not this file.

use std::collections::BTreeMap;
use std::sync::Arc;

use covenant_client::{self as client, Client, Outcome, Transaction, Wait, unix_now};
use covenant_participant::rules::{
    Decision, Floor, Incarnation, Lineage, Name, NoReason, Operator, Vote, Xid,
};
use covenant_participant::{
    Branch, Config, Error, Identity, InDoubt, JoinState, Participant, Recovered, Resource,
};
use covenant_tests::prelude::*;
use tokio::sync::Mutex;

/// Sells seats; an operation is the name of a seat.
#[derive(Default)]
struct Flight {
    held: Mutex<BTreeMap<Xid, Branch>>,
    sold: Mutex<Vec<Branch>>,
}

impl Resource for Flight {
    async fn start(&self) -> Result<Recovered, Error> {
        let (lineage, incarnation) = (Lineage(7), Incarnation { counter: 1, bits: 4 });
        Ok(Recovered {
            identity: Identity { lineage, incarnation },
            floors: vec![],
            positions: vec![],
            branches: vec![],
        })
    }

    async fn prepare(&self, branch: Branch) -> Result<Vote, Error> {
        let sold = self.sold.lock().await;
        if sold.iter().any(|other| other.operation == branch.operation) {
            return Ok(Vote::No(NoReason::new("SEAT_TAKEN", "the seat is not free")));
        }
        self.held.lock().await.insert(branch.xid, branch);
        Ok(Vote::Yes)
    }

    async fn commit(&self, xid: Xid) -> Result<(), Error> {
        self.sold.lock().await.extend(self.held.lock().await.remove(&xid));
        Ok(())
    }

    async fn abort(&self, xid: Xid) -> Result<(), Error> {
        self.held.lock().await.remove(&xid);
        Ok(())
    }

    async fn resolve(&self, xid: Xid, what: Decision, _by: Operator) -> Result<(), Error> {
        match what {
            Decision::Commit => self.commit(xid).await,
            Decision::Abort => self.abort(xid).await,
        }
    }

    async fn forget(&self, _xid: Xid) -> Result<(), Error> {
        Ok(())
    }

    fn floor(&self, _lineage: Lineage, _floor: Floor) {}

    async fn in_doubt(&self) -> Result<Vec<InDoubt>, Error> {
        Ok(self.held.lock().await.values().map(InDoubt::from).collect())
    }
}

/// The match has no wildcard, as a user's may not: a new variant would break it.
fn describe(outcome: Outcome) -> String {
    match outcome {
        Outcome::Committed(view) => format!("sold to {}", view.transaction_id),
        Outcome::Aborted(view) => view.reason.unwrap_or_default().code,
        Outcome::Unknown(unknown) => unknown.safe_next_step().to_owned(),
        Outcome::InProgress(_) | Outcome::NotFound(_) | Outcome::Expired(_) => outcome.word().to_owned(),
    }
}

#[tokio::test]
async fn a_program_written_for_the_release_sells_a_seat_once() -> Result<()> {
    let directory = scratch()?;
    let coordinator = Launch::coordinator(directory.path())?.start().await?;
    let flight = Arc::new(Flight::default());
    let config = Config::new(Name::new("flight")?, &coordinator.url());
    let handle = Participant::start(config, Arc::clone(&flight)).await?;
    tokio::time::timeout(WAIT_LIMIT, handle.joined().wait_for(JoinState::is_joined)).await??;

    let (client, created) = (Client::new(&coordinator.url())?, unix_now());
    for (id, expected) in [("A", "sold to A"), ("A", "sold to A"), ("B", "SEAT_TAKEN")] {
        let booking = Transaction {
            id: id.into(),
            created,
            branches: vec![client::Branch::new("flight", "12A")],
            timeout: Some(WAIT_LIMIT),
            wait: Wait::Completed,
            trace: None,
        };
        assert_eq!(describe(client.execute(&booking, WAIT_LIMIT).await?), expected);
        assert_eq!(
            describe(client.get(id, Some(created), WAIT_LIMIT).await?),
            expected
        );
        assert_eq!(describe(client.abort(id, None, WAIT_LIMIT).await?), expected);
    }
    assert_eq!(flight.sold.lock().await.len(), 1);
    let all = client::v1::StateFilter::Unspecified;
    assert_eq!(client.list(all, 0, "", WAIT_LIMIT).await?.transactions.len(), 2);
    assert_eq!(client.operators().status(WAIT_LIMIT, WAIT_LIMIT).await?.joined, 1);
    handle.shutdown(WAIT_LIMIT).await?;
    Ok(())
}
