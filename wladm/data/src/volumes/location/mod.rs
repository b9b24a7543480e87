//! What a node knows about its local volumes. It keeps [`record`]s, and its [`reporter`] publishes them with the copies
//! that it holds.

pub(crate) mod record;
pub mod report;
pub(crate) mod reporter;

pub(crate) use defaults::path::WORK_PREFIX;

/// The name of the copy in a work directory.
pub(crate) const STAGED: &str = "data";

pub fn is_volume_name(name: &str) -> bool {
    name.starts_with("pvc-") && api::validation::dns_label(name).is_empty()
}
