//! Where the data of local volumes is, according to the nodes' disks. The API cannot say, since a restore rolls it back.
//!
//! Each node keeps [`record`]s, and its [`reporter`] publishes them with the copies that it holds. A control plane
//! collects the reports in a [`Survey`], from which a [`Verdict`] for each volume and the user's [`Finding`]s follow.

pub(crate) mod record;
pub(crate) mod report;
pub(super) mod reporter;
pub(crate) mod shared;

mod findings;
mod survey;
#[cfg(test)]
mod tests;
mod verdict;

pub(crate) use defaults::path::WORK_PREFIX;

pub(crate) use self::findings::{Finding, Impact};
pub(crate) use self::survey::{RECONNECT_TIMEOUT, RESPONSE_TIMEOUT, Silence, Survey};
pub(crate) use self::verdict::{Replica, Verdict};

/// The name of the copy in a work directory.
pub(crate) const STAGED: &str = "data";

pub(crate) fn is_volume_name(name: &str) -> bool {
    name.starts_with("pvc-") && api::validation::dns_label(name).is_empty()
}
