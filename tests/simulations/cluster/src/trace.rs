//! Records a readable line for everything that each node does.

use std::fmt;

use crate::node::Micros;

/// Adds a line to a cluster's trace; the text is only built if the trace is kept.
macro_rules! trace {
    ($cluster:expr, $who:expr, $($text:tt)*) => {
        $cluster.trace.line($who, &|| format!($($text)*))
    };
}

/// The lines of a run. When tracing is off, no text is built or stored.
#[derive(Clone, Debug, Default)]
pub struct Trace {
    lines: Option<Vec<String>>,
    pub(crate) now: Micros,
    pub(crate) prefix: &'static str,
}

impl Trace {
    pub(crate) fn new(keep: bool) -> Self {
        Self {
            lines: keep.then(Vec::new),
            ..Self::default()
        }
    }

    pub(crate) fn line(&mut self, who: impl fmt::Display, text: &dyn Fn() -> String) {
        if let Some(lines) = &mut self.lines {
            let (ms, us) = (self.now / 1_000, self.now % 1_000);
            lines.push(format!("{ms:>7}.{us:03} {who:<3} {}{}", self.prefix, text()));
        }
    }

    /// The lines so far; none if they are not kept.
    pub fn lines(&self) -> &[String] {
        self.lines.as_deref().unwrap_or_default()
    }

    /// Drops the lines so far, for a script that shows what follows.
    pub fn clear(&mut self) {
        if let Some(lines) = &mut self.lines {
            lines.clear();
        }
    }
}
