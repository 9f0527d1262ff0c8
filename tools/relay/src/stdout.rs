//! Writes events to stdout as JSON lines.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::{Arc, OnceLock};

use covenant_proto::v1::CommittedEvent;

use crate::cloudevents::structured;
use crate::{Sink, Undelivered};

/// A sink that writes to stdout. An event is confirmed when a pipe has taken its line, or a file has it on disk.
pub struct StdoutSink {
    out: Arc<File>,
    is_file: bool,
    source: String,
    /// The first failed write. It may have left half a line, so nothing is written after it.
    failed: OnceLock<io::Error>,
}

impl StdoutSink {
    /// `source` is the events' `source` attribute.
    ///
    /// # Errors
    /// If stdout is closed or /dev/null. Rust's runtime replaces a closed stdout with /dev/null.
    pub fn new(source: String) -> Result<Self, String> {
        let unusable = |error| format!("stdout cannot be used: {error}");
        let out = File::from(io::stdout().as_fd().try_clone_to_owned().map_err(unusable)?);
        let kind = out.metadata().map_err(unusable)?;
        if std::fs::metadata("/dev/null").is_ok_and(|null| null.rdev() == kind.rdev()) {
            return Err(
                "stdout is closed or /dev/null, so the events would be lost; give a file or a pipe".into(),
            );
        }
        // End a half line left by a kill or a full disk, or it would corrupt the next event. Stdout is write-only.
        let mut last = *b"\n";
        if kind.is_file() && kind.len() > 0 {
            let read =
                File::open("/proc/self/fd/1").and_then(|file| file.read_exact_at(&mut last, kind.len() - 1));
            if read.is_err() || last != *b"\n" {
                (&out).write_all(b"\n").map_err(unusable)?;
            }
        }
        Ok(Self {
            out: Arc::new(out),
            is_file: kind.is_file(),
            source,
            failed: OnceLock::new(),
        })
    }

    async fn write(&self, events: &[&CommittedEvent]) -> Result<(), &io::Error> {
        self.failed.get().map_or(Ok(()), Err)?;
        let lines: String = events
            .iter()
            .map(|event| structured(event, &self.source) + "\n")
            .collect();
        let (mut out, is_file) = (Arc::clone(&self.out), self.is_file);
        let written = tokio::task::spawn_blocking(move || {
            out.write_all(lines.as_bytes())?;
            if is_file { out.sync_data() } else { Ok(()) }
        });
        let written = written.await.unwrap_or_else(|error| Err(error.into()));
        written.map_err(|error| self.failed.get_or_init(|| error))
    }
}

impl Sink for StdoutSink {
    async fn deliver(&self, event: &CommittedEvent) -> Result<(), Undelivered> {
        self.write(&[event]).await.map_err(|error| {
            Undelivered::Closed(format!(
                "cannot write to stdout: {error}; the next start sends the unwritten events"
            ))
        })
    }

    async fn deliver_many(&self, events: &[&CommittedEvent]) -> Option<usize> {
        self.write(events).await.ok().map(|()| events.len())
    }
}
