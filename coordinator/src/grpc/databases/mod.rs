//! Serves the agents of databases, the libraries that run SQL in them, and the operators who repair them.

pub(super) mod admission_service;
pub(super) mod agent_service;
mod branch_admin;
pub(super) mod branch_lists;
pub(super) mod database_service;
pub(super) mod inventory_service;
pub(super) mod local_agents;
pub(super) mod lock_service;
pub(super) mod loss_service;
mod resource_service;
mod site_backup_service;
pub(super) mod snapshot_service;
