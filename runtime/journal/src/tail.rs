//! Checks, before sled opens its log, that sled would find the log's end. It also saves the end of a corrupt log.
//!
//! sled takes the highest *stable LSN* in any segment header, and expects every segment from the one with that LSN to
//! the last. It treats everything after a missing segment as torn and drops it, up to the whole log. That is right
//! after a power cut. But a segment just before the last may have been freed because it held no live data, and then
//! durable records would be lost.
//!
//! A snapshot moves the start of the expected range up to its own LSN. If the log ends exactly at a segment's end, that
//! is the next segment's LSN. So a start checks first, keeps the snapshot that the log needs, and refuses if none fits.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// sled's segment size, which the journal leaves at its default.
const SEGMENT_BYTES: i64 = 512 * 1024;

/// A segment's header: CRC-32, LSN, highest stable LSN, each field XORed.
const HEADER_BYTES: usize = 20;
const LSN_MASK: i64 = 0x7FFF_FFFF_FFFF_FFFF;

/// The segment headers of a log file, as a map from each segment's LSN to its highest stable LSN.
pub(crate) struct Tail {
    segments: BTreeMap<i64, i64>,
}

impl Tail {
    /// Reads every segment header. Like sled, it ignores those with a bad checksum.
    pub(crate) fn read(file: &File) -> io::Result<Self> {
        let segments = headers(file)?.into_keys().collect();
        Ok(Self { segments })
    }

    #[cfg(test)]
    pub(crate) fn segments(&self) -> usize {
        self.segments.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    /// Whether sled finds the last segment when it starts from this LSN: 0, or that of a snapshot.
    pub(crate) fn is_whole_from(&self, lsn: i64) -> bool {
        let from = lsn / SEGMENT_BYTES * SEGMENT_BYTES;
        let later = self.segments.range(from..);
        let stable = later.map(|(_, stable)| *stable).fold(from, i64::max);
        let lowest = stable.max(0) / SEGMENT_BYTES * SEGMENT_BYTES;
        match self.segments.last_key_value() {
            Some((last, _)) if *last >= lowest => {
                let expected = (last - lowest) / SEGMENT_BYTES + 1;
                self.segments.range(lowest..).count() as i64 == expected
            }
            // If the log ends exactly at a segment's end, its snapshot names the next segment, which sled creates
            // later.
            Some((last, _)) => lsn == last + SEGMENT_BYTES,
            None => false,
        }
    }
}

/// The file offset of each segment, keyed by its header's LSN and stable LSN.
fn headers(file: &File) -> io::Result<BTreeMap<(i64, i64), u64>> {
    let last = file.metadata()?.len().saturating_sub(HEADER_BYTES as u64 - 1);
    let mut found = BTreeMap::new();
    for at in (0..last).step_by(SEGMENT_BYTES as usize) {
        let mut header = [0; HEADER_BYTES];
        file.read_exact_at(&mut header, at)?;
        found.extend(parse(&header).map(|header| (header, at)));
    }
    Ok(found)
}

/// The name prefix of the files that [`TailCopy::save`] writes.
pub(crate) const SAVED_TAIL_PREFIX: &str = "damaged-tail.";

/// How many of the newest segments a [`TailCopy`] holds.
const SAVED_SEGMENTS: usize = 4;

/// The newest segments as they were before the open. sled overwrites what follows a corrupt byte in them, and they hold
/// the decisions that an operator needs most.
pub(crate) struct TailCopy(Vec<u8>);

impl TailCopy {
    pub(crate) fn read(file: &File) -> io::Result<Self> {
        let (length, mut bytes) = (file.metadata()?.len(), Vec::new());
        for at in headers(file)?.into_values().rev().take(SAVED_SEGMENTS).rev() {
            let mut segment = vec![0; (length - at).min(SEGMENT_BYTES as u64) as usize];
            file.read_exact_at(&mut segment, at)?;
            bytes.append(&mut segment);
        }
        Ok(Self(bytes))
    }

    /// Saves the copy beside the log, named after the last forced LSN. An existing file is kept, because later starts
    /// see less.
    pub(crate) fn save(&self, directory: &Path, forced: u64) {
        let path = directory.join(format!("{SAVED_TAIL_PREFIX}{forced}"));
        let write = |mut file: File| file.write_all(&self.0).and_then(|()| file.sync_all());
        if let Err(error) = File::create_new(&path).and_then(write)
            && error.kind() != io::ErrorKind::AlreadyExists
        {
            tracing::warn!(path = %path.display(), %error, "the end of the corrupt log was not saved");
        }
    }
}

fn parse(header: &[u8; HEADER_BYTES]) -> Option<(i64, i64)> {
    let word = |at: usize| {
        let mut word = [0; 8];
        word.copy_from_slice(&header[at..at + 8]);
        i64::from_le_bytes(word) ^ LSN_MASK
    };
    let stored = u32::from_le_bytes([header[0], header[1], header[2], header[3]]) ^ u32::MAX;
    (crc32fast::hash(&header[4..]) == stored).then(|| (word(4), word(12)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tail(segments: &[(i64, i64)]) -> Tail {
        let at = |(number, stable): &(i64, i64)| (number * SEGMENT_BYTES, *stable);
        Tail {
            segments: segments.iter().map(at).collect(),
        }
    }

    #[test]
    fn a_log_without_a_hole_behind_its_stable_lsn_is_whole() {
        assert!(tail(&[(0, -1)]).is_whole_from(0));
        assert!(tail(&[(3, 0), (7, 3 * SEGMENT_BYTES), (8, 7 * SEGMENT_BYTES + 9)]).is_whole_from(0));
    }

    /// Segment 155 was freed, but the last one, 156, names it as stable. Without a snapshot sled would drop everything.
    #[test]
    fn a_freed_segment_before_the_last_needs_the_snapshot() {
        let freed = tail(&[
            (3, 0),
            (150, 140 * SEGMENT_BYTES),
            (156, 155 * SEGMENT_BYTES + 77),
        ]);
        assert!(!freed.is_whole_from(0));
        assert!(freed.is_whole_from(156 * SEGMENT_BYTES + 100));
        assert!(!freed.is_whole_from(150 * SEGMENT_BYTES + 100));
    }

    /// sled makes the segment that such a snapshot names when it first writes there.
    #[test]
    fn the_snapshot_of_a_log_that_ends_with_a_segment_is_just_behind_it() {
        let full = tail(&[(3, 0), (5, 4 * SEGMENT_BYTES + 77)]);
        assert!(!full.is_whole_from(0));
        assert!(full.is_whole_from(6 * SEGMENT_BYTES));
        assert!(!full.is_whole_from(6 * SEGMENT_BYTES + 20) && !full.is_whole_from(7 * SEGMENT_BYTES));
    }

    #[test]
    fn a_hole_between_the_stable_segment_and_the_last_is_found() {
        assert!(!tail(&[(7, 0), (9, 7 * SEGMENT_BYTES)]).is_whole_from(0));
        assert!(tail(&[]).is_empty() && !tail(&[]).is_whole_from(0));
    }
}
