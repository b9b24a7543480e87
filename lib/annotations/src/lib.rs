//! What the built-in ingress does with each annotation. The ingress acts on it, and the API server warns of it.

pub mod class;
mod metadata;
pub mod paths;
mod review;
pub mod shared_hosts;
pub mod snippet;
mod support;
pub mod template;
pub mod traefik;
pub mod values;

pub use metadata::{Annotated, PREFIX, get, is_canary, is_true};
pub use review::{Finding, Ingress, forces_https, review};
pub use support::Effect;
