//! Tests what is shipped: each way to install, the files of deploy/, first starts, and compatibility with the release.

mod containers;
mod database_backups;
mod first_start;
mod format_6;
mod formats_4_5;
mod install;
pub(crate) mod released;
mod released_a3990fa2;
mod released_c062d1bb;
mod released_losses;
mod released_questions;
mod released_resources;
mod released_services;
mod released_sites;
mod shop;
mod upgrade;
