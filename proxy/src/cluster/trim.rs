//! Drops the bulky fields that the proxy never reads before an object is cached, as an informer's transform does.

use std::collections::BTreeMap;

use client::{Client, Informer, Object};
use k8s_openapi::api::core::v1::{Node, NodeCondition, NodeStatus, Service};

use crate::reserved::INGRESS_PORTS_ANNOTATION;
use crate::services::{SERVICE_PROXY_NAME, SOURCE_RANGES_ANNOTATION};
use crate::subnets;

/// On a derived Service, the name of the ServiceImport whose ClusterSet IP it has.
pub(crate) const IMPORT_NAME: &str = "multicluster.kubernetes.io/service-name";

/// An informer that drops managed fields and applies `trim`.
pub(super) fn informer<K: Object>(client: &Client, trim: fn(&mut K)) -> Informer<K> {
    Informer::new(client).without_managed_fields().trimmed(trim)
}

pub(super) fn service(service: &mut Service) {
    let metadata = &mut service.metadata;
    retain(&mut metadata.labels, &[SERVICE_PROXY_NAME, IMPORT_NAME]);
    retain(&mut metadata.annotations, &[SOURCE_RANGES_ANNOTATION]);
    (metadata.owner_references, metadata.finalizers) = (None, None);
    if let Some(spec) = &mut service.spec {
        (spec.selector, spec.ip_families, spec.ip_family_policy) = (None, None, None);
    }
    // A decoded list has capacity for four items; its clone has none to spare.
    *service = service.clone();
}

pub(super) fn node(node: &mut Node) {
    retain(&mut node.metadata.annotations, &[INGRESS_PORTS_ANNOTATION, subnets::ANNOTATION]);
    if let Some(held) = node.metadata.annotations.as_mut().and_then(|all| all.get_mut(subnets::ANNOTATION)) {
        *held = subnets::entry(held).unwrap_or_default().to_owned();
    }

    let ready = |all: Vec<NodeCondition>| Some(vec![all.into_iter().find(|one| one.type_ == "Ready")?]);
    node.status = node.status.take().map(|status| NodeStatus {
        addresses: status.addresses,
        conditions: status.conditions.and_then(ready),
        ..Default::default()
    });
}

fn retain(map: &mut Option<BTreeMap<String, String>>, keys: &[&str]) {
    map.iter_mut().for_each(|map| map.retain(|key, _| keys.contains(&key.as_str())));
    map.take_if(|map| map.is_empty());
}
