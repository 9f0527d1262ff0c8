//! Carries a transaction to the services that it calls, and lets them take part.

pub(crate) mod client;
pub(crate) mod server;
