//! Runs the same cases against the three barriers: Rust on SQLite, Rust on PostgreSQL, and Python.

use covenant_action::{Answer, Failure, postgres, sqlite};
use covenant_client::{Client, to_timestamp, unix_now};
use covenant_proto::v1::action_service_server::{ActionService, ActionServiceServer};
use covenant_proto::v1::*;
use covenant_tests::postgres::{Postgres, connect};
use covenant_tests::prelude::*;
use rusqlite::Connection;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_stream::wrappers::{TcpListenerStream, UnboundedReceiverStream};
use tonic::{Request, Response, Status, Streaming};

const TABLES: &str = "CREATE TABLE effect (key text);
    CREATE TABLE node (id int PRIMARY KEY, parent int REFERENCES node DEFERRABLE INITIALLY DEFERRED)";
const WRITE: &str = "INSERT INTO effect VALUES ($1)";
const ERASE: &str = "DELETE FROM effect WHERE key = $1";
/// Fails only at the COMMIT.
const ORPHAN: &str = "INSERT INTO node VALUES (1, 2)";

/// Key, operation (`!` cancels), answer, and the key's effects afterwards. `X/undo` undoes `X`.
const CASES: &str = "
    a      ok         Done:ok    1
    a      ok         Done:ok    1  a repeat
    a      other      Impossible 1
    a      !          Done:ok    1  too late to cancel
    a/undo ok         Done:ok    1
    a      ok         Cancelled  1
    b/undo ok         Cancelled  0  an empty undo
    b      ok         Cancelled  0  is remembered
    c      !ok        Cancelled  0
    c      ok         Cancelled  0
    d      refuse     Refused    0
    d      !refuse    Refused    0  the refusal is stored
    d/undo ok         Cancelled  0
    e      big        Impossible 0
    e      impossible Impossible 0
    e      panic      NotDone    0
    e      orphan     Unknown    0  the COMMIT fails
    e      emit       Done:emit  1  none of those was stored
    e/undo refuse     Refused    0
    e      emit       Done:emit  1  a refused undo changes nothing
    f      commit     Unknown    1  a handler that commits is not run again
    g      accept     Accepted   1
    g      !accept    Accepted   1  not withdrawn
    g/undo accept     NotDone    0  waits for the completion
    g1     succeed:g  Done:1     1
    g2     succeed:g  Done:0     1  a repeated completion
    g3     decline:g  NotDone    0  a contrary one
    g4     succeed:c  NotDone    0  never accepted
    g/undo accept     Accepted   1
    g      accept     Done:late  1
    g5     succeed:g/undo Done:1 1
    g      accept     Cancelled  1
    h      queue      Accepted   1
    h      !queue     Cancelled  0  withdrawn
    h1     decline:h  Done:0     1
    h2     succeed:h  Done:1     1
    h      queue      Done:late  0
    i      accept     Accepted   1
    i1     decline:i  Done:1     1
    i      accept     Refused    1";

/// Writes one effect and then does what the operation says.
struct Shop;

fn words(action: &Action) -> (&str, &str) {
    let text = str::from_utf8(&action.operation).expect("the cases are text");
    text.split_once(':').unwrap_or((text, ""))
}

fn answer(word: &str) -> Result<Answer, Failure> {
    Ok(match word {
        "refuse" | "decline" => Answer::Refused("no".into()),
        "accept" | "queue" => Answer::Accepted,
        "succeed" => Answer::Done("late".into()),
        "big" => Answer::Done(vec![0; 1025]),
        "impossible" => return Err(Failure::Impossible("never".into())),
        "panic" => panic!("as the test asks"),
        _ => Answer::Done(word.into()),
    })
}

fn events() -> [Event; 1] {
    [Event {
        r#type: "Acted".into(),
        subject: "s".into(),
        ..Event::default()
    }]
}

