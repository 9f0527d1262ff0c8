//! Runs the agent of one database: it opens one session after another, and reports to the coordinator.

pub(crate) mod access;
pub(crate) mod activity;
pub(crate) mod blockers;
pub(crate) mod commands;
pub(crate) mod context;
pub(crate) mod coordinator;
pub(crate) mod glance;
pub(crate) mod joining;
pub(crate) mod leaving;
pub(crate) mod locked_out;
pub(crate) mod neighbours;
pub(crate) mod other_logs;
pub(crate) mod report;
pub(crate) mod session;
pub(crate) mod state;
pub(crate) mod supervisor;
pub(crate) mod waits;
