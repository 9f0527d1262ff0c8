//! Loads a dump as far as the server takes it, and finds what has failed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{BufRead, BufReader, Read};

use covenant_database::snapshot::{Reader, signature};
use tokio::io::AsyncWriteExt;
use tokio::process::ChildStdin;

use super::archive::Messages;
use super::manifest::unreadable;
use super::missing::{Missing, STATEMENT};
use super::outline::{Object, POSITION, ROWS};
use super::programs::{POSTGRES, Program, each_line};
use super::script::Script;
use super::target::Target;
use crate::exit::Failure;
use crate::holds::failed;
use crate::output::say;
use crate::progress::Progress;

/// In binary mode, the client keeps line ends as they are, and runs none of its own commands but DELIMITER.
const MYSQL_LOAD: &str = "--force --skip-reconnect --binary-mode --comments --default-character-set=utf8mb4 --max-allowed-packet=1G";

/// The client's own errors, such as a lost connection.
const CLIENT_ERRORS: std::ops::Range<u32> = 2000..3000;

/// How many of a program's last messages a failure shows, and how many characters of each.
const LAST_MESSAGES: (usize, usize) = (6, 300);

const PIECE_BYTES: u64 = 1 << 20;

/// Returns what the database lacks afterwards. It fails unless the server got the whole dump.
pub(super) async fn load(target: &Target<'_>, program: &Program) -> Result<Vec<Missing>, Failure> {
    let (name, is_postgres) = (&target.dumped.name, target.dumped.server.product == POSTGRES);
    say(&format!("loading {name}"));
    let options = if is_postgres { "--verbose" } else { MYSQL_LOAD };
    let mut running = program.start_watched(("RESTORE_FAILED", name), target.database, options)?;
    let (mut postgres, mut mysql, mut last) = (Messages::default(), Errors::default(), VecDeque::new());
    let listen = each_line(running.child.stderr.take(), |line| {
        let line = String::from_utf8_lossy(line);
        if is_postgres {
            postgres.read(&line)
        } else {
            mysql.read(&line)
        }
        let short =
            String::from_iter(line.trim().chars().take(LAST_MESSAGES.1)).replace(char::is_control, " ");
        if short.trim_start_matches("pg_restore: ").starts_with("WARNING: ") {
            say(&format!("warning: {name}: {short}"));
        }
        last.push_back(short);
        last.drain(..last.len().saturating_sub(LAST_MESSAGES.0));
    });
    let (is_sent, heard) = tokio::join!(
        send(target, running.child.stdin.take().expect("it is piped")),
        listen
    );
    let is_sent = is_sent?;
    let status = heard
        .and(running.child.wait().await)
        .map_err(|why| running.failed(why))?;
    let has_reached_end = match is_postgres {
        true => status.success() || status.code() == Some(1) && postgres.has_reached_end(),
        false => status.success() && is_sent && mysql.fatal.is_none(),
    };
    if !has_reached_end {
        let why = mysql.fatal.unwrap_or_else(|| Vec::from(last).join(" "));
        return Err(running.failed(format!("did not load the whole dump ({status}): {why}")));
    }
    match is_postgres {
        true => Ok(postgres
            .failures()
            .map(|(object, error)| Missing::new(name, &object, error))
            .collect()),
        false => mysql.missing(target).await,
    }
}

/// Returns whether the program took the whole dump.
async fn send(target: &Target<'_>, mut input: ChildStdin) -> Result<bool, Failure> {
    let (mut file, mut piece, mut script) = (BufReader::new(target.open()?), Vec::new(), Script::default());
    let (progress, mut sent, unreadable) = (Progress::default(), 0, |error| unreadable(&target.path, &error));
    while (&mut file)
        .take(PIECE_BYTES)
        .read_to_end(&mut piece)
        .map_err(unreadable)?
        > 0
    {
        if target.moves_row_ends {
            file.read_until(b'\n', &mut piece).map_err(unreadable)?;
            piece
                .split_inclusive_mut(|byte| *byte == b'\n')
                .for_each(|line| script.read(line));
        }
        let read = sent..sent + piece.len() as u64;
        for at in target.outline.breaks.iter().rev().filter(|at| read.contains(at)) {
            piece.insert((at - sent) as usize, b'\n');
        }
        if input.write_all(&piece).await.is_err() {
            return Ok(false);
        }
        sent = read.end;
        piece.clear();
        progress.show(&format!(
            "{} of {} MiB",
            sent >> 20,
            target.dumped.stored.bytes >> 20
        ));
    }
    // The dumps of 0.1.4 have no signature.
    Ok(target.dumped.server.product == POSTGRES
        || input.write_all(signature(target.stamp).as_bytes()).await.is_ok())
}

/// Collects the errors of the client of MySQL or MariaDB.
#[derive(Default)]
struct Errors {
    by_line: BTreeMap<usize, String>,
    /// The first one that is not the server's answer to a statement.
    fatal: Option<String>,
}

impl Errors {
    fn read(&mut self, line: &str) {
        let Some(rest) = line
            .strip_prefix("ERROR")
            .filter(|rest| rest.starts_with([' ', ':']))
        else {
            return;
        };
        let code = rest.split_whitespace().next().and_then(|code| code.parse().ok());
        let number = rest
            .split_once(" at line ")
            .and_then(|(_, rest)| rest.split(':').next()?.parse().ok());
        let line = line.trim().replace(char::is_control, " ");
        match code.zip(number) {
            Some((code, number)) if !CLIENT_ERRORS.contains(&code) => {
                self.by_line.entry(number).or_insert(line)
            }
            _ => self.fatal.get_or_insert(line),
        };
    }

    /// A client that misses the end of a statement sends many as one, and gets one error. So the server is asked what it has.
    async fn missing(mut self, target: &Target<'_>) -> Result<Vec<Missing>, Failure> {
        let (name, has_failed) = (&target.dumped.name, !self.by_line.is_empty());
        let mut reader = Reader::connect(name, target.database).await.map_err(failed)?;
        let present = BTreeSet::from_iter(reader.objects().await.map_err(failed)?);
        let is_signed = reader.is_copy(target.stamp, None).await;
        reader.close().await;
        let mut missing = Vec::new();
        for object in target.outline.objects.iter().filter(|one| !one.lines.is_empty()) {
            let kind = &*object.kind;
            let state = if kind == "event" { &object.state } else { "" };
            let is_present = [&object.name, &object.name.to_lowercase()]
                .iter()
                .any(|name| present.contains(&[kind, name, state].map(String::from)));
            let errors = Vec::from_iter(self.by_line.extract_if(object.lines.clone(), |_, _| true));
            let error = match (kind, errors.first()) {
                // MySQL's dump may end a body with a semicolon. The server then creates the object, and refuses the rest.
                ("trigger" | "event", _) | (_, None) if is_present => continue,
                (_, Some((_, error))) => error,
                ("event", None) => {
                    "its time has passed, so the server has dropped or disabled it; give it a new time if it is still to run"
                }
                _ if has_failed && ![ROWS, POSITION].contains(&kind) => {
                    "the client has skipped it after an error"
                }
                _ => continue,
            };
            missing.push(Missing::new(name, object, error));
        }
        let at_end = match is_signed {
            Ok(is_signed) => (!is_signed).then(|| "the dump's last statement has not run".into()),
            Err(error) => Some(error.to_string()),
        };
        let others = self.by_line.into_values().chain(at_end);
        missing.extend(others.map(|error| Missing::new(name, &Object::new(STATEMENT, "", ""), &error)));
        Ok(missing)
    }
}
