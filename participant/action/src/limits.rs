//! Defines the bounds and timeouts of a session with the coordinator.

use std::time::Duration;

/// The most actions that run at the same time.
pub(crate) const ACTIONS_AT_ONCE: usize = 8;

/// The most questions that wait. The coordinator has no more than this outstanding.
pub(crate) const MAX_QUESTIONS: usize = 256;

/// How often the database is checked for completions to report.
pub(crate) const POLL: Duration = Duration::from_millis(100);

/// The timeout of one call to the coordinator.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(10);
