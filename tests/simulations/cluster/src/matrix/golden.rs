//! Writes and compares the directory `golden/`: eight pages in full, and a digest of every page.

use std::path::Path;
use std::{fs, io};

use sha2::{Digest, Sha256};

use super::Page;

/// The path of `golden/` in the source tree.
pub const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/golden");

/// The summary of a page that is kept in full; `None` for the other pages.
fn lesson(page: &str) -> Option<&'static str> {
    Some(match page {
        "c.prepare.sent_some" => "No record exists, so a YES voter that asks is told ABORT (Q7).",
        "c.commit.appended" => "The next start commits if it finds the record, and aborts if not.",
        "c.commit.forced" => "The decision is durable and nobody knows it: every start says COMMIT.",
        "c.abort.appended" => "If ABORT is lost, the id is NOT_FOUND and the branches abort anyway.",
        "p.vote.sent" => "A YES voter is in doubt until it hears the decision, however late.",
        "p.committed.forced" => "COMMIT comes again and is acknowledged without a second effect (P17).",
        "p.heuristic.forced" => "A decision by hand survives the crash, and the next start reports it.",
        "k.answer.lost" => "A caller that hears nothing repeats its call and gets the same answer.",
        _ => return None,
    })
}

/// The name and content of each generated file.
fn files(pages: &[Page]) -> Vec<(String, String)> {
    let (mut files, mut digests) = (Vec::new(), String::new());
    for Page { name, scripts, text } in pages {
        let hash = Sha256::digest(text);
        let hex: String = hash[..8].iter().map(|byte| format!("{byte:02x}")).collect();
        digests += &format!("{name:<22} {scripts:>2} scripts  {hex}\n");
        if let Some(lesson) = lesson(name) {
            files.push((format!("{name}.md"), format!("# `{name}`\n\n{lesson}\n{text}")));
        }
    }
    files.push(("digests.txt".to_owned(), digests));
    files
}

/// Writes the generated files.
///
/// # Errors
/// The directory cannot be written.
pub fn write(pages: &[Page], directory: &Path) -> io::Result<()> {
    let mut files = files(pages).into_iter();
    files.try_for_each(|(name, text)| fs::write(directory.join(name), text))
}

/// For each file that is missing or outdated, its first differing lines.
pub fn differences(pages: &[Page], directory: &Path) -> String {
    let mut report = String::new();
    for (name, now) in files(pages) {
        let stored = fs::read_to_string(directory.join(&name)).unwrap_or_else(|error| error.to_string());
        if stored != now {
            report += &format!("{name} differs\n");
        }
        let pairs = (1..).zip(stored.lines().zip(now.lines()));
        for (line, (old, new)) in pairs.filter(|(_, (old, new))| old != new).take(6) {
            report += &format!("{line:>5} - {old}\n{line:>5} + {new}\n");
        }
    }
    report
}
