//! Serves the callers of sagas, and the services that run their actions.

mod action_service;
mod definition_service;
mod history_queries;
mod history_service;
pub(super) mod http_access;
mod saga_listing;
mod saga_recovery;
pub(super) mod saga_service;
mod step_key_service;
