//! The caller's trace context, carried along with a transaction. No rule looks at it.

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::hash::{Hash, Hasher};

/// A value that no rule depends on: comparing and hashing ignore it. So two machines or requests that differ only in
/// such values are equal, also for the model checker.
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

/// A W3C Trace Context. The code that builds one must check the bounds below.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TraceContext {
    /// The trace id; never 0.
    pub trace_id: u128,
    /// The id of the parent span; never 0.
    pub span_id: u64,
    /// Whether the caller records the trace.
    pub sampled: bool,
    /// The `tracestate` of upstream systems; at most 512 bytes.
    pub state: Box<str>,
}

/// The trace context of a transaction, if its caller gave one.
pub type Trace = Noted<Option<Arc<TraceContext>>>;
