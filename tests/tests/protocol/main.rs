//! What callers are promised, tested with real processes: outcomes, repeats, crashes, and the refusal of bad input.

mod bad_input;
mod bad_requests;
mod bad_starts;
mod cases;
mod crash_points;
mod force_order;
mod idempotency;
mod outcomes;
