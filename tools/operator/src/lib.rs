//! Builds the views, searches and admin commands that the `covenant` command and the web page share. It prints
//! nothing.

pub mod branches;
pub mod codes;
pub mod databases;
pub mod in_doubt;
pub mod orders;
pub mod participant_client;
pub mod procedure;
pub mod search;
pub mod states;
pub mod view;
pub mod waits;
