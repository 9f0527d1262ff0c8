//! Coordinators that share a log on a real etcd.

mod chaos;
mod copy;
mod finding;
mod guide;
mod images;
mod late_calls;
mod limits;
mod operators;
mod take_over;
mod unfit;
