//! Begins a session: raises the incarnation, looks for signs of a restored database, and says Hello.
//!
//! No mark is raised before the coordinator has admitted the database, so an old copy keeps the evidence against it.

use std::time::Duration;

use covenant_agent::BranchId;
use covenant_agent::inventory::{Found, Inventory};
use covenant_agent::xa::Tag;
use covenant_codec::frame;
use covenant_proto::v1::{JoinRequest, JoinResponse, OtherLog};
use covenant_rules::{Floor, Hello, Incarnation, Lineage, Lsn, Seen, Xid};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::Streaming;

use crate::connection::Connection;
use crate::coordinator::{CALL_TIMEOUT, Coordinator, Log};
use crate::inventory::Servers;
use crate::tables::{self, Start, Tables};
use crate::{Database, Error, other_logs};

/// The most frames that wait to be sent. Beyond it the session ends, and the coordinator repeats what is due.
const MAX_UNSENT_FRAMES: usize = 1_024;

/// How often an old copy is compared again while the agent is refused.
const INVENTORY_PERIOD: Duration = Duration::from_secs(5);

/// How long an agent that has stood by lets the other one join a coordinator that has just started.
const HEAD_START: Duration = Duration::from_millis(500);

/// A database's identity and low-water mark, and the highest attempt that the coordinator expects of it.
type Compared = (Lineage, Floor, Option<Xid>);

/// What an agent remembers from one session to the next.
#[derive(Default)]
pub(crate) struct Memory {
    /// The incarnation that this process stored, until it finds that another agent has replaced it.
    own: Option<Incarnation>,
    /// What the last inventory found to be an old copy, and when.
    old_copy: Option<(Compared, Instant)>,
    /// Whether another agent had the name at the last attempt that reached the coordinator.
    has_stood_by: bool,
    /// Counts the Hellos.
    connections: u64,
    /// The highest position that the last session saw, and its log.
    pub(crate) seen: Option<(Lineage, Lsn)>,
    /// The server and its version.
    pub(crate) server: String,
}

/// A session that the coordinator has welcomed.
pub(crate) struct Joined {
    pub(crate) tables: Tables,
    pub(crate) former: Vec<Lineage>,
    /// The former logs that have no branch here, because they are those of a restored site's original.
    pub(crate) originals: Vec<Lineage>,
    pub(crate) identity: Lineage,
    pub(crate) start: Start,
    pub(crate) max_silence: Duration,
    /// The branches whose proofs the inventory found.
    pub(crate) proven: Vec<BranchId>,
    /// The marks of other logs, as they were reported.
    pub(crate) other_logs: Vec<OtherLog>,
    pub(crate) connection: Connection,
    /// The server that the connection leads to.
    pub(crate) instance: Vec<Vec<String>>,
    pub(crate) outbound: mpsc::Sender<JoinRequest>,
    pub(crate) inbound: Streaming<JoinResponse>,
    /// Whether the coordinator can answer a caller before the acknowledgement.
    pub(crate) answers_early: bool,
    /// The frame with the Welcome, which may also carry messages.
    pub(crate) first: JoinResponse,
}

impl Database {
    /// Logs in and checks the database as its agent would before a session, and changes nothing. Returns the database's
    /// identity, unless it has no tables of an agent.
    ///
    /// # Errors
    /// Why an agent could not work.
    pub async fn test(&self) -> Result<Option<Lineage>, Error> {
        let Some(mut connection) = self.open(None).await? else {
            return Ok(None);
        };
        connection.check_may_write().await?;
        Ok(Some(tables::describe(&mut connection).await?.1))
    }
}

/// Joins, unless another agent has the name. Two agents would otherwise replace each other for ever.
pub(crate) async fn join(
    database: &Database,
    coordinator: &Coordinator,
    memory: &mut Memory,
) -> Result<Joined, Error> {
    let log = coordinator.log().await?;
    // The session that holds the name may be this agent's own, whose end the coordinator has not noticed yet.
    if log.is_joined && memory.own.is_none() {
        memory.has_stood_by = true;
        return Err(Error::Replaced);
    }
    let holder = coordinator.holder().await?;
    // If both joined at once, the later one would end the other's session in the middle of the first commits.
    if std::mem::take(&mut memory.has_stood_by) && holder.incarnation == 0 {
        tokio::time::sleep(HEAD_START).await;
        return Err(Error::Replaced);
    }
    let is_new = log.acknowledged.is_none() && holder.identity.is_none();
    let connection = database.open(is_new.then_some(log.max_silence)).await?;
    let mut connection = connection.ok_or_else(Error::tables_missing)?;
    let tables = Tables {
        tag: Tag::of(coordinator.name.as_str()),
        log: log.lineage,
    };
    let Greeting {
        hello,
        is_old_copy,
        compared,
        proven,
        other_logs,
    } = greeting(
        &mut connection,
        coordinator,
        tables,
        (&log, is_new, holder.incarnation),
        memory,
    )
    .await?;
    let (outbound, frames) = mpsc::channel(MAX_UNSENT_FRAMES);
    let greeting = JoinRequest {
        hello: Some(frame::hello(&hello)),
        ..JoinRequest::default()
    };
    outbound.try_send(greeting).expect("a new channel has room");
    let (mut inbound, answers_early) = coordinator.join(frames).await?;
    let first = welcome(coordinator, &mut inbound, log.lineage).await?;
    // The name was retired after the inventory, so the losses are not final yet. The session would erase their evidence.
    if is_old_copy && log.acknowledged != coordinator.log().await?.acknowledged {
        return Err(Error::Coordinator(
            "the agent's name was retired meanwhile".into(),
        ));
    }
    // An earlier session may have ended while a commit was waiting for a standby.
    tables.wait_for_standbys(&mut connection).await?;
    let start = tables.own_start(&mut connection, hello.incarnation).await?;
    // A dump may have been loaded since the inventory began.
    Error::unless_unchanged(compared.is_none_or(|then| {
        then.position <= start.position && then.marks.low_water <= start.marks.low_water
    }))?;
    let parted = tables.logs_of_original(&mut connection).await?;
    let (originals, former) = log.former.iter().partition(|one| parted.contains(one));
    Ok(Joined {
        tables,
        former,
        originals,
        instance: connection.instance().await?,
        identity: hello.lineage,
        start,
        max_silence: log.max_silence,
        proven,
        other_logs,
        connection,
        outbound,
        inbound,
        answers_early,
        first,
    })
}

