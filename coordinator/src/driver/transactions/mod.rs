//! Gives callers' requests and participants' messages to the transaction machine.

mod early;
mod messages;
mod requests;
