//! Implements a participant, on a store of its own and on PostgreSQL.

use std::sync::Arc;
use std::time::Duration;

use covenant_participant::rules::{
    Decision, Floor, Incarnation, Lineage, Name, NoReason, Operator, Trace, TransactionId, Vote, Xid,
};
use covenant_participant::{
    AdminService, Branch, BranchPage, Config, Credentials, Error, Event, Handle, Identity, InDoubt,
    InDoubtList, JoinState, Logged, Monitor, Participant, Recovered, RecoveredBranch, RecoveredState,
    Resource, suite,
};
use covenant_postgres::{Announced, Answer, Connection, Connector, Options, Postgres, Schema, Work};

struct Store {
    xid: Xid,
    transaction_id: TransactionId,
}

impl Resource for Store {
    async fn start(&self) -> Result<Recovered, Error> {
        let (lineage, incarnation) = (Lineage(7), Incarnation { counter: 1, bits: 4 });
        Ok(Recovered {
            identity: Identity { lineage, incarnation },
            floors: Vec::<(Lineage, Floor)>::new(),
            positions: vec![(lineage, 0_u64)],
            branches: vec![RecoveredBranch {
                xid: self.xid,
                transaction_id: self.transaction_id.clone(),
                state: RecoveredState::Prepared {
                    operation: Arc::from([0_u8]),
                },
                trace: Trace::default(),
            }],
        })
    }

    async fn prepare(&self, branch: Branch) -> Result<Vote, Error> {
        let Branch {
            xid: _,
            transaction_id: _,
            operation,
            position: _,
            trace: _,
        } = branch;
        Ok(match operation.len() {
            0 => Vote::ReadOnly,
            1 => Vote::Yes,
            _ => Vote::No(NoReason::new("", "")),
        })
    }

    fn events(&self, _: Xid, _: &[u8]) -> Vec<Event> {
        Vec::new()
    }

    async fn commit(&self, _: Xid) -> Result<(), Error> {
        Err(Error::resource("the disk is full"))
    }

    async fn abort(&self, _: Xid) -> Result<(), Error> {
        Ok(())
    }

    async fn resolve(&self, xid: Xid, what: Decision, _: Operator) -> Result<(), Error> {
        match what {
            Decision::Commit => self.commit(xid).await,
            Decision::Abort => self.abort(xid).await,
        }
    }

    async fn forget(&self, _: Xid) -> Result<(), Error> {
        Ok(())
    }

    async fn forget_by_hand(&self, _: Xid, _: Operator) -> Result<(), Error> {
        Ok(())
    }

    fn floor(&self, _: Lineage, _: Floor) {}

    async fn in_doubt(&self) -> Result<Vec<InDoubt>, Error> {
        Ok(vec![InDoubt {
            xid: self.xid,
            transaction_id: self.transaction_id.clone(),
        }])
    }

    fn logged(&self) -> Option<&dyn Logged> {
        None
    }

    async fn ended(&self) -> String {
        String::new()
    }
}

async fn join(name: Name, store: Arc<Store>, credentials: &Credentials) -> Result<(), Error> {
    let config = || Config::new(name.clone(), "");
    let _ = Monitor::new(Participant::start(config(), Arc::clone(&store)).await?);
    let handle = Participant::start_with(config(), store, Some(credentials)).await?;
    let _ = AdminService::new(name, handle);
    Ok(())
}

async fn operate(handle: Handle, xid: Xid, by: Operator) -> Result<(), Error> {
    let InDoubtList {
        total: _,
        branches: _,
    } = handle.in_doubt().await?;
    let BranchPage { branches: _, next: _ } = handle.branches(Some(xid), 0_usize).await?;
    let _: covenant_monitor::Spread = handle.figures().await?.held_ms;
    handle.may_resolve(xid, Decision::Abort).await?;
    handle.resolve(xid, Decision::Abort, by.clone()).await?;
    handle.forget(xid, Some(by)).await?;
    handle.shutdown(Duration::ZERO).await
}

fn reason(handle: &Handle) -> Option<Arc<str>> {
    match handle.joined().borrow().clone() {
        JoinState::Away { reason } => reason,
        JoinState::Joined {
            lineage: _,
            incarnation: _,
        } => None,
        JoinState::Ended { reason } => Some(reason),
    }
}

async fn test(open: impl AsyncFn() -> Store, operation: Arc<[u8]>) {
    let samples = suite::Samples {
        yes: Arc::clone(&operation),
        no: Arc::clone(&operation),
        read_only: Some(Arc::clone(&operation)),
        exclusive: Some(operation),
        state: Box::new(|_: &Store| String::new()),
    };
    suite::run(open, &samples).await;
}

struct Stock;

type Sql<T> = Result<T, covenant_postgres::Error>;

impl Work for Stock {
    async fn migrate(&self, connection: &Connection) -> Sql<()> {
        Schema {
            name: "",
            steps: &[""],
        }
        .migrate(connection)
        .await
    }

    async fn hold(&self, connection: &Connection, _: &Branch) -> Sql<Answer> {
        let _: Vec<tokio_postgres::Row> = covenant_postgres::sql::query(connection, "", &[]).await?;
        Ok(Answer::ReadOnly)
    }

    async fn perform(&self, connection: &Connection, _: &Branch) -> Sql<Answer> {
        Ok(
            match covenant_postgres::sql::execute(connection, "", &[]).await? {
                0_u64 => Answer::No(NoReason::new("", "")),
                _ => Answer::Done,
            },
        )
    }

    fn events(&self, _: &[u8]) -> Vec<Event> {
        Vec::new()
    }

    async fn release(&self, _: &Connection, announced: &Announced, _: bool) -> Sql<()> {
        let Announced { branch: _, since: _ } = announced;
        Ok(())
    }
}

async fn open(name: &Name, options: Options) -> Sql<impl Resource> {
    let connection: Connection = Connector::new("")?.connect().await?;
    let postgres = Postgres::open("", name, Stock, options).await?;
    let _: Vec<Announced> = postgres.announced(&connection).await?;
    postgres.lend().await?.give_back();
    Ok(postgres)
}

fn is_disconnected(error: &covenant_postgres::Error) -> bool {
    error.is_away()
}
