//! Backs up and restores a whole site: the coordinator's log and its databases, from one moment (N8 to N11).

mod archive;
mod backup;
mod dump;
mod load;
mod manifest;
mod missing;
mod names;
mod outline;
mod points;
mod programs;
mod report;
mod restore;
mod script;
mod target;

pub(super) use backup::back_up;
pub(super) use manifest::NAME as MANIFEST;
pub(super) use programs::dump_warning;
pub(super) use restore::{SiteArgs, restore};
