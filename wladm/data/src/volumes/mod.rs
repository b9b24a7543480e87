//! The built-in provisioner's local volumes: what a node keeps, and how it is transferred, imported and moved. Upstream
//! has no counterpart. docs/develop/architecture.md shows a volume's life and the order of the locks.

pub mod cordons;
pub mod finding;
pub mod history;
pub mod import;
pub mod inventory;
pub mod location;
pub(crate) mod locks;
pub mod model;
pub mod moves;
pub(crate) mod node_annotation;
pub mod objects;
pub mod transfer;

pub(crate) mod demand;
mod fields;
pub(crate) mod journal;
pub(crate) mod layout;
pub(crate) mod placement;
pub(crate) mod workload;
