//! The module path that the included files expect.

#[path = "../../../../wladm/src/backups/space.rs"]
pub(crate) mod space;
