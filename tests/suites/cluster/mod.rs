//! Coordinators that share a log on a real etcd.

mod copy;
mod doubts;
mod finding;
mod guide;
mod idle;
mod images;
mod late_calls;
mod limits;
mod operators;
mod presumed_commit;
mod space;
mod take_over;
mod unfit;
