//! The power-cut proof: what real servers did to their files is recorded below them, images of any moment are built as a loss of power
//! could leave them, and each must open and hold what anybody had been told.
//!
//! [`shim`] records [`events`] while [`recording`] runs a load. [`disk_model`] follows what is durable, [`cut`] chooses moments,
//! [`tear`] builds their images, [`logs`] judges them, and [`proof`] runs all of that. [`starts`] does the
//! same for a journal alone.
//!
//! It shows what holds for every order in which a disk may keep unsynced writes, under the load that was recorded. It cannot show that a
//! disk keeps what it synced, that a sector is never torn inside, or what a file system does to its own structures.

pub mod cut;
pub mod disk_model;
pub mod events;
mod life;
pub mod logs;
pub mod proof;
pub mod recording;
pub mod shim;
pub mod starts;
pub mod tear;