impl sqlite::Handler for Shop {
    fn act(&self, tx: &Connection, action: &Action) -> Result<Answer, Failure> {
        tx.execute(WRITE, [&action.key])?;
        match words(action) {
            ("commit", _) => tx.execute_batch("COMMIT")?,
            ("orphan", _) => tx.execute_batch(ORPHAN)?,
            ("emit", _) => drop(covenant_outbox::sqlite::emit(tx, &action.key, &events())?),
            (_, "") => {}
            (word, key) => return answer(&u8::from(sqlite::complete(tx, key, answer(word)?)?).to_string()),
        }
        answer(words(action).0)
    }

    fn withdraw(&self, tx: &Connection, action: &Action) -> Result<bool, Failure> {
        tx.execute(ERASE, [&action.key])?;
        Ok(action.operation == "queue")
    }
}

impl postgres::Handler for Shop {
    async fn act(&self, tx: &tokio_postgres::Client, action: &Action) -> Result<Answer, Failure> {
        tx.execute(WRITE, &[&action.key]).await?;
        match words(action) {
            ("commit", _) => tx.batch_execute("COMMIT").await?,
            ("orphan", _) => tx.batch_execute(ORPHAN).await?,
            ("refuse", _) => assert!(tx.batch_execute("SELECT 1 / 0").await.is_err()),
            ("emit", _) => drop(covenant_outbox::postgres::emit(tx, &action.key, &events()).await?),
            (_, "") => {}
            (word, key) => {
                return answer(&u8::from(postgres::complete(tx, key, answer(word)?).await?).to_string());
            }
        }
        answer(words(action).0)
    }

    async fn withdraw(&self, tx: &tokio_postgres::Client, action: &Action) -> Result<bool, Failure> {
        tx.execute(ERASE, &[&action.key]).await?;
        Ok(action.operation == "queue")
    }
}

/// A kind of service, with the path or URL of its database.
#[derive(Clone)]
enum Barrier {
    Sqlite(String),
    Postgres(String),
    Python(String, std::path::PathBuf),
}

impl Barrier {
    /// Starts two services on the one database. They end when the set is dropped.
    fn serve(&self, coordinator: &str) -> JoinSet<()> {
        let run = async |(barrier, to): (Self, String)| match barrier {
            Self::Sqlite(path) => sqlite::serve("shop", &to, path, Shop).await.expect("serving"),
            Self::Postgres(url) => postgres::serve("shop", &to, &url, Shop).await.expect("serving"),
            Self::Python(path, python) => {
                let script = repository().join("participant/python/tests/action_service.py");
                let _process = Cmd::new(python)
                    .arg(script)
                    .args([to, path])
                    .spawn()
                    .expect("starting");
                std::future::pending().await
            }
        };
        std::iter::repeat_n((self.clone(), coordinator.to_owned()), 2)
            .map(run)
            .collect()
    }

    async fn has(&self, expected: i64, rows: &str) -> Result<()> {
        let sql = format!("SELECT count(*) FROM {rows}");
        let found: i64 = match self {
            Self::Postgres(url) => connect(url).await?.query_one(&sql, &[]).await?.get(0),
            Self::Sqlite(path) | Self::Python(path, _) => {
                Connection::open(path)?.query_row(&sql, [], |row| row.get(0))?
            }
        };
        ensure!(found == expected, "{sql}: {found}, not {expected}");
        Ok(())
    }

    /// Completes a key on a connection of its own, as a worker does.
    async fn complete(&self, key: &str) -> Result<()> {
        let done = || Answer::Done("late".into());
        match self {
            Self::Postgres(url) => {
                let db = connect(url).await?;
                ensure!(postgres::complete(&db, key, done()).await.is_err());
                db.batch_execute("BEGIN").await?;
                ensure!(postgres::complete(&db, key, done()).await?);
                Ok(db.batch_execute("COMMIT").await?)
            }
            Self::Sqlite(path) | Self::Python(path, _) => {
                let db = Connection::open(path)?;
                ensure!(sqlite::complete(&db, key, done()).is_err());
                db.execute_batch("BEGIN IMMEDIATE")?;
                ensure!(sqlite::complete(&db, key, done())?);
                Ok(db.execute_batch("COMMIT")?)
            }
        }
    }
}

