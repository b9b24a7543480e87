//! Which pods an autoscaler measures, and whether another one claims them too.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::selector::{Labels, SelectorError};
use client::Key;
use k8s_openapi::api::core::v1::Pod;
use thiserror::Error;

/// Why the target's selector cannot be used. The messages are upstream's.
#[derive(Debug, Error)]
pub(super) enum Unusable {
    #[error("selector is required")]
    Missing,
    #[error("couldn't convert selector into a corresponding internal selector object")]
    Invalid(#[source] SelectorError),
    #[error("pods by selector {selector} are controlled by multiple HPAs: [{autoscalers}]")]
    Ambiguous { selector: String, autoscalers: String },
}

/// An autoscaler of the same namespace.
pub(super) struct Neighbor {
    pub(super) key: Key,
    /// True of the autoscaler itself.
    pub(super) has_same_target: bool,
    /// Its target's selector, once it has been read.
    pub(super) selector: Option<Labels>,
}

/// Parses `status.selector` of a Scale.
pub(super) fn parse(text: &str) -> Result<Labels, Unusable> {
    let selector = Labels::parse(text).map_err(Unusable::Invalid)?;
    if selector.is_empty() { Err(Unusable::Missing) } else { Ok(selector) }
}

pub(super) fn selects(selector: &Labels, pod: &Pod) -> bool {
    selector.matches(pod.metadata.labels.as_ref().unwrap_or(&BTreeMap::new()))
}

/// Fails if more than one autoscaler has the target or any of its pods.
pub(super) fn check_exclusive(text: &str, pods: &[Arc<Pod>], neighbors: &[Neighbor]) -> Result<(), Unusable> {
    let overlaps = |selector: &Labels| pods.iter().any(|pod| selects(selector, pod));
    let claiming =
        neighbors.iter().filter(|one| one.has_same_target || one.selector.as_ref().is_some_and(overlaps));
    let names: Vec<_> = claiming.map(|one| one.key.to_string()).collect();
    if names.len() > 1 {
        return Err(Unusable::Ambiguous { selector: text.to_owned(), autoscalers: names.join(" ") });
    }
    Ok(())
}
