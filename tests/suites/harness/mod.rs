//! Shows that the harness itself works, and that its checks can fail.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod binary;
mod checks;
mod clock;
mod console;
mod expect;
mod grpc_frames;
mod hosts;
mod proxy;
mod strace;
mod wait;
