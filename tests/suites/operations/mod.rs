//! What operators and newcomers do with the command, tested with real processes.

mod audit;
mod backup;
mod by_hand;
mod damaged_logs;
mod demo;
mod documented;
mod full_disk;
mod inputs;
mod lists;
mod log;
mod lost_directory;
mod messages;
mod operators;
mod reconcile;
mod rolled_back;
mod stuck;
