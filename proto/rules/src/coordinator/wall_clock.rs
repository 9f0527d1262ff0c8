//! Keeps the wall clock, which dates decisions and timelines but never ends a deadline.

use super::Coordinator;
use crate::{Millis, UnixMillis};

/// Rounding, or a pause between reading the two clocks, may change their difference by this much.
const CLOCK_NOISE_MS: Millis = 100;

impl Coordinator {
    /// Says what the wall clock shows at `now`. Unlike `Event::Clock`, it is not a step and fires no timer.
    pub fn set_clock(&mut self, now: Millis, wall: UnixMillis) {
        self.clock_offset = i64::try_from(wall).unwrap_or(i64::MAX) - now.cast_signed();
        if self.clock_offset.abs_diff(self.shown_offset.0) > CLOCK_NOISE_MS {
            self.shown_offset.0 = self.clock_offset;
        }
    }

    /// The last reported wall clock, advanced by the monotonic clock.
    pub(super) fn wall(&self) -> UnixMillis {
        u64::try_from(self.clock_offset.saturating_add_unsigned(self.now)).unwrap_or(0)
    }

    /// A time for a decision: the wall clock, but never before an earlier decision.
    pub(super) fn decide_time(&mut self) -> UnixMillis {
        self.last_decided = self.last_decided.max(self.wall());
        self.last_decided
    }
}
