//! Shows a progress line on stderr.

use std::io::{IsTerminal, Write};

/// A line on stderr that each update overwrites. It is shown only on a terminal.
pub struct Progress {
    is_shown: bool,
}

impl Default for Progress {
    fn default() -> Self {
        Self {
            is_shown: std::io::stderr().is_terminal(),
        }
    }
}

impl Progress {
    /// Replaces the line.
    pub fn show(&self, text: &str) {
        if self.is_shown {
            let _ = write!(std::io::stderr(), "\r\x1b[K{text}");
        }
    }
}

/// Returns a callback that takes a count of bytes, and updates the line once for each MiB.
pub fn mebibytes(done: &'static str) -> impl FnMut(u64) {
    let (progress, mut shown) = (Progress::default(), 0);
    move |bytes| {
        if std::mem::replace(&mut shown, bytes >> 20) != bytes >> 20 {
            progress.show(&format!("{shown} MiB {done}"));
        }
    }
}

/// Erases the line.
impl Drop for Progress {
    fn drop(&mut self) {
        self.show("");
    }
}
