//! Sagas with real processes.

mod actions;
mod command;
mod keeping;
mod lost;
mod orders;
mod played;
mod reservations;
mod restored;
mod restored_again;
mod steps;
mod waiting;
