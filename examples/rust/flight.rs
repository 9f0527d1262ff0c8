//! A participant that sells the seats of one flight. An operation is the name of a seat.
//!
//! It keeps its state in memory, so it shows the shape of a `Resource` but is not durable. The comments say what a real
//! one adds. docs/guides/participants.md explains it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use covenant_participant::rules::{
    Decision, Floor, Incarnation, Lineage, Name, NoReason, Operator, Vote, Xid,
};
use covenant_participant::{
    AdminService, Branch, Config, Error, Handle, Identity, InDoubt, Participant, Recovered, Resource,
};
use covenant_proto::v1::participant_admin_service_server::ParticipantAdminServiceServer;
use tonic::transport::{self, Server};

const USAGE: &str =
    "usage: flight http://127.0.0.1:7400 127.0.0.1:7420 (the coordinator, and the admin port)";

#[derive(Default)]
struct Seats {
    held: BTreeMap<Xid, Branch>,
    sold: BTreeMap<Xid, Branch>,
}

#[derive(Default)]
struct Flight(Mutex<Seats>);

impl Flight {
    fn seats(&self) -> MutexGuard<'_, Seats> {
        self.0.lock().expect("nothing panics while it holds the lock")
    }
}

impl Resource for Flight {
    async fn start(&self) -> Result<Recovered, Error> {
        // A real resource locks its store, restores its holds, and writes the next incarnation to disk.
        let identity = Identity {
            lineage: Lineage(7),
            incarnation: Incarnation { counter: 1, bits: 4 },
        };
        Ok(Recovered {
            identity,
            floors: vec![],
            positions: vec![],
            branches: vec![],
        })
    }

    async fn prepare(&self, branch: Branch) -> Result<Vote, Error> {
        let mut seats = self.seats();
        if seats.held.contains_key(&branch.xid) {
            return Ok(Vote::Yes); // a repeated PREPARE
        }
        let mut taken = seats.held.values().chain(seats.sold.values());
        if taken.any(|other| other.operation == branch.operation) {
            return Ok(Vote::No(NoReason::new("SEAT_TAKEN", "the seat is not free")));
        }
        // A real resource writes the hold to disk and calls fsync before it votes YES.
        seats.held.insert(branch.xid, branch);
        Ok(Vote::Yes)
    }

    async fn commit(&self, xid: Xid) -> Result<(), Error> {
        let mut seats = self.seats();
        if let Some(branch) = seats.held.remove(&xid) {
            seats.sold.insert(xid, branch);
        }
        Ok(())
    }

    async fn abort(&self, xid: Xid) -> Result<(), Error> {
        self.seats().held.remove(&xid);
        Ok(())
    }

    async fn resolve(&self, xid: Xid, what: Decision, _by: Operator) -> Result<(), Error> {
        // A real resource first records who decided, when and why.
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
        Ok(self.seats().held.values().map(InDoubt::from).collect())
    }
}

/// Serves `covenant in-doubt` and `covenant branch`.
async fn serve_admin(name: Name, participant: Handle, address: SocketAddr) -> Result<(), transport::Error> {
    let admin = ParticipantAdminServiceServer::new(AdminService::new(name, participant));
    Server::builder().add_service(admin).serve(address).await
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().init(); // the log says why a coordinator refuses the participant
    let coordinator = std::env::args().nth(1).ok_or(USAGE)?;
    let admin_address = std::env::args().nth(2).ok_or(USAGE)?.parse()?;

    let name = Name::new("flight-7")?;
    let config = Config::new(name.clone(), &coordinator);
    let participant = Participant::start(config, Arc::new(Flight::default())).await?;
    tokio::select! {
        _ = participant.ended() => Ok(()),
        served = serve_admin(name, participant.clone(), admin_address) => Ok(served?),
    }
}
