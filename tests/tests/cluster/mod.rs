//! Coordinators that share a log on a real etcd.

mod chaos;
mod copy;
mod doubts;
mod finding;
mod guide;
mod idle;
mod images;
mod late_calls;
mod limits;
mod local_agents;
mod operators;
mod presumed_commit;
mod space;
mod take_over;
mod unfit;
