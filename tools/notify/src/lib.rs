//! Sends one e-mail and one push for each completed transfer: the library behind `covenant notify`.
//!
//! [`Service`] is a sink of the relay's engine. It only writes an event to the inbox, together with one row per channel.
//! Each channel then sends its own rows, so a mail server that is down neither delays nor repeats a push.

mod attempt;
mod blame;
mod database;
mod email;
mod identity;
mod message;
mod push;
mod recipients;
mod reply;
mod sender;
mod service;
mod store;

pub use database::Error;
pub use email::Smtp;
pub use message::{EVENT_TYPE, amount_text};
pub use recipients::{Recipient, Recipients};
pub use sender::{Sender, Transport};
pub use service::{Options, Service};
pub use store::{CHANNELS, Filter, Notification, State, Store};
