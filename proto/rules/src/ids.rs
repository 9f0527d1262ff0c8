//! Identifiers and units of time: lineages, incarnations, xids, transaction ids and names.
//!
//! They are plain values that come from outside; this crate only compares them.

use alloc::sync::Arc;
use core::cmp::Ordering;
use core::fmt;

/// The longest transaction id or participant name, in bytes.
pub const MAX_ID_BYTES: usize = 128;

/// Milliseconds on a monotonic clock, counted from the start of the process.
pub type Millis = u64;

/// Milliseconds since the Unix epoch on the wall clock.
pub type UnixMillis = u64;

/// The number of a log record, from 1, without gaps. A *position* is the LSN of the last forced record.
pub type Lsn = u64;

/// A random UUID made with a data directory: two logs never share one (section 1).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lineage(pub u128);

impl Lineage {
    /// The holder of a retired participant name. No log has this lineage, since lineages are random UUIDs.
    pub const NOBODY: Self = Self(0);

    /// The holder of an XA resource's name (section 17). It is "covenant-xa" in ASCII, which is no random UUID either.
    pub const RESOURCE: Self = Self(u128::from_be_bytes(*b"covenant-xa\0\0\0\0\0"));
}

impl fmt::Display for Lineage {
    /// Writes the canonical 8-4-4-4-12 form of the UUID.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let v = self.0;
        write!(
            f,
            "{:08x}-{:04x}-{:04x}-{:04x}-{:012x}",
            v >> 96,
            (v >> 80) & 0xffff,
            (v >> 64) & 0xffff,
            (v >> 48) & 0xffff,
            v & 0xffff_ffff_ffff
        )
    }
}

impl fmt::Debug for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0 >> 96)
    }
}

/// One start of a process on its log: a counter and 64 random bits.
///
/// Protocol order is the counter's alone: equal counters with other bits do not compare (section 1). The
/// derived `Ord` is for sorted containers only.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation {
    /// Rises at every start of a lineage: by one, or by more if starts may have been lost (S12).
    pub counter: u64,
    /// Random; tells two copies of one directory apart.
    pub bits: u64,
}

/// What a participant in doubt is told when a complete log has no record of its attempt (section 5).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum Presumption {
    /// Participants force and acknowledge a commit, and an abort needs neither.
    #[default]
    Abort,
    /// The coordinator forces the list of participants first. They force and acknowledge an abort, and a commit needs
    /// neither.
    Commit,
}

/// The upper half of the bits in every attempt that runs under presumed commit.
const PRESUMES_COMMIT: u64 = 0xc0c0_c0c0;

impl Incarnation {
    /// The incarnation that this start writes into its attempts under that presumption.
    ///
    /// The presumption is part of the xid so that no message or record can lose it, and no resource has to store it.
    #[must_use]
    pub fn presuming(self, presumption: Presumption) -> Self {
        match presumption {
            Presumption::Abort => self,
            Presumption::Commit => Self {
                bits: PRESUMES_COMMIT << 32 | self.bits & 0xffff_ffff,
                ..self
            },
        }
    }

    /// A coordinator's new start. Its random bits are changed if they happen to mean presumed commit.
    pub(crate) fn of_coordinator(counter: u64, bits: u64) -> Self {
        let bits = if bits >> 32 == PRESUMES_COMMIT {
            !bits
        } else {
            bits
        };
        Self { counter, bits }
    }
}

impl fmt::Debug for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.counter)
    }
}

/// One attempt of a transaction, never reused (S12).
///
/// The derived order (lineage, counter, bits, seq) is minting order within one lineage and presumption.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Xid {
    /// The coordinator log that minted it.
    pub lineage: Lineage,
    /// The coordinator start that minted it, [marked](Incarnation::presuming) with the presumption.
    pub incarnation: Incarnation,
    /// From 1 within one incarnation.
    pub seq: u64,
}

impl Xid {
    /// The presumption under which the attempt runs.
    #[must_use]
    #[inline]
    pub fn presumption(&self) -> Presumption {
        if self.incarnation.bits >> 32 == PRESUMES_COMMIT {
            Presumption::Commit
        } else {
            Presumption::Abort
        }
    }

    /// Whether the attempt runs under presumed commit.
    #[must_use]
    #[inline]
    pub fn presumes_commit(&self) -> bool {
        self.presumption() == Presumption::Commit
    }

    /// Whether this start of a coordinator minted the attempt.
    #[must_use]
    pub fn is_of_start(&self, start: Incarnation) -> bool {
        self.incarnation == start.presuming(self.presumption())
    }

    /// Whether the attempt lies below `floor` (section 6). Meaningful for the low-water mark's own lineage only.
    #[must_use]
    pub fn is_below(&self, floor: Floor) -> bool {
        (self.incarnation.counter, self.seq) < (floor.counter, floor.seq)
    }

