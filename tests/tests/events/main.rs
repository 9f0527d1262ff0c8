//! Events with real processes: the feed, relays, the outbox and the inbox, and notifications.

mod feed;
mod keeping;
mod relay;
mod votes;
