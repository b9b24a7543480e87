//! The module paths that the included files expect.

#[path = "../../../../../deploy/src/backup/space.rs"]
mod space;
pub(crate) mod volumes;
