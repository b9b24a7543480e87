//! Turns the devices that the search took into a claim's `status.allocation`.

use std::hash::{DefaultHasher, Hash, Hasher};

use api::Release;
use api::quantity::{Notation, Quantity};
use client::Object;
use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use k8s_openapi::api::resource::v1::{
    AllocationResult, Device, DeviceAllocationConfiguration, DeviceAllocationResult,
    DeviceRequestAllocationResult, ResourceClaim,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;

use super::candidates::AvailableDevice;
use super::pool::NodeSelection;
use super::request::Alternative;
use super::search::Pick;

pub(super) fn describe(
    claim: &ResourceClaim,
    picks: &[Pick<'_>],
    offers: &[AvailableDevice<'_>],
    node: &str,
) -> AllocationResult {
    let results = picks.iter().enumerate().map(|(index, Pick { choice, candidate, .. })| {
        let (AvailableDevice { slice, device, .. }, alternative) =
            (offers[candidate.offer], choice.alternative);
        let consumed = candidate.share.as_ref().filter(|share| !share.is_empty()).map(|share| {
            share.iter().map(|(name, amount)| (name.clone(), text(device, name, *amount))).collect()
        });
        DeviceRequestAllocationResult {
            request: alternative.name.clone(),
            driver: slice.pool.0.clone(),
            pool: slice.pool.1.clone(),
            device: device.name.clone(),
            admin_access: alternative.is_admin.then_some(true),
            tolerations: alternative.tolerations.clone(),
            share_id: candidate.share.as_ref().map(|_| share_id(claim, index)),
            consumed_capacity: consumed,
            binding_conditions: device.binding_conditions.clone(),
            binding_failure_conditions: device.binding_failure_conditions.clone(),
        }
    });
    let mut chosen: Vec<_> = picks.iter().map(|pick| pick.choice.alternative).collect();
    chosen.dedup_by(|one, other| one.name == other.name);
    let devices = DeviceAllocationResult {
        results: non_empty(results.collect()),
        config: non_empty(configuration(claim, &chosen, Release::served())),
    };
    AllocationResult {
        devices: Some(devices),
        node_selector: node_selector(picks.iter().map(|pick| offers[pick.candidate.offer]), node),
        allocation_timestamp: None,
    }
}

fn non_empty<T>(items: Vec<T>) -> Option<Vec<T>> {
    (!items.is_empty()).then_some(items)
}

/// Formats an amount in the notation of the device's capacity.
fn text(device: &Device, name: &str, amount: Quantity) -> Text {
    let capacity = device.capacity.as_ref().and_then(|all| all.get(name));
    let notation = capacity.and_then(|capacity| Quantity::parse_with_notation(&capacity.value.0).ok());
    Text(amount.text(notation.map_or(Notation::Decimal, |(_, notation)| notation)))
}

/// A UUID that differs between the results of a claim, and between claims and their versions.
fn share_id(claim: &ResourceClaim, index: usize) -> String {
    let [high, low] = [0_u8, 1].map(|half| {
        let mut hasher = DefaultHasher::new();
        (claim.key(), claim.uid(), claim.revision(), index, half).hash(&mut hasher);
        format!("{:016x}", hasher.finish())
    });
    format!("{}-{}-4{}-8{}-{}", &high[..8], &high[8..12], &high[13..], &low[1..4], &low[4..])
}

/// The configuration of the classes, once each, then the claim's, which thus takes precedence.
fn configuration(
    claim: &ResourceClaim,
    chosen: &[&Alternative],
    release: Release,
) -> Vec<DeviceAllocationConfiguration> {
    let mut all = Vec::new();
    for (index, alternative) in chosen.iter().enumerate() {
        let has_class = |other: &&&Alternative| other.class.name() == alternative.class.name();
        if chosen[..index].iter().any(|other| has_class(&other)) {
            continue;
        }
        let requests: Vec<_> = chosen.iter().filter(has_class).map(|other| other.name.clone()).collect();
        all.extend(alternative.class.spec.config.iter().flatten().map(|config| {
            DeviceAllocationConfiguration {
                source: "FromClass".to_owned(),
                requests: Some(requests.clone()),
                opaque: config.opaque.clone(),
            }
        }));
    }
    for config in claim.spec.devices.iter().flat_map(|devices| devices.config.iter().flatten()) {
        let names = config.requests.as_deref().unwrap_or_default();
        if names.is_empty() || chosen.iter().any(|alternative| alternative.is_among(names)) {
            all.push(DeviceAllocationConfiguration {
                source: "FromClaim".to_owned(),
                requests: config.requests.clone(),
                opaque: config.opaque.clone(),
            });
        }
    }

    // No names stand for all requests.
    if release >= Release::V1_37 {
        for config in &mut all {
            config.requests.take_if(|names| chosen.iter().all(|alternative| alternative.is_among(names)));
        }
    }
    all
}

/// The nodes that reach all of the devices; `None` forevery node.
fn node_selector<'a>(offers: impl Iterator<Item = AvailableDevice<'a>>, node: &str) -> Option<NodeSelector> {
    let (mut fields, mut labels) = (Vec::new(), Vec::new());
    for AvailableDevice { slice, device, .. } in offers {
        let terms = match slice.node_selection_of(device) {
            NodeSelection::All => Some(&[][..]),
            NodeSelection::Selected(selector) => Some(&selector.node_selector_terms[..]),
            NodeSelection::Node(_) | NodeSelection::Unstated => None,
        };
        // Validation allows one term; several could not be intersected into one.
        let Some(terms) = terms.filter(|terms| terms.len() <= 1 && device.binds_to_node != Some(true)) else {
            let (key, operator) = ("metadata.name".to_owned(), "In".to_owned());
            fields = vec![NodeSelectorRequirement { key, operator, values: Some(vec![node.to_owned()]) }];
            labels.clear();
            break;
        };
        for term in terms {
            add_new(&mut fields, term.match_fields.as_deref());
            add_new(&mut labels, term.match_expressions.as_deref());
        }
    }
    let term = NodeSelectorTerm { match_fields: non_empty(fields), match_expressions: non_empty(labels) };
    (term != NodeSelectorTerm::default()).then(|| NodeSelector { node_selector_terms: vec![term] })
}

fn add_new(all: &mut Vec<NodeSelectorRequirement>, more: Option<&[NodeSelectorRequirement]>) {
    for requirement in more.unwrap_or_default() {
        if !all.contains(requirement) {
            all.push(requirement.clone());
        }
    }
}
