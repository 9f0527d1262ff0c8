//! Sagas with real processes.

mod actions;
mod command;
mod http;
mod http_keys;
mod http_orders;
mod http_outcomes;
mod http_providers;
mod http_repeats;
pub(crate) mod http_server;
mod inputs;
mod keeping;
mod lost;
mod orders;
pub(crate) mod played;
mod provider_mock;
mod provider_statuses;
mod reservations;
mod restored;
mod restored_again;
mod steps;
mod waiting;
