//! The ways from the README's application to production: the configuration file, Compose, and the manual's page for hosts.

mod compose;
mod configuration;
mod hosts;
