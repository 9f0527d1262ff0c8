//! Prints the demo's timeline as it happens, and its report and verdict at the end.

use std::time::Instant;

use covenant_kit::object::Object;

use crate::exit::{Exit, Failure};
use crate::output::{self, Output, say};

/// A part of the report, as an object and as text.
pub(super) type Part = (Object, String);

pub(super) struct Timeline {
    started: Instant,
    output: Output,
    /// Each step with its events.
    steps: Vec<(Object, Vec<Object>)>,
    /// Whether each check passed.
    checks: Vec<bool>,
}

impl Timeline {
    pub(super) fn new(output: Output) -> Self {
        Self {
            started: Instant::now(),
            output,
            steps: Vec::new(),
            checks: Vec::new(),
        }
    }

    /// Begins the next step.
    pub(super) fn step(&mut self, title: &str) {
        let letter = char::from(b'a' + self.steps.len() as u8);
        self.print(&format!("\n({letter}) {title}"));
        let step = Object::default().with("step", letter).with("title", title);
        self.steps.push((step, Vec::new()));
    }

    /// Adds an event; `held` is `None` unless it is a check.
    pub(super) fn event(&mut self, text: &str, held: Option<bool>) {
        let at = self.started.elapsed();
        let sign = held.map_or("  ", |held| if held { "ok" } else { "FAILED:" });
        self.print(&format!("{:>8.3} s  {sign} {text}", at.as_secs_f64()));
        self.checks.extend(held);
        if let Some((_, events)) = self.steps.last_mut() {
            let event = Object::default().with("at_ms", at.as_millis());
            events.push(event.with("text", text).with("held", held));
        }
    }

    /// Prints the holds, what was left running, and the verdict.
    pub(super) fn end(
        mut self,
        ended: Result<Vec<Part>, Failure>,
        kept: Option<Part>,
    ) -> Result<Exit, Failure> {
        let (error, holds) = (ended.as_ref().err().cloned(), ended.unwrap_or_default());
        let checks = self.checks.len();
        let failed = self.checks.iter().filter(|held| !**held).count();
        let verdict = match &error {
            Some(error) => format!("Verdict: FAILED: {}.", error.message),
            None if failed > 0 => format!("Verdict: FAILED: {failed} of {checks} checks did not hold."),
            None => format!("Verdict: every check held ({checks} of {checks})."),
        };
        let exit = error
            .as_ref()
            .map_or(Exit::done_if(failed == 0), |error| error.exit);
        if !holds.is_empty() {
            self.print("\nHow long money was held, from PREPARED to its end:");
        }
        holds.iter().for_each(|hold| self.print(&format!("  {}", hold.1)));
        kept.iter().for_each(|(_, text)| self.print(text));
        if self.output.is_for_programs() {
            let step = |(step, events): (Object, _)| step.with_list("events", events);
            let report = Object::default()
                .with("verdict", &verdict)
                .with("passed", exit == Exit::Done)
                .with("checks", checks)
                .with("failed", failed)
                .with("duration_ms", self.started.elapsed().as_millis())
                .with_list("steps", self.steps.drain(..).map(step))
                .with_list("holds", holds.into_iter().map(|(hold, _)| hold))
                .with("error", error.map(|error| error.message))
                .with_object("kept", kept.map(|(kept, _)| kept));
            self.output.one(&report, |_| Vec::new())?;
        }
        self.print(&format!("\n{verdict}"));
        Ok(exit)
    }

    fn print(&self, line: &str) {
        if self.output.is_for_programs() {
            say(line);
        } else {
            // If stdout is gone, the exit code still has the verdict.
            let _ = output::write(&format!("{line}\n"));
        }
    }
}
