//! Tests that the logs survive power cuts. It records the file operations of real servers, builds the disk images that
//! a cut could leave at any moment, and checks that each opens and agrees with every answer given.
//!
//! [`shim`] records [`events`] while [`recording`] runs a load. [`disk_model`] tracks what is durable, [`cut`] chooses
//! moments, [`tear`] builds their images, [`logs`] checks them, and [`proof`] runs all of that. [`starts`] does the
//! same for a journal alone.
//!
//! The load has transfers with events, and the sagas of [`crate::chaos::orders`]. Their service stands for another
//! machine, which keeps its power. `stored` checks the sagas and events in a log, and `recovered` those of servers
//! that were started on an image.
//!
//! Under the recorded load, unsynced writes may survive in any order. It assumes that a disk keeps what it synced and
//! never tears a sector, and does not model the file system's own structures.

pub mod cut;
pub mod disk_model;
pub mod events;
mod incarnation;
pub mod logs;
pub mod proof;
pub mod recording;
mod recovered;
pub mod shim;
pub mod starts;
mod stored;
pub mod tear;
