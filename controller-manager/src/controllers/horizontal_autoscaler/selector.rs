//! Which pods an autoscaler measures, and whether another one claims them too.

use std::sync::Arc;

use api::selector::{Labels, SelectorError};
use client::Key;
use thiserror::Error;

use crate::pods::Pod;

/// Each metric costs a request and a reading for every pod in every period.
pub(super) const MAX_METRICS: usize = 100;

/// Why no metric is read. The messages about selectors are upstream's.
#[derive(Debug, Error)]
pub(super) enum SelectionError {
    #[error("spec.metrics has more than {MAX_METRICS} entries")]
    TooManyMetrics,
    #[error("the target is a federation template that cannot be measured: {0}")]
    NoMembers(String),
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
    /// Also true for the autoscaler that is being synced.
    pub(super) has_same_target: bool,
    /// The selector of its scale target, once that has been read.
    pub(super) selector: Option<Labels>,
}

/// Parses `status.selector` of a Scale.
pub(super) fn parse(text: &str) -> Result<Labels, SelectionError> {
    let selector = Labels::parse(text).map_err(SelectionError::Invalid)?;
    if selector.is_empty() { Err(SelectionError::Missing) } else { Ok(selector) }
}

/// Fails if more than one autoscaler has the target or any of its pods.
pub(super) fn check_exclusive(
    text: &str,
    pods: &[Arc<Pod>],
    neighbors: &[Neighbor],
) -> Result<(), SelectionError> {
    let overlaps = |selector: &Labels| pods.iter().any(|pod| selector.matches(&pod.labels));
    let claiming =
        neighbors.iter().filter(|one| one.has_same_target || one.selector.as_ref().is_some_and(overlaps));
    let names: Vec<_> = claiming.map(|one| one.key.to_string()).collect();
    if names.len() > 1 {
        return Err(SelectionError::Ambiguous { selector: text.to_owned(), autoscalers: names.join(" ") });
    }
    Ok(())
}
