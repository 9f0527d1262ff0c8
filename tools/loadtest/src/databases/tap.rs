//! Counts the statements and round trips that pass through a Unix socket to PostgreSQL, MariaDB or MySQL.
//!
//! It holds every answer back for a moment, as a network does. So a request that comes before the answer has not waited for
//! it, and belongs to the same round trip.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;

const DELAY: Duration = Duration::from_millis(2);

#[derive(Clone, Copy)]
pub(super) enum Protocol {
    Postgres,
    MySql,
}

/// Statements, and round trips.
type Counts = [AtomicU64; 2];

/// It passes connections on until it is dropped.
pub(super) struct Tap {
    /// The URL that leads through it.
    pub(super) url: String,
    counts: Arc<Counts>,
    _task: JoinSet<()>,
    _directory: TempDir,
}

impl Tap {
    /// The URL must name the socket's directory.
    pub(super) fn start(protocol: Protocol, url: &str, socket: PathBuf) -> io::Result<Self> {
        let directory = (tempfile::Builder::new().prefix("covenant-tap-"))
            .permissions(PermissionsExt::from_mode(0o700))
            .tempdir()?;
        let listener = UnixListener::bind(directory.path().join(socket.file_name().unwrap_or_default()))?;
        let [from, to] = [socket.parent(), Some(directory.path())]
            .map(|path| path.and_then(Path::to_str).unwrap_or_default().to_owned());
        let (counts, mut task) = (Arc::new(Counts::default()), JoinSet::new());
        let shared = counts.clone();
        task.spawn(async move {
            let mut lines = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                lines.spawn(pass_on(protocol, client, socket.clone(), shared.clone()));
            }
        });
        Ok(Self {
            url: url.replace(&from, &to),
            counts,
            _task: task,
            _directory: directory,
        })
    }

    pub(super) fn reset(&self) {
        self.counts.iter().for_each(|count| count.store(0, SeqCst));
    }

    /// The statements and the round trips since the reset.
    pub(super) fn counts(&self) -> [u64; 2] {
        self.counts.each_ref().map(|count| count.load(SeqCst))
    }
}

async fn pass_on(
    protocol: Protocol,
    mut client: UnixStream,
    to: PathBuf,
    counts: Arc<Counts>,
) -> io::Result<()> {
    let (mut server, is_answered) = (UnixStream::connect(to).await?, AtomicBool::new(true));
    let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
    tokio::select! {
        ended = requests(protocol, from_client, to_server, &is_answered, &counts) => ended,
        ended = answers(from_server, to_client, &is_answered) => ended,
    }
}

async fn requests(
    protocol: Protocol,
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    is_answered: &AtomicBool,
    [statements, round_trips]: &Counts,
) -> io::Result<()> {
    let mut bytes = Vec::new();
    while from.read_buf(&mut bytes).await? > 0 {
        round_trips.fetch_add(is_answered.swap(false, SeqCst).into(), SeqCst);
        while let Some((length, count)) = protocol.message(&bytes) {
            statements.fetch_add(count, SeqCst);
            to.write_all(&bytes[..length]).await?;
            bytes.drain(..length);
        }
    }
    Ok(())
}

async fn answers(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, is_answered: &AtomicBool) -> io::Result<()> {
    let mut bytes = Vec::with_capacity(1 << 16);
    while from.read_buf(&mut bytes).await? > 0 {
        tokio::time::sleep(DELAY).await;
        while from.try_read_buf(&mut bytes).is_ok_and(|length| length > 0) {}
        is_answered.store(true, SeqCst);
        to.write_all(&bytes).await?;
        bytes.clear();
    }
    Ok(())
}

impl Protocol {
    /// The length of the client's first message and the statements that it runs, once it is complete.
    fn message(self, bytes: &[u8]) -> Option<(usize, u64)> {
        let length = match (self, *bytes.first_chunk()?) {
            // The messages before the login have no type.
            (Self::Postgres, [0, a, b, c, _]) => u32::from_be_bytes([0, a, b, c]),
            (Self::Postgres, [_, length @ ..]) => u32::from_be_bytes(length) + 1,
            (Self::MySql, [a, b, c, ..]) => u32::from_le_bytes([a, b, c, 0]) + 4,
        };
        let message = bytes.get(..length as usize)?;
        let count = match (self, message) {
            // Query and COM_QUERY. No statement of the benchmark has a semicolon in a literal.
            (Self::Postgres, [b'Q', _, _, _, _, text @ ..])
            | (Self::MySql, [_, _, _, 0, 0x03, text @ ..]) => {
                let statements = text.split(|byte| *byte == b';');
                statements
                    .filter(|one| one.iter().any(u8::is_ascii_alphabetic))
                    .count()
            }
            // Execute and COM_STMT_EXECUTE.
            (Self::Postgres, [b'E', ..]) | (Self::MySql, [_, _, _, 0, 0x17, ..]) => 1,
            _ => 0,
        };
        Some((message.len(), count as u64))
    }
}
