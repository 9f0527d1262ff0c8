//! Serves the operators' web page. Its manual is `docs/operating/page.md`.
//!
//! `server` answers HTTP, and `session` tracks who is signed in. Each of `pages` calls the API with that user's
//! rights and returns blocks from `html`. `admin` shows the dry run of an admin command, and then sends exactly that command.

// The futures of a page nest deeply.
#![recursion_limit = "256"]

mod admin;
mod audit;
mod cells;
mod document;
mod drawing;
mod fields;
mod html;
mod ledgers;
mod pages;
mod runbook;
mod server;
mod session;
mod site;
mod visit;

pub use server::start;
pub use site::Site;

type Result<T, E = covenant_kit::exit::Failure> = std::result::Result<T, E>;
