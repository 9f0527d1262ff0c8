//! The Helm chart, on a real control plane. `tests/scripts/check-chart` installs the programs and runs this.
//!
//! The gate runs only `variants`. The other tests also run the pods, as processes, and belong to the long tier.

mod api;
mod application;
mod container;
mod kubelet;
mod on_a_volume;
mod on_etcd;
mod on_postgres;
mod site;
mod variants;
