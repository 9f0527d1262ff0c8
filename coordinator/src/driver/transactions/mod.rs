//! Gives callers' requests and participants' messages to the transaction machine.

mod messages;
mod requests;
