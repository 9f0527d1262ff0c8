//! Events with real processes: the feed, relays, the outbox and the inbox, and notifications.

pub(crate) mod bank;
mod feed;
mod inbox;
mod keeping;
mod kills;
mod mail_servers;
mod notify;
mod outbox;
mod relay;
mod stalled;
mod votes;
