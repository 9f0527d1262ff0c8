//! Short runs under kills and power cuts. They keep the processors busy, so they are a program of their own.

mod chaos;
#[cfg(feature = "long")]
mod long;
mod power_cuts;