type Frame = Result<ServeActionsResponse, Status>;
type Rpc<T> = Result<Response<T>, Status>;

/// Hands its sessions to the test, which sends in orders that a real coordinator rarely produces.
struct FakeCoordinator(UnboundedSender<(UnboundedSender<Frame>, Streaming<ServeActionsRequest>)>);

#[tonic::async_trait]
impl ActionService for FakeCoordinator {
    type ServeActionsStream = UnboundedReceiverStream<Frame>;

    async fn serve_actions(
        &self,
        request: Request<Streaming<ServeActionsRequest>>,
    ) -> Rpc<Self::ServeActionsStream> {
        let (sender, frames) = unbounded_channel();
        let _ = sender.send(Ok(ServeActionsResponse::default()));
        let _ = self.0.send((sender, request.into_inner()));
        Ok(Response::new(frames.into()))
    }

    async fn complete_action(&self, _: Request<CompleteActionRequest>) -> Rpc<CompleteActionResponse> {
        Err(Status::unavailable("later"))
    }

    async fn execute_one_phase(&self, _: Request<ExecuteOnePhaseRequest>) -> Rpc<ExecuteOnePhaseResponse> {
        Err(Status::unimplemented("services do not call it"))
    }
}

/// Sends every case twice to each of two services at once.
async fn follows_the_rules(barrier: &Barrier) -> Result<()> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let mut services = barrier.serve(&format!("http://{}", listener.local_addr()?));
    let (sender, mut joins) = unbounded_channel();
    let fake = ActionServiceServer::new(FakeCoordinator(sender));
    tokio::spawn(
        tonic::transport::Server::builder().serve_with_incoming(fake, TcpListenerStream::new(listener)),
    );
    let mut join = async || timeout(WAIT_LIMIT, joins.recv()).await?.context("joining");
    let mut sessions = [join().await?, join().await?];
    assert_eq!(sessions[0].1.message().await?, sessions[1].1.message().await?);
    for case in CASES.trim().lines() {
        let [key, operation, expected, effects, ..] = case.split_whitespace().collect::<Vec<_>>()[..] else {
            bail!("{case} is too short");
        };
        let action = Action {
            key: key.into(),
            operation: operation.trim_start_matches('!').into(),
            cancel: operation.starts_with('!'),
            undoes: key.strip_suffix("/undo").unwrap_or_default().into(),
            saga_id: "s".into(),
            ..Action::default()
        };
        for (frames, _) in &sessions {
            let actions = vec![action.clone(); 2];
            frames.send(Ok(ServeActionsResponse {
                actions,
                questions: Vec::new(),
            }))?;
        }
        for session in [0, 0, 1, 1] {
            let frame = timeout(WAIT_LIMIT, sessions[session].1.message()).await??;
            let got = frame
                .and_then(|mut frame| frame.answers.pop()?.answer)
                .context(case)?;
            let shown = format!("{:?}:{}", got.outcome(), str::from_utf8(&got.result)?);
            ensure!(shown.trim_end_matches(':') == expected, "{case}: {got:?}");
        }
        let rows = format!("effect WHERE key = '{key}'");
        barrier.has(effects.parse()?, &rows).await.context(case)?;
    }
    services.shutdown().await;
    barrier.has(1, "covenant_outbox").await?;
    barrier.has(4, "covenant_barrier WHERE unreported = 1").await
}

fn saga(id: &str, operation: &'static str) -> StartSagaRequest {
    let work = |operation: &'static str| StepWork {
        action: Some(StepAction {
            service: "shop".into(),
            operation: operation.into(),
            uses: Vec::new(),
        }),
        ..StepWork::default()
    };
    let steps = vec![SagaStep {
        name: "pay".into(),
        kind: StepKind::Undoable.into(),
        forward: Some(work(operation)),
        undo: Some(work("ok")),
        ..SagaStep::default()
    }];
    StartSagaRequest {
        saga_id: id.into(),
        created: Some(to_timestamp(unix_now())),
        definition: Some(SagaDefinition {
            name: "order".into(),
            steps,
        }),
        ..StartSagaRequest::default()
    }
}