    /// The attempt as stored in envelopes: 40 bytes, big-endian, with lineage, counter, bits and seq.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; 40] {
        let mut bytes = [0; 40];
        bytes[..16].copy_from_slice(&self.lineage.0.to_be_bytes());
        bytes[16..24].copy_from_slice(&self.incarnation.counter.to_be_bytes());
        bytes[24..32].copy_from_slice(&self.incarnation.bits.to_be_bytes());
        bytes[32..].copy_from_slice(&self.seq.to_be_bytes());
        bytes
    }

    /// The inverse of [`Xid::to_bytes`].
    #[must_use]
    pub fn from_bytes(bytes: &[u8; 40]) -> Self {
        let word = |at: usize| {
            let mut word = [0; 8];
            word.copy_from_slice(&bytes[at..at + 8]);
            u64::from_be_bytes(word)
        };
        Self {
            lineage: Lineage((u128::from(word(0)) << 64) | u128::from(word(8))),
            incarnation: Incarnation {
                counter: word(16),
                bits: word(24),
            },
            seq: word(32),
        }
    }
}

impl fmt::Display for Xid {
    /// Writes `lineage/counter.bits/seq`, the form in which people and logs see an attempt.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Incarnation { counter, bits } = self.incarnation;
        write!(f, "{}/{counter}.{bits:016x}/{}", self.lineage, self.seq)
    }
}

impl fmt::Debug for Xid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}/{:?}/{}", self.lineage, self.incarnation, self.seq)
    }
}

/// A participant's low-water mark: the lowest attempt for which a participant may still get a PREPARE or a COMMIT
/// that it has not acknowledged (section 6). One per participant and coordinator lineage; it only rises.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Floor {
    /// Incarnation counter of the attempt.
    pub counter: u64,
    /// Its number within the incarnation.
    pub seq: u64,
}

impl Floor {
    /// The lowest mark that this attempt lies below.
    #[must_use]
    pub fn above(xid: Xid) -> Self {
        Self {
            counter: xid.incarnation.counter,
            seq: xid.seq.saturating_add(1),
        }
    }
}

/// Why a transaction id or a name was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IdError {
    /// It has no characters.
    Empty,
    /// It has this many bytes, more than [`MAX_ID_BYTES`].
    TooLong(usize),
    /// The byte at this offset is not allowed.
    BadByte(usize),
}

impl fmt::Display for IdError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => write!(
                f,
                "it is empty; give 1 to {MAX_ID_BYTES} printable ASCII characters"
            ),
            Self::TooLong(len) => {
                write!(f, "it has {len} bytes; the bound MAX_ID_BYTES is {MAX_ID_BYTES}")
            }
            Self::BadByte(at) => write!(
                f,
                "the byte at offset {at} is not allowed; ids are printable ASCII, and names have no space and no '/'"
            ),
        }
    }
}

impl core::error::Error for IdError {}

fn check(text: &str, allowed: impl Fn(u8) -> bool) -> Result<(), IdError> {
    if text.is_empty() {
        return Err(IdError::Empty);
    }
    if text.len() > MAX_ID_BYTES {
        return Err(IdError::TooLong(text.len()));
    }
    match text.bytes().position(|byte| !allowed(byte)) {
        Some(at) => Err(IdError::BadByte(at)),
        None => Ok(()),
    }
}

macro_rules! text_id {
    ($(#[$doc:meta])* $type:ident, $allowed:expr) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, Hash)]
        pub struct $type(Arc<str>);

        impl Ord for $type {
            /// Compares the texts. Clones share one allocation, so equal pointers skip the comparison.
            fn cmp(&self, other: &Self) -> Ordering {
                if Arc::ptr_eq(&self.0, &other.0) {
                    Ordering::Equal
                } else {
                    self.0.cmp(&other.0)
                }
            }
        }

        impl PartialOrd for $type {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl $type {
            /// Checks the text's length and characters, and copies it.
            ///
            /// # Errors
            /// [`IdError`] names what is wrong and the bound.
            pub fn new(text: &str) -> Result<Self, IdError> {
                check(text, $allowed)?;
                Ok(Self(Arc::from(text)))
            }

            /// The text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }

        impl fmt::Debug for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }
    };
}

text_id!(
    /// What the caller calls its transaction: its idempotency key. 1 to 128 printable ASCII characters.
    TransactionId,
    |byte| (0x20..=0x7e).contains(&byte)
);
text_id!(
    /// The name under which a participant joins. 1 to 128 printable ASCII characters, no space, no `/`.
    Name,
    |byte| (0x21..=0x7e).contains(&byte) && byte != b'/'
);

impl Name {
    /// Sorts before every valid name, to start a range over all names.
    pub(crate) fn lowest() -> Self {
        Self(Arc::from(""))
    }
}
