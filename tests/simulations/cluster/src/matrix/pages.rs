//! Plays every script and collects the transcripts into pages: one per crash point, and one per anomaly.

use anyhow::{Context, Result, ensure};
use covenant_fault::CrashPoint;

use super::{Message, Mix, anomaly, call, cell, plan};

/// The transcripts of one crash point or anomaly.
#[derive(Clone, Debug)]
pub struct Page {
    /// For example `c.commit.forced` or `m.lost`.
    pub name: &'static str,
    /// How many scripts were played for it.
    pub scripts: usize,
    /// Markdown, without a title.
    pub text: String,
}

impl Page {
    fn new(name: &'static str) -> Self {
        Self {
            name,
            scripts: 0,
            text: String::new(),
        }
    }

    /// Adds a section with the transcript of a script, or with the reason why there is none.
    fn add(&mut self, heading: &str, cannot: Option<&str>, play: impl Fn() -> Result<String>) -> Result<()> {
        self.scripts += usize::from(cannot.is_none());
        let body = match cannot {
            Some(why) => format!("Cannot occur: {why}."),
            None => play().with_context(|| format!("{}, {heading}", self.name))?,
        };
        self.text += &format!("\n## {heading}\n\n{body}\n");
        Ok(())
    }

    fn add_crashes(&mut self, point: CrashPoint, mix: Mix) -> Result<()> {
        self.text += &format!("\n## {}\n\n", mix.heading());
        let plan = match plan::plan(point, mix) {
            Ok(plan) => plan,
            Err(why) => {
                self.text += &format!("Cannot occur: {why}.\n");
                return cell::never_reached(point, mix);
            }
        };
        let mut played: Vec<(String, cell::Scene)> = Vec::new();
        for (dying, dies) in cell::DYING {
            for (late, when) in [(false, "at once"), (true, "after the others timed out")] {
                let way = format!("{dies}; restarts {when}");
                let scene = cell::play(point, mix, plan, dying, late).context(way.clone())?;
                match played.first() {
                    None => self.text += &format!("Until the crash:\n\n{}\n", scene.before),
                    Some((_, first)) => ensure!(first.before == scene.before, "{way} begins differently"),
                }
                self.text += &match played.iter().find(|(_, other)| other.after == scene.after) {
                    Some((same, _)) => format!("\n### {way}\n\nAs *{same}*.\n"),
                    None => format!("\n### {way}\n\n{}\n", scene.after),
                };
                played.push((way, scene));
            }
        }
        self.scripts += played.len();
        Ok(())
    }
}

/// Plays the whole matrix.
///
/// # Errors
/// A script did not reach its fault, or broke an invariant.
pub fn pages() -> Result<Vec<Page>> {
    let mut pages = Vec::new();
    for &point in CrashPoint::ALL {
        let mut page = Page::new(point.name());
        for mix in [Mix::Commit, Mix::Abort, Mix::ReadOnly] {
            page.add_crashes(point, mix)
                .context(format!("{point}, {mix:?}"))?;
        }
        pages.push(page);
    }
    for (name, fault) in anomaly::ALL {
        let mut page = Page::new(name);
        for &message in Message::ALL {
            let play = || anomaly::play(fault, message);
            page.add(message.word(), fault.cannot(message), play)?;
        }
        pages.push(page);
    }
    for (name, fault) in call::ANOMALIES {
        let mut page = Page::new(name);
        for (heading, call) in call::CALLS {
            page.add(heading, fault.cannot(call), || call::play(fault, call))?;
        }
        pages.push(page);
    }
    Ok(pages)
}
