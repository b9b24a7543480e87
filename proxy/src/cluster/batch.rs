//! The Services and pods that one sync has read.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::Key;
use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use super::{CachedSlice, Cluster};
use crate::services::is_proxied;

/// One version of each object that a sync has rendered, which every later step of that sync gets too.
///
/// The caches change during a sync. A step that read them again would record a version that the rules do not have
/// yet, and would then skip it as unchanged in the sync that installs it.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub services: BTreeMap<Key, ServiceSnapshot>,
    /// `None` for a deleted pod.
    pub pods: BTreeMap<Key, Option<Arc<Pod>>>,
}

/// A Service and its EndpointSlices, as a sync has read them.
#[derive(Debug)]
pub(crate) struct ServiceSnapshot {
    service: Option<Arc<Service>>,
    slices: Vec<Arc<CachedSlice>>,
}

impl Batch {
    /// Reads a Service from the caches, unless the batch has it.
    pub(crate) fn read_service(&mut self, cluster: &Cluster, key: &Key) -> &ServiceSnapshot {
        self.services.entry(key.clone()).or_insert_with(|| {
            let service = cluster.services.get(key);
            let needs_slices = service.as_deref().is_some_and(is_proxied);
            let slices = if needs_slices { cluster.cached_slices_of(key) } else { Vec::new() };
            ServiceSnapshot { service, slices }
        })
    }

    /// Reads a pod from the cache, unless the batch has it.
    pub(crate) fn read_pod(&mut self, cluster: &Cluster, key: &Key) -> Option<&Pod> {
        self.pods.entry(key.clone()).or_insert_with(|| cluster.pods.get(key)).as_deref()
    }
}

impl ServiceSnapshot {
    /// `None` if the Service was deleted.
    pub(crate) fn service(&self) -> Option<&Service> {
        self.service.as_deref()
    }

    /// Empty unless the Service is proxied. Expanded at each call, so that a full sync never holds all API objects.
    pub(crate) fn slices(&self) -> Vec<Arc<EndpointSlice>> {
        self.slices.iter().map(|slice| slice.to_api()).collect()
    }
}
