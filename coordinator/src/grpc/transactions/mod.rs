//! Serves the callers and the participants of transactions.

pub(super) mod execute_many;
pub(super) mod key_service;
mod listing;
pub(super) mod participant_service;
mod submit;
pub(super) mod transaction_service;
