//! Public paths of earlier releases.

pub use crate::commands::{addons, address, apply, backup, federation, fleet, support, upgrade};

pub mod certs {
    pub use crate::agent::certs::ensure_reservable;
    pub use crate::commands::certs::*;
}
