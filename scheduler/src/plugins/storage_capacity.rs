//! The topology segments in which a CSI driver has capacity for a new volume (KEP-1472), and the score of a node's
//! storage (KEP-4049).

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use api::quantity::Quantity;
use api::selector::Labels;
use client::{Key, Object};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::{CSIStorageCapacity, StorageClass};

use super::node_resources::{interpolate, percent};
use crate::cache::Volumes;

type Segments = Vec<Arc<CSIStorageCapacity>>;

/// The topology segments in which one claim would fit.
#[derive(Debug, Default)]
pub(super) struct AvailableCapacity {
    /// Segments by a label that they require: a driver of local disks has a segment for each node.
    by_label: BTreeMap<String, HashMap<String, Segments>>,
    others: Segments,
}

impl AvailableCapacity {
    /// `None` if the class's driver does not publish its capacity.
    pub(super) fn of(claim: &PersistentVolumeClaim, class: &StorageClass, volumes: &Volumes) -> Option<Self> {
        let driver = volumes.drivers.get(&Key::new("", class.provisioner.as_str()))?;
        driver.spec.storage_capacity.filter(|publishes| *publishes)?;
        let size = super::volumes::requested_size(claim)?;
        let mut available = Self::default();
        for segment in volumes.capacities.get(class.name()) {
            let limit = segment.maximum_volume_size.as_ref().or(segment.capacity.as_ref());
            let fits =
                limit.and_then(|limit| Quantity::parse(&limit.0).ok()).is_some_and(|limit| limit >= size);
            let Some(topology) = segment.node_topology.as_ref().filter(|_| fits) else { continue };
            let segments = match topology.match_labels.iter().flatten().next() {
                Some((key, value)) => {
                    available.by_label.entry(key.clone()).or_default().entry(value.clone()).or_default()
                }
                None => &mut available.others,
            };
            segments.push(segment);
        }
        Some(available)
    }

    /// Whether a node with these labels is in one of the segments.
    pub(super) fn includes(&self, labels: &BTreeMap<String, String>) -> bool {
        self.segments(labels).next().is_some()
    }

    /// The bytes that are free in the largest segment of a node with these labels.
    pub(super) fn free_bytes(&self, labels: &BTreeMap<String, String>) -> Option<i64> {
        let free = self.segments(labels).filter_map(|segment| {
            Quantity::parse(&segment.capacity.as_ref().or(segment.maximum_volume_size.as_ref())?.0).ok()
        });
        free.max().map(Quantity::value)
    }

    fn segments<'a>(
        &'a self,
        labels: &'a BTreeMap<String, String>,
    ) -> impl Iterator<Item = &'a Arc<CSIStorageCapacity>> {
        let near = self.by_label.iter().filter_map(|(key, by_value)| by_value.get(labels.get(key)?));
        near.flatten().chain(&self.others).filter(|segment| {
            let selector =
                segment.node_topology.as_ref().and_then(|topology| Labels::from_object(topology).ok());
            selector.is_some_and(|selector| selector.matches(labels))
        })
    }
}

/// The bytes that a pod's claims of one storage class request on a node, and the bytes that they come out of.
#[derive(Debug, Default)]
pub(super) struct Utilization {
    pub(super) requested: i64,
    pub(super) capacity: i64,
}

/// The mean score of the storage classes; 0 if there is none.
pub(super) fn score(shape: &[(i64, i64)], classes: &BTreeMap<&str, Utilization>) -> i64 {
    let scores = classes.values().map(|&Utilization { requested, capacity }| {
        let fits = capacity > 0 && (0..=capacity).contains(&requested);
        interpolate(shape, if fits { percent(requested, capacity) } else { 100 })
    });
    let count = i64::try_from(classes.len()).unwrap_or(i64::MAX).max(1);
    (scores.sum::<i64>() + count / 2) / count
}
