//! The module paths that the included files expect.

#[path = "../../../../../wladm/src/backups/space.rs"]
mod space;
pub(crate) mod volumes;
