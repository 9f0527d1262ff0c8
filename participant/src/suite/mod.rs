//! Tests any [`Resource`] against the rules of the contract that can be observed from outside.
//!
//! ```no_run
//! # async fn example<R: covenant_participant::Resource>(open_my_store: impl AsyncFn() -> R) {
//! use covenant_participant::suite::{self, Samples};
//!
//! let samples = Samples {
//!     yes: b"take 1".as_slice().into(),
//!     no: b"take 1000000".as_slice().into(),
//!     read_only: None,
//!     exclusive: None,
//!     state: Box::new(|resource: &R| balance(resource)),
//! };
//! suite::run(open_my_store, &samples).await;
//! # }
//! # fn balance<R>(_: &R) -> String { String::new() }
//! ```
//!
//! It does not test RC3 and RC4, which bind the driver, or RC15, which needs a second process. To test RC7's atomicity
//! in a power cut, make `open` use a store that loses unforced writes.

mod rules;
mod subject;

use std::sync::Arc;

use crate::Resource;
use subject::Subject;

/// Sample operations for the resource under test, and a way to read its state.
pub struct Samples<R> {
    /// Votes YES, about 40 times in a row, and each commit changes `state`.
    pub yes: Arc<[u8]>,
    /// Votes NO, for a reason defined by the resource.
    pub no: Arc<[u8]>,
    /// Votes READ_ONLY, if there is such an operation.
    pub read_only: Option<Arc<[u8]>>,
    /// Optional: votes YES on a fresh store, and NO while another transaction has the same operation prepared.
    pub exclusive: Option<Arc<[u8]>>,
    /// Returns what outside readers see, as text that can be compared.
    #[allow(
        clippy::type_complexity,
        reason = "a named alias would say less than the signature"
    )]
    pub state: Box<dyn Fn(&R) -> String>,
}

/// Runs every rule against one store, which must have no branches at first. Each call of `open` is a restart on that
/// store; the previous resource has been dropped by then.
///
/// # Panics
/// With the name of the rule that does not hold, e.g. `RC9: ...`.
pub async fn run<R: Resource>(open: impl AsyncFn() -> R, samples: &Samples<R>) {
    let mut subject = Subject::new(open, samples).await;
    subject.rc5_a_prepared_branch_excludes().await;
    subject.rc1_completion_is_durability().await;
    subject.rc2_calls_are_repeatable().await;
    subject.rc5_holds_survive().await;
    subject.rc6_abort_leaves_nothing().await;
    subject.rc12_no_and_read_only_leave_no_trace().await;
    subject.rc11_heuristics_last_until_forgotten().await;
    subject.rc9_once_per_transaction().await;
    subject
        .rc10_low_water_marks_drop_no_doubt_and_no_heuristic()
        .await;
    subject.rc13_identity_and_positions().await;
}
