//! Feeds a dump to the server's client, which goes on after an error, and passes on what the client says.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Read};
use std::process::ExitStatus;

use covenant_kit::exit::Failure;
use covenant_kit::output::say;
use covenant_kit::progress::Progress;
use tokio::io::AsyncWriteExt;
use tokio::process::ChildStdin;

use crate::manifest::unreadable;
use crate::programs::{Label, Program, Running, each_line};
use crate::target::Target;

/// How many of a program's last messages a failure shows, and how many characters of each.
const LAST_MESSAGES: (usize, usize) = (6, 300);

const PIECE_BYTES: u64 = 1 << 20;

/// A client that has ended.
pub(crate) struct Ended {
    running: Running,
    pub(crate) status: ExitStatus,
    /// Whether it has taken all its input.
    pub(crate) is_sent: bool,
    last_messages: VecDeque<String>,
}

impl Ended {
    /// The failure of a client that has not reached the dump's end. Without a known cause, it shows the last messages.
    pub(crate) fn failure(self, cause: Option<String>) -> Failure {
        let status = self.status;
        let why = cause.unwrap_or_else(|| Vec::from(self.last_messages).join(" "));
        (self.running).failed(format!("did not load the whole dump ({status}): {why}"))
    }
}

/// Runs the client. `feed` writes its input and says whether all was taken, and `hear` gets each line of its messages.
pub(crate) async fn run(
    target: &Target<'_>,
    program: &Program,
    options: &str,
    feed: impl AsyncFnOnce(ChildStdin) -> Result<bool, Failure>,
    mut hear: impl FnMut(&str),
) -> Result<Ended, Failure> {
    let (code, name, mut last_messages) = ("RESTORE_FAILED", &*target.dumped.name, VecDeque::new());
    say(&format!("loading {name}"));
    let mut running = program.start_watched(Label { code, name }, target.database, options)?;
    let listen = each_line(running.child.stderr.take(), |line| {
        let line = String::from_utf8_lossy(line);
        hear(&line);
        let short =
            String::from_iter(line.trim().chars().take(LAST_MESSAGES.1)).replace(char::is_control, " ");
        if short.trim_start_matches("pg_restore: ").starts_with("WARNING: ") {
            say(&format!("warning: {name}: {short}"));
        }
        last_messages.push_back(short);
        last_messages.drain(..last_messages.len().saturating_sub(LAST_MESSAGES.0));
    });
    let (is_sent, heard) = tokio::join!(feed(running.child.stdin.take().expect("it is piped")), listen);
    let (is_sent, status) = (is_sent?, heard.and(running.child.wait().await));
    let status = status.map_err(|why| running.failed(why))?;
    Ok(Ended {
        running,
        status,
        is_sent,
        last_messages,
    })
}

/// Writes the dump, and returns whether the client took all of it. `edit` may change each piece, and gets its offset too.
/// The pieces have whole lines if the target moves the ends of rows.
pub(crate) async fn send(
    target: &Target<'_>,
    input: &mut ChildStdin,
    mut edit: impl FnMut(&mut Vec<u8>, u64),
) -> Result<bool, Failure> {
    let (mut file, mut piece, mut sent) = (BufReader::new(target.open()?), Vec::new(), 0);
    let (progress, unreadable) = (Progress::default(), |error| unreadable(&target.path, &error));
    let all = target.dumped.stored.bytes;
    while let 1.. = (file.by_ref().take(PIECE_BYTES).read_to_end(&mut piece)).map_err(unreadable)? {
        if target.moves_row_ends {
            file.read_until(b'\n', &mut piece).map_err(unreadable)?;
        }
        let offset = sent;
        sent += piece.len() as u64;
        edit(&mut piece, offset);
        if input.write_all(&piece).await.is_err() {
            return Ok(false);
        }
        piece.clear();
        progress.show(&format!("{} of {} MiB", sent >> 20, all >> 20));
    }
    Ok(true)
}
