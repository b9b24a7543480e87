//! The module paths that the included files expect.

#[path = "../../../../../wladm/src/backup/space.rs"]
mod space;
pub(crate) mod volumes;
