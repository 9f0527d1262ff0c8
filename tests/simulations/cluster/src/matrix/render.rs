//! Turns a trace into a transcript: short stable names, no clock times, no repetition.
//!
//! Attempts are numbered in order of appearance: `T#1`, `T#2`. Dials while the coordinator is down are summarised in
//! the line that shows the pause.

use std::collections::{BTreeMap, BTreeSet};

use crate::node::Micros;

/// A pause shorter than this is not shown.
const SHOWN_PAUSE_US: Micros = 200_000;

/// The state of turning one trace into a transcript.
#[derive(Default)]
pub(crate) struct Rendering {
    names: BTreeMap<String, usize>,
    coordinator_is_down: bool,
    /// The previous line was a crash point, which is already shown as a death.
    died_there: bool,
    failed_to_connect: BTreeSet<String>,
    replays: bool,
    last: Option<Micros>,
    lines: Vec<String>,
}

impl Rendering {
    /// Renders the next lines of the trace.
    pub(crate) fn take(&mut self, trace: &[String]) -> Vec<String> {
        for line in trace {
            self.line(line);
        }
        std::mem::take(&mut self.lines)
    }

    fn line(&mut self, line: &str) {
        let Some((at, node, text)) = parts(line) else {
            unreachable!("a trace line has a time, a node and a text: {line:?}");
        };
        if node == "c" {
            self.coordinator_is_down |= text.starts_with("dies");
            self.coordinator_is_down &= !text.starts_with("starts as");
        }
        if text.starts_with("-> c   HELLO") && self.coordinator_is_down {
            self.failed_to_connect.insert(node.to_owned());
            return;
        }
        // The line after a finished start implies the replay, so show it only if a crash point comes first.
        if text == "replays its log" {
            self.replays = true;
            return;
        }
        let there = text.starts_with("crash point ");
        if std::mem::take(&mut self.replays) && there {
            self.lines.push(format!("{node:<3} replays its log"));
        }
        if std::mem::replace(&mut self.died_there, there) {
            return;
        }
        self.pause(at);
        let text = self.short(&reworded(text));
        self.lines.push(format!("{node:<3} {text}").trim_end().to_owned());
    }

    fn pause(&mut self, at: Micros) {
        let passed = at - self.last.unwrap_or(at);
        self.last = Some(at);
        let dial: Vec<String> = std::mem::take(&mut self.failed_to_connect).into_iter().collect();
        if passed < SHOWN_PAUSE_US {
            return;
        }
        let tenths = passed / 100_000;
        let vain = match dial.len() {
            0 => String::new(),
            1 => format!("; {} dials in vain", dial[0]),
            _ => format!("; {} dial in vain", dial.join(" and ")),
        };
        self.lines
            .push(format!("    ({}.{} s{vain})", tenths / 10, tenths % 10));
    }

    /// Replaces each attempt's incarnation and sequence number with its running number.
    fn short(&mut self, text: &str) -> String {
        let mut words = Vec::new();
        for word in text.split(' ') {
            let Some((id, number)) = word.split_once('#') else {
                words.push(word.to_owned());
                continue;
            };
            let digits = number.trim_end_matches(|c: char| !c.is_ascii_digit());
            let behind = &number[digits.len()..];
            let next = 1 + self
                .names
                .keys()
                .filter(|name| name.starts_with(&format!("{id}#")))
                .count();
            let named = *self.names.entry(format!("{id}#{digits}")).or_insert(next);
            words.push(format!("{id}#{named}{behind}"));
        }
        words.join(" ")
    }
}

/// Splits a trace line into time, node and text.
fn parts(line: &str) -> Option<(Micros, &str, &str)> {
    let (time, rest) = line.trim_start().split_once(' ')?;
    let (ms, us) = time.split_once('.')?;
    let at = ms.parse::<Micros>().ok()? * 1_000 + us.parse::<Micros>().ok()?;
    let (node, text) = rest.split_once(' ')?;
    Some((at, node, text.trim_start()))
}

/// Drops what the headings already say, and numbers that mean nothing to a reader.
fn reworded(text: &str) -> String {
    if text.starts_with("crash point ") {
        return "dies".to_owned();
    }
    if let Some(how) = text.strip_prefix("dies: ") {
        let power = how.starts_with("Power");
        return if power { "dies, and its power goes" } else { "dies" }.to_owned();
    }
    if let Some((head, _)) = text.split_once("HELLO, connection") {
        return format!("{head}HELLO");
    }
    if let Some((head, since)) = text.split_once("RETAINED ")
        && since.parse::<u64>().is_ok()
    {
        return format!("{head}RETAINED");
    }
    if let Some((_, why)) = text
        .strip_prefix("refuses session ")
        .and_then(|rest| rest.split_once(": "))
    {
        return format!("refuses a session: {why}");
    }
    if text == "tells the operator Ok(())" {
        return "tells the operator that it is done".to_owned();
    }
    if text.starts_with("session ") && text.ends_with(" is replaced") {
        return "replaces the session before it".to_owned();
    }
    text.to_owned()
}