async fn passes(barrier: Barrier) -> Result<()> {
    follows_the_rules(&barrier).await?;
    let directory = scratch()?;
    let mut coordinator = Launch::coordinator(&directory.path().join("log"))?
        .start()
        .await?;
    let client = Client::new(&coordinator.url())?;
    let sagas = client.sagas();
    let has = async |count, rows: &str| eventually(async || barrier.has(count, rows).await).await;
    let reaches = async |id, state| {
        eventually(async || {
            let (saga, _) = sagas.get(id, WAIT_LIMIT).await?;
            ensure!(saga.state() == state, "{saga:?}");
            Ok(())
        })
        .await
    };

    // The restarted services report what was left, and this coordinator does not know those keys.
    let _services = barrier.serve(&coordinator.url());
    has(4, "covenant_barrier WHERE unreported = 2").await?;

    // Sorted by bytes, whatever the database's collation; an undone action still shows that it was done.
    let history = coordinator
        .json(0, "participant history shop --id-prefix g")
        .await?;
    history.has(
        "records.0.id=g records.0.state=DONE records.0.result=late records.1.id=g/undo records.2.id=g1",
    )?;
    let history = coordinator
        .json(0, "participant history shop --id-prefix d")
        .await?;
    history.has("records.0.state=REFUSED records.1.state=CANCELLED")?;

    let request = ExecuteOnePhaseRequest {
        transaction_id: "one".into(),
        participant: "shop".into(),
        operation: "ok".into(),
        cancel: false,
    };
    for _ in 0..2 {
        assert_eq!(client.execute_one_phase(&request, WAIT_LIMIT).await?.result, "ok");
    }
    has(1, "effect WHERE key = 'one'").await?;

    for (id, operation) in [("down", "accept"), ("late", "accept"), ("withdrawn", "queue")] {
        sagas.start(&saga(id, operation), WAIT_LIMIT).await?;
    }
    has(3, "effect WHERE key LIKE '%/1/do'").await?;
    for (id, state) in [
        ("late", SagaState::Compensating),
        ("withdrawn", SagaState::Compensated),
    ] {
        sagas.cancel(id, "the customer left", WAIT_LIMIT).await?;
        reaches(id, state).await?;
        barrier.complete(&format!("{id}/1/do")).await?;
        has(1, &format!("effect WHERE key = '{id}/1/undo'")).await?;
        reaches(id, SagaState::Compensated).await?;
    }
    coordinator.kill()?;
    barrier.complete("down/1/do").await?;
    coordinator.restart().await?;
    reaches("down", SagaState::Completed).await?;
    has(0, "covenant_barrier WHERE unreported = 1").await
}

async fn passes_on_sqlite(barrier: impl FnOnce(String) -> Barrier) -> Result<()> {
    let directory = scratch()?;
    let path = directory.path().join("shop.db");
    let db = Connection::open(&path)?;
    db.execute_batch(TABLES)?;
    covenant_outbox::sqlite::create_tables(&db)?;
    passes(barrier(path.display().to_string())).await
}

#[tokio::test]
async fn rust_on_sqlite_acts_once() -> Result<()> {
    passes_on_sqlite(Barrier::Sqlite).await
}

#[tokio::test]
async fn python_acts_once() -> Result<()> {
    let python = covenant_tests::python::python().await?;
    passes_on_sqlite(|path| Barrier::Python(path, python)).await
}

#[tokio::test]
async fn rust_on_postgres_acts_once() -> Result<()> {
    let server = Postgres::shared()?;
    let url = server.database("actions").await?;
    let db = connect(&url).await?;
    db.batch_execute(TABLES).await?;
    covenant_outbox::postgres::create_tables(&db).await?;
    passes(Barrier::Postgres(url)).await
}
