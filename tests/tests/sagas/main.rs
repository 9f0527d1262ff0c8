//! Sagas with real processes.

mod actions;
mod command;
mod keeping;
mod played;
mod steps;
mod orders;
mod reservations;
