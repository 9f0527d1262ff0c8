//! Dumps one database from the snapshot of a hold.
//!
//! PostgreSQL hands its snapshot to `pg_dump` after the hold. The other programs open their own, so the hold waits for
//! them, and their output must have the stamp.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use covenant_database::Database;
use covenant_database::snapshot::{Reader, Server, signature};
use memchr::memmem;
use tokio::io::AsyncReadExt;

use super::manifest::{Dumped, Sum};
use super::programs::{Job, MARIADB, POSTGRES, Program, Running, connect, release};
use crate::commands::backup_file::unwritable;
use crate::exit::{Exit, Failure};
use crate::holds::failed;
use crate::output::say;

const MYSQL_DUMP: &str = "--single-transaction --routines --events --hex-blob --no-tablespaces --skip-add-drop-table \
    --skip-add-locks --default-character-set=utf8mb4 --max-allowed-packet=1G";

/// A dump has opened its snapshot before it prints its first table.
const FIRST_TABLE: &[u8] = b"\nCREATE TABLE ";

const PIECE_BYTES: usize = 64 << 10;

/// The options that decide what a dump contains.
pub(super) fn options(product: &str, with_history: bool, has_log: bool) -> String {
    match product {
        // A restored subscription would name the original's replication slot. The backup has its own copy of the log.
        POSTGRES if has_log => "--no-subscriptions --exclude-schema=covenant_log".into(),
        POSTGRES => "--no-subscriptions".into(),
        MARIADB if with_history => format!("{MYSQL_DUMP} --dump-history"),
        MARIADB => MYSQL_DUMP.into(),
        // To read its GTIDs, MySQL's program would lock the whole server.
        _ => format!("{MYSQL_DUMP} --set-gtid-purged=OFF"),
    }
}

/// A database to dump.
pub(super) struct Source<'a> {
    database: &'a Database,
    reader: Reader,
    server: Server,
    program: Program,
    /// MariaDB's program dumps the history of all tables or of none, and fails at one that is versioned by transaction.
    with_history: bool,
    has_log: bool,
    before: Schema,
}

/// A snapshot that is open, with its stamp.
pub(super) enum Opened {
    Exported(i64, String),
    /// With the program's output so far.
    Dumping(i64, Box<Running>, Vec<u8>),
}

/// Appends more of the program's output, and returns whether there was any. At its end, the program must succeed.
async fn read_more(running: &mut Running, output: &mut Vec<u8>) -> Result<bool, Failure> {
    output.reserve(PIECE_BYTES);
    match running
        .child
        .stdout
        .as_mut()
        .expect("it is piped")
        .read_buf(output)
        .await
    {
        Ok(0) => running.ended().await.map(|()| false),
        read => read.map(|_| true).map_err(|why| running.failed(why)),
    }
}

impl<'a> Source<'a> {
    pub(super) async fn connect(name: &str, database: &'a Database) -> Result<Self, Failure> {
        let mut reader = connect(name, database).await?;
        let server = reader.server().await.map_err(failed)?;
        reader.check_sees_all().await.map_err(failed)?;
        let program = Program::find(Job::Dump, &server.product, &server.version)?;
        if server.product == POSTGRES && program.release() > release(POSTGRES, &server.version) {
            let version = &program.version;
            say(&format!(
                "warning: {name}: pg_dump {version} is newer than the server, so a restore may need a server of that version"
            ));
        }
        Ok(Self {
            before: Schema::read(&mut reader).await?,
            with_history: !reader.versions_by_transaction().await.map_err(failed)?,
            has_log: reader.has_log().await.map_err(failed)?,
            database,
            reader,
            server,
            program,
        })
    }

    fn start(&self, more: &str) -> Result<Running, Failure> {
        let options = format!(
            "{} {more}",
            options(&self.server.product, self.with_history, self.has_log)
        );
        self.program
            .start(("BACKUP_FAILED", self.reader.name()), self.database, &options)
    }

    /// The part for which commits wait. A program gets until the hold's end to open its snapshot.
    pub(super) async fn open(&mut self, stamp: i64, until: tokio::time::Instant) -> Result<Opened, Failure> {
        self.reader.begin(stamp).await.map_err(failed)?;
        if let Some(id) = self.reader.export().await.map_err(failed)? {
            return Ok(Opened::Exported(stamp, id));
        }
        let (mut running, mut output) = (self.start("")?, Vec::new());
        while memmem::find(&output, FIRST_TABLE).is_none() {
            if !tokio::time::timeout_at(until, read_more(&mut running, &mut output))
                .await
                .unwrap_or(Ok(false))?
            {
                return Err(running.failed("has printed no table"));
            }
        }
        Ok(Opened::Dumping(stamp, running.into(), output))
    }

