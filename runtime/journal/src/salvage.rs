//! Finds records in a corrupt log file by their checksums, without sled.
//!
//! They come in the order of the file, not of the log, and include records that a checkpoint dropped long ago. A record that
//! crosses the end of a stored value (4 KiB) is found without its payload, or not at all.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use crate::archive::find_block;
use crate::envelope::{self, Damaged, Envelope};
use crate::error::Error;
use crate::files::{LOG_FILE, names};
use crate::limits::MAX_RECORD_BYTES;
use crate::tail::SAVED_TAIL_PREFIX;

/// Bytes of the log file that are read at a time.
const WINDOW_BYTES: usize = 1024 * 1024;

/// A record found in the log file, with its offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Salvaged {
    /// Its byte offset. Saved tails count as if they were appended to the log file.
    pub position: u64,
    /// The record, or only its head if the payload is corrupt.
    pub record: Result<Envelope, Damaged>,
}

/// Iterates over the records in a data directory's log file and saved tails, skipping duplicates. It writes nothing.
pub struct Salvage {
    files: Box<dyn Read + Send + Sync>,
    window: Vec<u8>,
    /// The position of the window in the file.
    start: u64,
    /// Where to look next in the window.
    at: usize,
    ended: bool,
    seen: HashSet<u64>,
}

impl Salvage {
    /// # Errors
    /// [`Error::Io`] if there is no log file.
    pub fn of(path: &Path) -> Result<Self, Error> {
        let open = |name: &str| File::open(path.join(name)).map_err(Error::io("open", &path.join(name)));
        let mut files: Box<dyn Read + Send + Sync> = Box::new(open(LOG_FILE)?);
        for name in names(path)?
            .iter()
            .filter(|name| name.starts_with(SAVED_TAIL_PREFIX))
        {
            files = Box::new(files.chain(open(name)?));
        }
        Ok(Self {
            files,
            window: Vec::new(),
            start: 0,
            at: 0,
            ended: false,
            seen: HashSet::new(),
        })
    }

    /// Looks for archive items instead of records. An item may come several times.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn archive(mut self, mut take: impl FnMut(&[u8])) -> io::Result<()> {
        let mut find = |bytes: &[u8], _| Some((find_block(bytes, &mut take)?, ()));
        while self.search(&mut find)?.is_some() {}
        Ok(())
    }

    /// Tries `find` at each position from here on, and moves past the length of what it finds.
    fn search<T>(&mut self, mut find: impl FnMut(&[u8], u64) -> Option<(usize, T)>) -> io::Result<Option<T>> {
        loop {
            // Keep twice the largest record in the window, so that a head and its payload always fit.
            if !self.ended && self.window.len() - self.at <= 2 * MAX_RECORD_BYTES {
                self.window.drain(..self.at);
                self.start += self.at as u64;
                // Set `ended` first, so that a read error also ends the search.
                (self.at, self.ended) = (0, true);
                let mut next = (&mut self.files).take(WINDOW_BYTES as u64);
                self.ended = next.read_to_end(&mut self.window)? < WINDOW_BYTES;
            }
            if self.at >= self.window.len() {
                return Ok(None);
            }
            if let Some((len, found)) = find(&self.window[self.at..], self.start + self.at as u64) {
                self.at += len;
                return Ok(Some(found));
            }
            self.at += 1;
        }
    }
}

impl Iterator for Salvage {
    type Item = io::Result<Salvaged>;

    fn next(&mut self) -> Option<Self::Item> {
        let find = |bytes: &[u8], position| {
            let (len, content, record) = envelope::find(bytes)?;
            Some((len, (content, Salvaged { position, record })))
        };
        loop {
            match self.search(find).transpose()? {
                // sled writes a page again when a neighbour changes.
                Ok((content, _)) if !self.seen.insert(content) => {}
                found => return Some(found.map(|(_, record)| record)),
            }
        }
    }
}
