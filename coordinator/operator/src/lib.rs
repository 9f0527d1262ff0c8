//! What the command and the page share: wording, columns, next steps, searches, and the checks of orders. It prints nothing.

pub mod branches;
pub mod orders;
pub mod participant_client;
pub mod search;
pub mod states;
pub mod view;
