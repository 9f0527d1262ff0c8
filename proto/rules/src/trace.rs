//! The caller's trace context, carried along with a transaction. No rule looks at it.

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::hash::{Hash, Hasher};

/// A note beside what the rules know: it takes no part in comparing and hashing. Two machines that differ in their notes
/// alone are the same machine, a model checker does not tell them apart, and a request with another note is the same request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Noted<T>(pub T);

impl<T> PartialEq for Noted<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<T> Eq for Noted<T> {}

impl<T> Hash for Noted<T> {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// A place in a trace, as W3C Trace Context describes it. Whoever makes one has checked it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TraceContext {
    /// The trace; never 0.
    pub trace_id: u128,
    /// The span under which what follows belongs; never 0.
    pub span_id: u64,
    /// Whether its caller records the trace.
    pub sampled: bool,
    /// What the systems before this one noted (`tracestate`); at most 512 bytes.
    pub state: Box<str>,
}

/// The place of a transaction in its caller's trace, if it has one.
pub type Trace = Noted<Option<Arc<TraceContext>>>;
