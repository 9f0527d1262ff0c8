//! Carries out the reads and writes of a *join*, in which the coordinator admits the database and welcomes the agent to
//! a session. `covenant_agent::joining` decides them, and says what each step guarantees.

mod inventory;

use std::time::Duration;

use covenant_agent::attestation::Judge;
use covenant_agent::joining::{self, Holder, Joining, Steps};
use covenant_agent::progress::{Coverage, Progress, Row, Stop};
use covenant_agent::xa::{MAX_DURATION_MS, XaId};
use covenant_agent::{BranchId, MAX_EXPLAINED};
use covenant_codec::{frame, ids};
use covenant_proto::v1::{JoinRequest, JoinResponse};
use covenant_rules::{Hello, Incarnation, Lineage, Lsn, Millis, Xid};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::Streaming;

use crate::agent::context::Context;
use crate::agent::coordinator::{CALL_TIMEOUT, Coordinator, Log};
use crate::agent::other_logs::{self, OtherLogs};
use crate::servers::connection::Connection;
use crate::servers::reads::Instance;
use crate::stored::tables::{self, Tables};
use crate::stored::triggers::Triggers;
use crate::{Database, Error};

/// The most frames that wait to be sent. Beyond it the session ends, and the coordinator repeats what is due.
const MAX_UNSENT_FRAMES: usize = 1_024;

/// What an agent remembers from one session to the next.
#[derive(Default)]
pub(crate) struct Memory {
    pub(crate) rules: Joining,
    /// When the first join began.
    began: Option<Instant>,
    /// The server and its version.
    pub(crate) server: String,
}

/// A session that the coordinator has welcomed.
pub(crate) struct Joined {
    pub(crate) admitted: Admitted,
    /// The logs from whose backups the coordinator's was restored, except the `originals`.
    pub(crate) former: Vec<Lineage>,
    /// The logs of the site that this one is a restored copy of. That site may still run, so its branches are not touched.
    pub(crate) originals: Vec<Lineage>,
    /// Decides when a vote may rely on a library's word. `None` if the agent always queries the database.
    pub(crate) judge: Option<Judge>,
    pub(crate) stream: Stream,
}

/// The database as the coordinator has admitted it. The session must end if it finds any other.
pub(crate) struct Admitted {
    pub(crate) tables: Tables,
    /// What the agent's row has, which decides what the session may store.
    pub(crate) progress: Progress,
    /// How long the server lets the agent be silent while it holds locks.
    pub(crate) max_silence: Duration,
    /// Whether the database has worked with another coordinator's log, or with an earlier one.
    pub(crate) has_other_logs: bool,
    /// The logs from whose backups the coordinator's was restored. Its first commit here supersedes them.
    pub(crate) former: Vec<Lineage>,
    pub(crate) is_mariadb: bool,
    pub(crate) connection: Connection,
    /// The server that the connection leads to.
    pub(crate) instance: Instance,
    /// What that server calls the database.
    pub(crate) place: String,
}

pub(crate) struct Stream {
    pub(crate) outbound: mpsc::Sender<JoinRequest>,
    pub(crate) inbound: Streaming<JoinResponse>,
    /// Whether the coordinator can answer a caller before the acknowledgement.
    pub(crate) answers_early: bool,
    /// The frame with the Welcome, which may also carry messages.
    pub(crate) first: JoinResponse,
}

/// Joins this log. It raises no mark, so a failure leaves the evidence of an old copy in place.
pub(crate) async fn join(agent: &Context, log: Log, memory: &mut Memory) -> Result<Joined, Error> {
    let (database, coordinator) = (&agent.database, &agent.coordinator);
    let tables = Tables {
        tag: agent.tag,
        log: log.lineage,
    };
    let mut servers = Servers {
        database,
        coordinator,
        triggers: &agent.triggers,
        log: &log,
        tables,
        began: *memory.began.get_or_insert_with(Instant::now),
        server: &mut memory.server,
        identity: Lineage::NOBODY,
        position: 0,
        has_other_logs: false,
        connection: None,
        stream: None,
    };
    let known = joining::Log {
        lineage: log.lineage,
        former: log.former.clone(),
        is_joined: log.is_joined,
        acknowledged: log.acknowledged,
    };
    let progress = memory.rules.join(&coordinator.name, &known, &mut servers).await?;
    let (mut connection, stream) = servers.connection.zip(servers.stream).expect("a join opens both");
    // An earlier session may have ended while a commit was waiting for a standby.
    tables.wait_for_standbys(&mut connection).await?;
    let parted = tables.logs_of_original(&mut connection).await?;
    let (originals, former) = log.former.iter().partition(|one| parted.contains(one));
    let (instance, place) = (connection.instance().await?, connection.place().await?);
    let judge = database.judge(&mut connection).await?;
    let admitted = Admitted {
        tables,
        progress,
        max_silence: log.max_silence,
        has_other_logs: servers.has_other_logs,
        former: log.former.clone(),
        is_mariadb: servers.server.starts_with("MariaDB"),
        connection,
        instance,
        place,
    };
    Ok(Joined {
        admitted,
        former,
        originals,
        judge,
        stream,
    })
}

/// The database and the coordinator, and what one join has opened and read so far.
struct Servers<'a> {
    database: &'a Database,
    coordinator: &'a Coordinator,
    triggers: &'a Triggers,
    log: &'a Log,
    tables: Tables,
    began: Instant,
    server: &'a mut String,
    identity: Lineage,
    position: Lsn,
    has_other_logs: bool,
    connection: Option<Connection>,
    stream: Option<Stream>,
}