/// Waits for the first frame, which must welcome the agent to this log.
async fn welcome(
    coordinator: &Coordinator,
    inbound: &mut Streaming<JoinResponse>,
    log: Lineage,
) -> Result<JoinResponse, Error> {
    let welcomed = tokio::time::timeout(CALL_TIMEOUT, coordinator.next(inbound)).await;
    let first = welcomed.map_err(|_| Error::Coordinator("it did not answer Hello".into()))??;
    match first.welcome.as_ref().map(frame::from_welcome) {
        Some(Ok(welcome)) if welcome.lineage == log => Ok(first),
        _ => Err(Error::Coordinator(
            "its Welcome is invalid, or names another log".into(),
        )),
    }
}

/// A Hello, and what the inventory before it has seen.
struct Greeting {
    hello: Hello,
    is_old_copy: bool,
    /// The agent's row before the inventory.
    compared: Option<Start>,
    proven: Vec<BranchId>,
    other_logs: Vec<OtherLog>,
}

async fn greeting(
    connection: &mut Connection,
    coordinator: &Coordinator,
    tables: Tables,
    (log, is_new, highest): (&Log, bool, u64),
    memory: &mut Memory,
) -> Result<Greeting, Error> {
    let (server, lineage) = tables::describe(connection).await?;
    memory.server = server;
    let last = tables.start(connection).await?;
    // A dump has the incarnation of its time, and the coordinator would take that for a second copy of the database.
    let own =
        last.filter(|start| Some(start.incarnation) == memory.own && start.incarnation.counter >= highest);
    if own.is_none() && log.is_joined {
        memory.own = None;
        return Err(Error::Replaced);
    }
    let low_water = last.map(|start| start.marks.low_water).unwrap_or_default();
    let (copy, mut proven) = ((lineage, low_water, log.acknowledged), Vec::new());
    let found = match memory.old_copy {
        Some((same, at)) if same == copy && at.elapsed() < INVENTORY_PERIOD => Found::OldCopy,
        _ => {
            let inventory = Inventory {
                log: log.lineage,
                former: &log.former,
                acknowledged: log.acknowledged,
                low_water,
            };
            let mut servers = Servers {
                connection,
                coordinator,
                tables,
                identity: lineage,
                position: last.map_or(0, |start| start.position),
                now: log.now,
                proven: &mut proven,
            };
            let found = inventory.take(&mut servers).await?;
            memory.old_copy = (found == Found::OldCopy).then(|| (copy, Instant::now()));
            found
        }
    };
    // A dump may be loading, and would fail on a row of the agent's.
    if last.is_none() && (found == Found::OldCopy || !is_new && !Tables::has_any_row(connection).await?) {
        return Err(Error::tables_missing());
    }
    // This comes before the first row for this log, because only a database without one can show that the log is a new one.
    let other_logs = other_logs::report(connection, coordinator, tables, (log.now, last.is_none())).await?;
    let start = match own {
        Some(start) => start,
        None => tables.raise_incarnation(connection, last, highest).await?,
    };
    memory.own = Some(start.incarnation);
    memory.connections += 1;
    let seen = memory
        .seen
        .filter(|(of, _)| *of == log.lineage)
        .map_or(0, |(_, position)| position);
    let position = Seen {
        lineage: log.lineage,
        position: start.position.max(seen),
        promised: found.promised(start.marks.promised, log.acknowledged),
    };
    let hello = Hello {
        name: coordinator.name.clone(),
        lineage,
        incarnation: start.incarnation,
        connection: memory.connections,
        positions: vec![position],
        supports_presumed_commit: false,
    };
    Ok(Greeting {
        hello,
        is_old_copy: found == Found::OldCopy,
        compared: last,
        proven,
        other_logs,
    })
}
