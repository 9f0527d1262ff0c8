//! Writes and reads single protobuf fields, for hot paths on which a generated message costs too much.
//!
//! As in proto3, a field that is 0 or empty is left out. Field numbers must be below 16.

use prost::Message;

const VARINT: u8 = 0;
const FIXED64: u8 = 1;
/// The wire type of `bytes`, `string`, and messages.
pub(crate) const LENGTH_DELIMITED: u8 = 2;

/// `bytes`, `string`, or an encoded message.
#[inline]
pub fn put_bytes(buffer: &mut Vec<u8>, field: u8, bytes: &[u8]) {
    if !bytes.is_empty() {
        buffer.push(field << 3 | LENGTH_DELIMITED);
        put_varint(buffer, bytes.len() as u64);
        buffer.extend_from_slice(bytes);
    }
}

/// A message, written even if it is empty.
#[inline]
pub(crate) fn put_message(buffer: &mut Vec<u8>, field: u8, message: &impl Message) {
    buffer.push(field << 3 | LENGTH_DELIMITED);
    put_varint(buffer, message.encoded_len() as u64);
    buffer.extend(message.encode_to_vec());
}

/// A message whose fields `write` appends, written even if it is empty.
#[inline]
pub(crate) fn put_nested(buffer: &mut Vec<u8>, field: u8, write: impl FnOnce(&mut Vec<u8>)) {
    // The length nearly always fits the one byte reserved for it.
    buffer.extend_from_slice(&[field << 3 | LENGTH_DELIMITED, 0]);
    let start = buffer.len();
    write(buffer);
    let length = buffer.len() - start;
    if length < 0x80 {
        buffer[start - 1] = length as u8;
    } else {
        let mut prefix = Vec::new();
        put_varint(&mut prefix, length as u64);
        buffer.splice(start - 1..start, prefix);
    }
}

/// `uint64`.
#[inline]
pub fn put_number(buffer: &mut Vec<u8>, field: u8, number: u64) {
    if number != 0 {
        put_optional(buffer, field, Some(number));
    }
}

/// `sint64`.
#[inline]
pub fn put_signed(buffer: &mut Vec<u8>, field: u8, number: i64) {
    put_number(buffer, field, (number << 1 ^ number >> 63) as u64);
}

/// `optional uint64`, written even if it is 0.
#[inline]
pub fn put_optional(buffer: &mut Vec<u8>, field: u8, number: Option<u64>) {
    if let Some(number) = number {
        buffer.push(field << 3 | VARINT);
        put_varint(buffer, number);
    }
}

/// `fixed64`, written even if it is 0.
#[inline]
pub(crate) fn put_fixed64(buffer: &mut Vec<u8>, field: u8, number: u64) {
    buffer.push(field << 3 | FIXED64);
    buffer.extend_from_slice(&number.to_le_bytes());
}

/// A varint without a field key.
#[inline]
pub(crate) fn put_varint(buffer: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        buffer.push(number as u8 | 0x80);
        number >>= 7;
    }
    buffer.push(number as u8);
}

/// Reads a message field by field, in ascending field order, as this module writes them.
///
/// A missing field reads as 0 or empty. `None` means that the bytes are truncated or were written in another way. They
/// may still be valid protobuf, which the generated type can read.
pub struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    /// Starts before the first field.
    #[must_use]
    pub fn of(message: &'a [u8]) -> Self {
        Self(message)
    }

    fn has(&mut self, key: u8) -> bool {
        let found = self.0.first() == Some(&key);
        self.0 = &self.0[usize::from(found)..];
        found
    }

    fn take(&mut self, length: u64) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(usize::try_from(length).ok()?)?;
        self.0 = rest;
        Some(taken)
    }

    fn varint(&mut self) -> Option<u64> {
        let mut number = 0;
        // Nine bytes have 63 bits: more than any length, time or count that is written here.
        for shift in (0..63).step_by(7) {
            let (byte, rest) = self.0.split_first()?;
            self.0 = rest;
            number |= u64::from(byte & 0x7F) << shift;
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }

    /// `bytes`, `string`, or an encoded message.
    #[inline]
    pub fn bytes(&mut self, field: u8) -> Option<&'a [u8]> {
        if !self.has(field << 3 | LENGTH_DELIMITED) {
            return Some(&[]);
        }
        let length = self.varint()?;
        self.take(length)
    }

    /// `uint64`, or the number of an enumeration.
    #[inline]
    pub fn number(&mut self, field: u8) -> Option<u64> {
        if self.has(field << 3 | VARINT) {
            self.varint()
        } else {
            Some(0)
        }
    }

    /// `sint64`.
    #[inline]
    pub fn signed(&mut self, field: u8) -> Option<i64> {
        let number = self.number(field)?;
        Some((number >> 1).cast_signed() ^ -(number & 1).cast_signed())
    }

    /// `fixed64`.
    #[inline]
    pub(crate) fn fixed64(&mut self, field: u8) -> Option<u64> {
        if self.has(field << 3 | FIXED64) {
            Some(u64::from_le_bytes(*self.take(8)?.first_chunk()?))
        } else {
            Some(0)
        }
    }

    /// Skips the remaining fields; `None` if one is malformed or numbered `last` or lower.
    #[inline]
    pub fn end(mut self, last: u8) -> Option<()> {
        while let Some(&key) = self.0.first() {
            // A longer key belongs to a field above 15.
            if key >> 3 <= last || key & 0x80 != 0 {
                return None;
            }
            self.0 = &self.0[1..];
            match key & 7 {
                VARINT => drop(self.varint()?),
                FIXED64 => drop(self.take(8)?),
                LENGTH_DELIMITED => {
                    let length = self.varint()?;
                    self.take(length)?;
                }
                _ => return None,
            }
        }
        Some(())
    }
}
