//! Property tests of the codec: values survive a round trip, and no input panics. They do not test compatibility
//! between releases.

mod bytes;
mod refusals;
mod round_trips;
mod trace;
mod values;
