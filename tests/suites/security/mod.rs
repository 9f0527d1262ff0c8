//! TLS, identities and roles, on real processes.

mod authorities;
mod bounds;
mod common;
mod databases;
mod external;
mod files;
mod guide;
mod moving;
mod orders;
mod pki;
mod python;
mod refusals;
mod roles;
mod secrets;
mod tokens;
