//! Parses the strace output of one process into its system calls and the gRPC messages that it sent.
//!
//! A call has two line numbers, where it began and where it ended: with threads, strace may split it into two lines. "A
//! is before B" means that A had ended when B began. It expects the output of `strace -f -yy -xx -s BIG`.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::grpc_frames;

/// The wrapper command that traces a server into the file `into`. `-D` keeps the server the direct child, so that
/// signals and its exit status work as usual.
pub fn strace(into: &Path) -> Vec<String> {
    let calls = "trace=openat,open,flock,fcntl,unlink,unlinkat,rename,renameat2,fadvise64,preadv2,read,pread64,mmap,write,writev,\
                 pwrite64,pwritev,pwritev2,sendto,sendmsg,fsync,fdatasync,sync_file_range,ftruncate,fallocate,close";
    let line = format!("strace -D -f -yy -xx -s 4194304 -e {calls} -o");
    let words = line.split(' ').map(str::to_owned);
    words.chain([into.display().to_string(), "--".into()]).collect()
}

/// Whether the trace is complete, that is, it records the exit of this process.
pub fn has_ended(text: &str, process: u32) -> bool {
    let process = process.to_string();
    // The exit line is near the end, and short process ids are padded.
    text.lines().rev().take(1_000).any(|line| {
        let mut words = line.split_whitespace();
        words.next() == Some(&process) && words.next() == Some("+++")
    })
}

/// One system call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Call {
    /// Its name.
    pub name: String,
    /// The file or socket of its first descriptor; else the path that it names; else empty.
    pub on: String,
    /// The data passed, cut to the length that the call returned. Paths are not included.
    pub data: Vec<u8>,
    /// All its arguments, as strace writes them.
    pub arguments: String,
    /// What it returned; negative for an error.
    pub result: i64,
    /// The line on which it began.
    pub began: usize,
    /// The line on which it ended.
    pub ended: usize,
}

/// A gRPC message that left through a socket.
#[derive(Clone, Debug)]
pub struct Sent {
    /// The socket.
    pub socket: String,
    /// The message.
    pub bytes: Vec<u8>,
    /// Where the call that wrote its last byte began.
    pub began: usize,
}

/// All calls, in the order in which they began.
#[derive(Clone, Debug, Default)]
pub struct Trace {
    /// The calls.
    pub calls: Vec<Call>,
}

impl Trace {
    /// Reads what strace wrote. Lines about signals and exits are left out, and so are calls that never ended.
    pub fn parse(text: &str) -> Result<Self> {
        let mut begun: BTreeMap<&str, (usize, String)> = BTreeMap::new();
        let mut calls = Vec::new();
        for (place, line) in text.lines().enumerate() {
            let Some((thread, rest)) = line.split_once(char::is_whitespace) else {
                continue;
            };
            let rest = rest.trim_start();
            if let Some(part) = rest.strip_suffix("<unfinished ...>") {
                begun.insert(thread, (place, part.to_owned()));
            } else if let Some(resumed) = rest.strip_prefix("<... ") {
                let (_, part) = resumed.split_once("resumed>").context("a call resumes")?;
                let before = begun.remove(thread);
                let (began, head) = before.with_context(|| format!("line {place}: nothing to resume"))?;
                calls.extend(call(&format!("{head}{part}"), began, place));
            } else {
                calls.extend(call(rest, place, place));
            }
        }
        calls.sort_by_key(|call| call.began);
        Ok(Self { calls })
    }

    /// A copy without the calls of these names, as if the program had left them out.
    pub fn without(&self, names: &[&str]) -> Self {
        let kept = self
            .calls
            .iter()
            .filter(|call| !names.contains(&call.name.as_str()));
        Self {
            calls: kept.cloned().collect(),
        }
    }