impl Servers<'_> {
    fn connection(&mut self) -> Result<&mut Connection, Stop> {
        self.connection.as_mut().ok_or(Stop::TablesMissing)
    }

    /// Names this log's committed branches to a coordinator that may have lost the end of its log (H13). If there are
    /// too many, it names the youngest, because those would be the lost ones.
    async fn show_proofs(&mut self) -> Result<(), Error> {
        let (tables, all) = (self.tables, 0..i64::MAX.cast_unsigned());
        let proofs = tables.overdue_proofs(self.connection()?, all).await?;
        let own = proofs.into_iter().filter(|branch| branch.log == tables.log);
        let tag = tables.tag;
        for some in Vec::from_iter(own.map(|branch| XaId { tag, branch })).chunks(MAX_EXPLAINED) {
            self.coordinator.explain(some, false).await?;
        }
        self.coordinator.explain(&[], true).await
    }
}

impl Steps<Error> for Servers<'_> {
    fn uptime(&self) -> Millis {
        self.began.elapsed().as_millis() as u64
    }

    async fn pause(&mut self, time: Millis) -> Result<(), Error> {
        tokio::time::sleep(Duration::from_millis(time)).await;
        Ok(())
    }

    async fn holder(&mut self) -> Result<Holder, Error> {
        let holder = self.coordinator.holder().await?;
        Ok(Holder {
            exists: holder.identity.is_some(),
            incarnation: holder.incarnation,
        })
    }

    async fn acknowledged(&mut self) -> Result<Option<Xid>, Error> {
        Ok(self.coordinator.log().await?.acknowledged)
    }

    async fn open(&mut self, may_create: bool) -> Result<Option<Lineage>, Error> {
        let create = may_create.then_some(self.log.max_silence);
        self.connection = self.database.open(create).await?;
        let Some(connection) = &mut self.connection else {
            return Ok(None);
        };
        connection.check_no_write_waits().await?;
        (*self.server, self.identity) = tables::describe(connection).await?;
        Ok(Some(self.identity))
    }

    async fn row(&mut self) -> Result<Option<Row>, Error> {
        let row = self.tables.start(self.connection()?).await?;
        self.position = row.map_or(0, |row| row.position);
        Ok(row)
    }

    async fn has_any_row(&mut self) -> Result<bool, Error> {
        Tables::has_any_row(self.connection()?).await
    }

    async fn raise(&mut self, last: Option<Row>, counter: u64) -> Result<Incarnation, Error> {
        let tables = self.tables;
        tables.raise_incarnation(self.connection()?, last, counter).await
    }

    async fn report_other_logs(&mut self, is_first: bool) -> Result<Incarnation, Error> {
        let (database, tables, now) = (self.database, self.tables, self.log.now);
        // An empty report counts too: the database may be an empty one, or a copy from before a log that is lost.
        let OtherLogs { logs, evidence } =
            other_logs::read(self.connection()?, database, tables, now).await?;
        self.has_other_logs = !logs.is_empty();
        let is_superseded = self.has_other_logs && tables.is_superseded(self.connection()?).await?;
        let answer = self
            .coordinator
            .compare_logs(tables.log, logs, evidence, is_first, is_superseded);
        Ok(ids::from_incarnation(answer.await?.start.unwrap_or_default()))
    }

    async fn hello(&mut self, hello: Hello) -> Result<Incarnation, Error> {
        if self.log.is_unchecked {
            self.show_proofs().await?;
        }
        let (outbound, frames) = mpsc::channel(MAX_UNSENT_FRAMES);
        let greeting = JoinRequest {
            hello: Some(frame::hello(&hello)),
            ..JoinRequest::default()
        };
        outbound.try_send(greeting).expect("a new channel has room");
        let (mut inbound, answers_early) = self.coordinator.join(frames).await?;
        let (first, start) = welcome(self.coordinator, &mut inbound, self.tables.log).await?;
        self.stream = Some(Stream {
            outbound,
            inbound,
            answers_early,
            first,
        });
        Ok(start)
    }

    async fn leftovers(&mut self) -> Result<(Coverage, Vec<BranchId>), Error> {
        let (tables, now, connection) = (self.tables, self.log.now, self.connection()?);
        let mut proofs = tables
            .overdue_proofs(connection, now..now + 2 * MAX_DURATION_MS)
            .await?;
        proofs.retain(|branch| branch.log == tables.log);
        Ok((tables.evidence(connection).await?.coverage, proofs))
    }
}

/// Waits for the first frame, which must welcome the agent to this log.
async fn welcome(
    coordinator: &Coordinator,
    inbound: &mut Streaming<JoinResponse>,
    log: Lineage,
) -> Result<(JoinResponse, Incarnation), Error> {
    let welcomed = tokio::time::timeout(CALL_TIMEOUT, coordinator.next(inbound)).await;
    let first = welcomed.map_err(|_| Error::Coordinator("it did not answer Hello".into()))??;
    match first.welcome.as_ref().map(frame::from_welcome) {
        Some(Ok(welcome)) if welcome.lineage == log => Ok((first, welcome.incarnation)),
        _ => Err(Error::Coordinator(
            "its Welcome is invalid, or names another log".into(),
        )),
    }
}
