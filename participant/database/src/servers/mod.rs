//! Holds what differs between PostgreSQL, MySQL and MariaDB, behind one kind of connection.

pub(crate) mod connection;
pub(crate) mod database;
pub(crate) mod mysql;
pub(crate) mod need;
pub(crate) mod own;
pub(crate) mod postgres;
pub(crate) mod prepared;
pub(crate) mod reads;