    /// Writes the dump as the file with this number. `progress` gets the size of each piece.
    pub(super) async fn dump(
        mut self,
        opened: Opened,
        (directory, number): (&Path, usize),
        progress: impl Fn(usize),
    ) -> Result<Dumped, Failure> {
        let is_text = matches!(opened, Opened::Dumping(..));
        let (stamp, mut running, mut piece) = match opened {
            Opened::Dumping(stamp, running, output) => (stamp, *running, output),
            Opened::Exported(stamp, id) => {
                let (mut running, mut output) = (
                    self.start(&format!("--format=custom --snapshot={id}"))?,
                    Vec::new(),
                );
                if !read_more(&mut running, &mut output).await? {
                    return Err(running.failed("has printed nothing"));
                }
                self.reader.check_tables().await.map_err(failed)?;
                (stamp, running, output)
            }
        };
        let name = self.reader.name().to_owned();
        let mut contents = self.reader.contents().await.map_err(failed)?;
        contents.without_history.retain(|_| !self.with_history);
        let grants = self.reader.grants().await.map_err(failed)?;
        self.reader.close().await;
        let plain = name.replace(|one: char| !one.is_ascii_alphanumeric(), "-");
        let file = format!("{number}-{plain}.{}", if is_text { "sql" } else { "dump" });
        let (path, last, stamp) = (directory.join(&file), signature(stamp) + "\n", stamp.to_string());
        let mut target = create(&path)?;
        // The stamp may lie across two pieces, so each begins with `kept` bytes of the one before.
        let (mut sum, mut kept, mut has_stamp) = (Sum::default(), 0, !is_text);
        loop {
            target
                .write_all(&piece[kept..])
                .map_err(|error| unwritable(&path, &error))?;
            sum.add(&piece[kept..]);
            progress(piece.len() - kept);
            has_stamp = has_stamp || memmem::find(&piece, stamp.as_bytes()).is_some();
            kept = stamp.len().min(piece.len());
            piece.drain(..piece.len() - kept);
            if !read_more(&mut running, &mut piece).await? {
                break;
            }
        }
        if !has_stamp {
            return Err(running.failed(
                "has dumped another server or another moment; give the address of the primary server",
            ));
        }
        if is_text {
            self.before.check_unchanged(&name, self.database).await?;
            target
                .write_all(last.as_bytes())
                .map_err(|error| unwritable(&path, &error))?;
            sum.add(last.as_bytes());
        }
        Ok(Dumped {
            name,
            stored: sum.of(file),
            server: self.server,
            program: self.program.version,
            stamp,
            contents,
            grants,
        })
    }
}

/// What no snapshot of MySQL or MariaDB covers.
struct Schema {
    tables: Vec<String>,
    definitions: BTreeSet<String>,
}

impl Schema {
    async fn read(reader: &mut Reader) -> Result<Self, Failure> {
        Ok(Self {
            tables: reader.layout().await.map_err(failed)?,
            definitions: BTreeSet::from_iter(reader.definitions().await.map_err(failed)?),
        })
    }

    /// A new table alone does no harm, because nothing in the dump refers to it.
    async fn check_unchanged(&self, name: &str, database: &Database) -> Result<(), Failure> {
        // A server closes a connection that is idle for the hours of a dump.
        let mut reader = Reader::connect(name, database).await.map_err(failed)?;
        let now = Self::read(&mut reader).await?;
        reader.close().await;
        let tables = BTreeSet::from_iter(now.tables);
        let table = self.tables.iter().find(|one| !tables.contains(*one));
        let change = match (
            table,
            self.definitions.symmetric_difference(&now.definitions).next(),
        ) {
            (Some(table), _) => format!("the table or partition {table:?} was altered, replaced or dropped"),
            (None, Some(other)) => format!("{other:?} was created, altered or dropped"),
            (None, None) => return Ok(()),
        };
        Err(Failure::new(
            Exit::WrongState,
            "BACKUP_FAILED",
            format!("{name}: {change} during the dump; try again"),
        ))
    }
}

/// Creates a file that only its owner can read.
pub(super) fn create(path: &Path) -> Result<File, Failure> {
    let created = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path);
    created.map_err(|error| unwritable(path, &error))
}
