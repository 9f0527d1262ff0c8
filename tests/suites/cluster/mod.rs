//! Coordinators that share a log on a real etcd, or in a real PostgreSQL.

mod copy;
mod doubts;
mod finding;
mod guide;
mod idle;
mod images;
mod late_calls;
mod limits;
mod operators;
mod postgres;
mod presumed_commit;
mod space;
mod take_over;
mod unfit;
