//! Loads a dump of MySQL or MariaDB as far as the server takes it, and finds what has failed.

use std::collections::{BTreeMap, BTreeSet};

use covenant_database::snapshot::{Reader, signature};
use covenant_kit::exit::Failure;
use tokio::io::AsyncWriteExt;

use super::script::Script;
use crate::databases::failed;
use crate::load::{run, send};
use crate::missing::{Missing, STATEMENT};
use crate::outline::{Object, POSITION, ROWS};
use crate::programs::Program;
use crate::target::Target;

/// In binary mode, the client keeps line ends as they are, and runs none of its own commands but DELIMITER.
const OPTIONS: &str = "--force --skip-reconnect --binary-mode --comments --default-character-set=utf8mb4 --max-allowed-packet=1G";

/// The client's own errors, such as a lost connection.
const CLIENT_ERRORS: std::ops::Range<u32> = 2000..3000;

/// Returns what the database lacks afterwards. It fails unless the server got the whole dump.
pub(crate) async fn load(target: &Target<'_>, program: &Program) -> Result<Vec<Missing>, Failure> {
    let (mut script, mut errors) = (Script::default(), Errors::default());
    let edit = |piece: &mut Vec<u8>, offset: u64| {
        if target.moves_row_ends {
            let lines = piece.split_inclusive_mut(|byte| *byte == b'\n');
            lines.for_each(|line| script.read(line));
        }
        let read = offset..offset + piece.len() as u64;
        for at in target.outline.semicolons.iter().filter(|at| read.contains(at)) {
            piece[(at - offset) as usize] = b' ';
        }
        for at in target.outline.breaks.iter().rev().filter(|at| read.contains(at)) {
            piece.insert((at - offset) as usize, b'\n');
        }
    };
    // A dump may have no signature.
    let last = signature(target.stamp);
    let feed = async |mut input| {
        Ok(send(target, &mut input, edit).await? && input.write_all(last.as_bytes()).await.is_ok())
    };
    let ended = run(target, program, OPTIONS, feed, |line| errors.read(line)).await?;
    match ended.status.success() && ended.is_sent && errors.fatal.is_none() {
        true => errors.missing(target).await,
        false => Err(ended.failure(errors.fatal)),
    }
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
                (_, None) if is_present => continue,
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
