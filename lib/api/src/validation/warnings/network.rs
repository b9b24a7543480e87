//! Warnings for Services, endpoints, NetworkPolicies and Ingresses.

use serde_json::Value;

use super::super::field::FieldCursor;
use super::{Warnings, warn, warn_cidr, warn_ip};
use crate::json::JsonExt;

pub(crate) fn for_service(new: &Value, _: Option<&Value>) -> Warnings {
    let mut warnings = Warnings::new();
    let service = FieldCursor::root(new);
    let spec = service.field("spec");
    let text = |field: &str| spec.value[field].str();
    if service.field("metadata.annotations").key("service.kubernetes.io/topology-aware-hints").is_set() {
        warnings.push("annotation service.kubernetes.io/topology-aware-hints is deprecated, please use service.kubernetes.io/topology-mode instead".to_owned());
    }
    let (external, headless) = (text("type") == "ExternalName", text("clusterIP") == "None");
    if !external && !headless {
        spec.field("clusterIPs").items().for_each(|address| warn_ip(&address, &mut warnings));
    }
    let others = spec.field("externalIPs");
    if headless && text("type") == "ClusterIP" {
        for (ignored, field) in [
            (!text("loadBalancerIP").is_empty(), "loadBalancerIP"),
            (!others.is_empty(), "externalIPs"),
            (text("sessionAffinity") != "None", "SessionAffinity"),
        ] {
            if ignored {
                warnings.push(format!("spec.{field} is ignored for headless services"));
            }
        }
    }
    others.items().for_each(|address| warn_ip(&address, &mut warnings));
    if !others.is_empty() && !headless && !external {
        warnings.push(
            "spec.externalIPs is deprecated and may no longer be implemented in some clusters".to_owned(),
        );
    }
    if !text("loadBalancerIP").is_empty() {
        warn_ip(&spec.field("loadBalancerIP"), &mut warnings);
    }
    spec.field("loadBalancerSourceRanges").items().for_each(|cursor| warn_cidr(&cursor, &mut warnings));
    if external && !others.is_empty() {
        warnings.push("spec.externalIPs is ignored when spec.type is \"ExternalName\"".to_owned());
    }
    if !external && !text("externalName").is_empty() {
        warnings.push("spec.externalName is ignored when spec.type is not \"ExternalName\"".to_owned());
    }
    if text("trafficDistribution") == "PreferClose" {
        warn(
            &spec.field("trafficDistribution"),
            "\"PreferClose\" is deprecated; use \"PreferSameZone\"",
            &mut warnings,
        );
    }
    warnings
}

/// Whether a built-in controller manages the object; its addresses are canonical.
fn is_generated(object: &Value) -> bool {
    let manager = ["endpoints.kubernetes.io/managed-by", "endpointslice.kubernetes.io/managed-by"]
        .into_iter()
        .find_map(|label| object["metadata"]["labels"][label].as_str());
    manager.is_some_and(|manager| manager.ends_with("controller.k8s.io") || manager == "endpoint-controller")
}

/// Warnings for Endpoints and EndpointSlices.
pub(crate) fn for_endpoints(new: &Value, old: Option<&Value>) -> Warnings {
    let mut warnings = Warnings::new();
    let object = FieldCursor::root(new);
    if old.is_none() && new["addressType"] == "FQDN" {
        warnings.push("spec.addressType: FQDN endpoints are deprecated".to_owned());
    }
    if is_generated(new) {
        return warnings;
    }
    for subset in object.field("subsets").items() {
        for list in ["addresses", "notReadyAddresses"] {
            subset.field(list).items().for_each(|address| warn_ip(&address.field("ip"), &mut warnings));
        }
    }
    for endpoint in object.field("endpoints").items().filter(|_| new["addressType"] != "FQDN") {
        endpoint.field("addresses").items().for_each(|address| warn_ip(&address, &mut warnings));
    }
    warnings
}

pub(crate) fn for_network_policy(new: &Value, _: Option<&Value>) -> Warnings {
    let mut warnings = Warnings::new();
    let object = FieldCursor::root(new);
    for (direction, peers) in [("spec.ingress", "from"), ("spec.egress", "to")] {
        for rule in object.field(direction).items() {
            for peer in rule.field(peers).items() {
                let block = peer.field("ipBlock");
                warn_cidr(&block.field("cidr"), &mut warnings);
                block.field("except").items().for_each(|except| warn_cidr(&except, &mut warnings));
            }
        }
    }
    warnings
}

pub(crate) fn for_ingress(new: &Value, old: Option<&Value>) -> Warnings {
    let name = "kubernetes.io/ingress.class";
    let uses_old =
        !new["metadata"]["annotations"][name].is_null() && new["spec"]["ingressClassName"].is_null();
    let msg = format!("annotation {name:?} is deprecated, please use 'spec.ingressClassName' instead");
    if old.is_none() && uses_old { vec![msg] } else { Vec::new() }
}
