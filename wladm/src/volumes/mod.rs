//! The built-in provisioner's local volumes: where their data is, and how it is copied, moved and recovered. Upstream
//! has no counterpart. docs/develop/architecture.md shows a volume's life and the order of the locks.

pub(crate) mod agent;
pub(crate) mod backup;
pub(crate) mod copies;
pub(crate) mod cordons;
pub(crate) mod history;
pub(crate) mod import;
pub(crate) mod inventory;
pub(crate) mod location;
pub(crate) mod locks;
pub(crate) mod model;
pub(crate) mod moves;
pub(crate) mod objects;
pub(crate) mod recover;
pub(crate) mod restic;
pub(crate) mod transfer;

mod demand;
mod fields;
mod journal;
mod layout;
mod placement;
mod workload;