    /// The successful calls with one of these names, on a file or socket whose name ends with `end`.
    pub fn on<'a>(&'a self, names: &'a [&str], end: &'a str) -> impl Iterator<Item = &'a Call> {
        self.calls.iter().filter(move |call| {
            names.contains(&call.name.as_str()) && call.on.ends_with(end) && call.result >= 0
        })
    }

    /// Checks that a record was written and then forced between two lines of the trace. A write of `bytes` to `log`
    /// must begin after `after`, and a force must begin after that write and end before `before`. Returns the line on
    /// which the write began.
    pub fn forced_between(&self, log: &str, bytes: &[u8], after: usize, before: usize) -> Result<usize> {
        let holds = |call: &&Call| call.data.windows(bytes.len()).any(|window| window == bytes);
        let in_time = |call: &&Call| call.began > after && call.ended < before;
        let written = self.on(WRITES, log).filter(in_time).find(holds);
        let record = bytes.escape_ascii();
        let written = written.context(format!("no write of {record} to {log} in {after}..{before}"))?;
        let forced = self
            .on(FORCES, log)
            .find(|call| call.began > written.ended && call.ended < before);
        ensure!(
            forced.is_some(),
            "the write to {log} at {} was not forced before {before}: no fdatasync of it in between",
            written.began
        );
        Ok(written.began)
    }

    /// Every gRPC message that left, in order.
    pub fn sent(&self) -> Vec<Sent> {
        // Descriptor numbers are reused, so sockets are keyed by name, which includes both ends.
        let mut sockets: BTreeMap<&str, Written> = BTreeMap::new();
        for call in &self.calls {
            if SENDS.contains(&call.name.as_str()) && call.on.starts_with("TCP") && call.result > 0 {
                let written = sockets.entry(&call.on).or_default();
                written.bytes.extend_from_slice(&call.data);
                written.ends.push((written.bytes.len(), call.began));
            }
        }
        let mut sent = Vec::new();
        for (socket, Written { bytes, ends }) in sockets {
            for message in grpc_frames::messages(&bytes) {
                let at = ends.partition_point(|(end, _)| *end <= message.last);
                if let Some((_, began)) = ends.get(at) {
                    sent.push(Sent {
                        socket: socket.to_owned(),
                        bytes: message.bytes,
                        began: *began,
                    });
                }
            }
        }
        sent.sort_by_key(|sent| sent.began);
        sent
    }
}

/// What went into one socket.
#[derive(Default)]
struct Written {
    bytes: Vec<u8>,
    /// For each call: the total bytes written after it, and the line on which it began.
    ends: Vec<(usize, usize)>,
}

/// Calls that write to a file.
pub const WRITES: &[&str] = &["write", "writev", "pwrite64", "pwritev", "pwritev2"];

/// Calls that force a file. `sync_file_range` is not one: it covers neither the disk's cache nor the file's length.
pub const FORCES: &[&str] = &["fsync", "fdatasync"];

/// Calls that write to a socket.
const SENDS: &[&str] = &["write", "writev", "sendto", "sendmsg"];

/// Reads `NAME(ARGUMENTS) = RESULT`; nothing for other lines.
fn call(text: &str, began: usize, ended: usize) -> Option<Call> {
    let (name, rest) = text.split_once('(')?;
    let (arguments, result) = rest.rsplit_once(" = ")?;
    // strace aligns short calls.
    let arguments = arguments.trim_end().strip_suffix(')')?;
    let result: i64 = result.split([' ', '<']).next()?.parse().ok()?;
    let mut strings = arguments.split('"').skip(1).step_by(2).map(unescaped);
    let on = descriptor(arguments).or_else(|| String::from_utf8(strings.next()?).ok());
    let data = strings
        .flatten()
        .take(usize::try_from(result).unwrap_or(usize::MAX))
        .collect();
    Some(Call {
        name: name.to_owned(),
        on: on.unwrap_or_default(),
        data,
        arguments: arguments.to_owned(),
        result,
        began,
        ended,
    })
}

/// The name in angle brackets after the first argument, if that is a descriptor.
fn descriptor(arguments: &str) -> Option<String> {
    let digits = arguments.bytes().take_while(u8::is_ascii_digit).count();
    let rest = arguments[digits..].strip_prefix('<').filter(|_| digits > 0)?;
    // A socket's name has an arrow in it.
    let mut from = 0;
    loop {
        let end = from + rest[from..].find('>')?;
        if matches!(rest.as_bytes().get(end + 1), None | Some(b',' | b')' | b' ')) {
            return Some(String::from_utf8_lossy(&unescaped(&rest[..end])).into_owned());
        }
        from = end + 1;
    }
}

/// With `-xx` strace writes every byte of a string as `\xNN`; names of sockets stay plain.
fn unescaped(text: &str) -> Vec<u8> {
    let mut parts = text.split("\\x");
    let plain = parts.next().unwrap_or_default().bytes();
    let escaped = parts.filter_map(|part| u8::from_str_radix(part.get(..2)?, 16).ok());
    plain.chain(escaped).collect()
}
