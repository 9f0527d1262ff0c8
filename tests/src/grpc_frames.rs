//! Extracts gRPC messages from the bytes that one side of an HTTP/2 connection wrote.
//!
//! It reads only DATA frames, so no header needs decoding. It does not support compression, which Covenant does not
//! use.

use std::collections::BTreeMap;

/// The client's connection preface.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

const FRAME_HEADER_BYTES: usize = 9;
const MESSAGE_HEADER_BYTES: usize = 5;
const DATA: u8 = 0;
const PADDED: u8 = 8;

/// One message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Framed {
    /// The message, without its header.
    pub bytes: Vec<u8>,
    /// The offset in the written bytes at which the frame that completes the message ends.
    pub last: usize,
}

/// The messages of all streams, in order of completion. Incomplete ones are left out.
pub fn messages(written: &[u8]) -> Vec<Framed> {
    let mut streams: BTreeMap<u32, Vec<u8>> = BTreeMap::new();
    let mut found = Vec::new();
    let mut at = if written.starts_with(PREFACE) {
        PREFACE.len()
    } else {
        0
    };
    while let Some(header) = written.get(at..at + FRAME_HEADER_BYTES) {
        let length = usize::from(header[0]) << 16 | usize::from(header[1]) << 8 | usize::from(header[2]);
        let (kind, flags) = (header[3], header[4]);
        let stream = u32::from_be_bytes([header[5] & 0x7f, header[6], header[7], header[8]]);
        at += FRAME_HEADER_BYTES;
        let Some(mut payload) = written.get(at..at + length) else {
            break;
        };
        at += length;
        if kind != DATA {
            continue;
        }
        if flags & PADDED != 0 {
            let padding = usize::from(payload[0]);
            payload = &payload[1..payload.len() - padding];
        }
        let waiting = streams.entry(stream).or_default();
        waiting.extend_from_slice(payload);
        while let Some(bytes) = take_message(waiting) {
            found.push(Framed { bytes, last: at - 1 });
        }
    }
    found
}

fn take_message(waiting: &mut Vec<u8>) -> Option<Vec<u8>> {
    let header = waiting.get(..MESSAGE_HEADER_BYTES)?;
    let length = u32::from_be_bytes([header[1], header[2], header[3], header[4]]) as usize;
    let end = MESSAGE_HEADER_BYTES + length;
    if waiting.len() < end {
        return None;
    }
    let message = waiting[MESSAGE_HEADER_BYTES..end].to_vec();
    waiting.drain(..end);
    Some(message)
}
