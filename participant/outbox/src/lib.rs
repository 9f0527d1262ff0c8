//! An outbox and an inbox in a service's own database.
