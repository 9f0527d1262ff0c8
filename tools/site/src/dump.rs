//! Dumps one database from the snapshot of a hold.
//!
//! PostgreSQL hands its snapshot to `pg_dump` after the hold. The other programs open their own, so the hold waits for
//! them, and their output must have the stamp.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use covenant_database::Database;
use covenant_database::snapshot::{Reader, Server, signature};
use covenant_kit::exit::Failure;
use memchr::memmem;

use crate::databases::failed;
use crate::log_file::unwritable;
use crate::manifest::{Dumped, Sum};
use crate::programs::{Job, Label, Product, Program, Running, connect};
use crate::{mysql, postgres};

/// A database to dump.
pub(crate) struct Source<'a> {
    database: &'a Database,
    reader: Reader,
    server: Server,
    program: Program,
    /// MariaDB's program dumps the history of all tables or of none, and fails at one that is versioned by transaction.
    with_history: bool,
    options: String,
    before: mysql::Schema,
}

/// A snapshot that is open, with its stamp.
pub(crate) enum Opened {
    Exported(i64, String),
    /// With the program's output so far.
    Dumping(i64, Box<Running>, Vec<u8>),
}

impl<'a> Source<'a> {
    pub(crate) async fn connect(
        name: &str,
        database: &'a Database,
        left_out: &[String],
    ) -> Result<Self, Failure> {
        let mut reader = connect(name, database).await?;
        let server = reader.server().await.map_err(failed)?;
        reader.check_sees_all().await.map_err(failed)?;
        mysql::refuse_schemas_beside(&mut reader, &server.database, left_out).await?;
        let product = Product::of(&server.product);
        let program = Program::find(Job::Dump, product, &server.version)?;
        let before = mysql::Schema::read(&mut reader).await?;
        let with_history = !reader.versions_by_transaction().await.map_err(failed)?;
        let options = match product {
            Product::Postgres => {
                postgres::warn_if_newer(name, &program, &server);
                postgres::dump_options(&mut reader).await?
            }
            _ => mysql::dump_options(product, with_history),
        };
        Ok(Self {
            database,
            reader,
            server,
            program,
            with_history,
            options,
            before,
        })
    }

    fn start(&self, more: &str) -> Result<Running, Failure> {
        let (code, name) = ("BACKUP_FAILED", self.reader.name());
        let options = format!("{} {more}", self.options);
        self.program.start(Label { code, name }, self.database, &options)
    }

    /// The part for which commits wait. A program gets until the hold's end to open its snapshot.
    pub(crate) async fn open(&mut self, stamp: i64, until: tokio::time::Instant) -> Result<Opened, Failure> {
        self.reader.begin(stamp).await.map_err(failed)?;
        if let Some(id) = self.reader.export().await.map_err(failed)? {
            return Ok(Opened::Exported(stamp, id));
        }
        let mut running = self.start("")?;
        let output = mysql::await_snapshot(&mut running, until).await?;
        Ok(Opened::Dumping(stamp, running.into(), output))
    }

    /// Writes the dump as the file with this number. `progress` gets the size of each piece.
    pub(crate) async fn dump(
        mut self,
        opened: Opened,
        directory: &Path,
        number: usize,
        progress: impl Fn(usize),
    ) -> Result<Dumped, Failure> {
        let is_text = matches!(opened, Opened::Dumping(..));
        let (stamp, mut running, mut piece) = match opened {
            Opened::Dumping(stamp, running, output) => (stamp, *running, output),
            Opened::Exported(stamp, id) => {
                let mut running = self.start(&format!("--format=custom --snapshot={id}"))?;
                let mut output = Vec::new();
                if !running.read_more(&mut output).await? {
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
        let (mut target, unwritable) = (create(&path)?, |error| unwritable(&path, &error));
        // The stamp may lie across two pieces, so each begins with `kept` bytes of the one before.
        let (mut sum, mut kept, mut has_stamp) = (Sum::default(), 0, !is_text);
        loop {
            target.write_all(&piece[kept..]).map_err(unwritable)?;
            sum.add(&piece[kept..]);
            progress(piece.len() - kept);
            has_stamp = has_stamp || memmem::find(&piece, stamp.as_bytes()).is_some();
            kept = stamp.len().min(piece.len());
            piece.drain(..piece.len() - kept);
            if !running.read_more(&mut piece).await? {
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
            target.write_all(last.as_bytes()).map_err(unwritable)?;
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

/// Creates a file that only its owner can read.
pub(crate) fn create(path: &Path) -> Result<File, Failure> {
    let created = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path);
    created.map_err(|error| unwritable(path, &error))
}
