//! The registry: the built-in resources and their strategies.

mod builtin;
mod kinds;
mod prepare;

use std::sync::Arc;

/// AppArmor profiles, in fields and in annotations.
pub mod app_armor {
    pub use crate::app_armor::*;
}
pub use crate::descriptor::{Resource, Strategy, Subresource, Validate};
use crate::validation::custom;
pub use builtin::{builtin, builtin_in, gate};

/// The strategy of all custom resources.
pub static CUSTOM: Strategy =
    Strategy { updates_unconditionally: false, warnings: custom::finalizer_warnings, ..Strategy::COUNTED };

/// The built-in resource with that group, version and plural name.
pub fn find(group: &str, version: &str, plural: &str) -> Option<&'static Arc<Resource>> {
    builtin().iter().find(|r| r.plural == plural && r.group == group && r.version == version)
}
