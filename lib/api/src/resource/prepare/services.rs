//! `PrepareForUpdate` of Services (upstream's `dropTypeDependentFields`).

use std::collections::HashSet;

use serde_json::{Value, json};

use super::{Old, drop_fields};
use crate::json::JsonExt;
use crate::json::items_mut;

/// Drops the fields that the new type does not support, unless the client changed them.
pub(in crate::resource) fn service(subresource: &str, new: &mut Value, old: Old<'_>) {
    // An invalid policy stays, for validation to reject.
    let is_policy = matches!(new["spec"]["internalTrafficPolicy"].as_str(), Some("Cluster" | "Local"));
    if new["spec"]["type"] == "ExternalName" && is_policy {
        drop_fields(new, &["internalTrafficPolicy"]);
    }
    let ("", Some(old)) = (subresource, old) else { return };
    let kind = |service: &Value| service["spec"]["type"].str().to_owned();
    let (old_type, new_type) = (kind(old), kind(new));
    let is_load_balancer = |kind: &str| kind == "LoadBalancer";
    let has_node_ports = |kind: &str| matches!(kind, "NodePort" | "LoadBalancer");
    let needs_health_check = |service: &Value| {
        is_load_balancer(&kind(service)) && service["spec"]["externalTrafficPolicy"] == "Local"
    };
    let is_external = |service: &Value| {
        has_node_ports(&kind(service))
            || (kind(service) == "ClusterIP" && !service["spec"]["externalIPs"].is_null())
    };

    if old_type != "ExternalName" && new_type == "ExternalName" {
        if new["spec"]["clusterIP"] == old["spec"]["clusterIP"]
            && new["spec"]["clusterIPs"] == old["spec"]["clusterIPs"]
        {
            drop_fields(new, &["clusterIP", "clusterIPs"]);
        }
        drop_if_same(new, old, "ipFamilies");
        drop_if_same(new, old, "ipFamilyPolicy");
    }
    if has_node_ports(&old_type) && !has_node_ports(&new_type) {
        let ports = |service: &Value| -> HashSet<Value> {
            let ports = service["spec"]["ports"].items().iter();
            ports.map(|port| port["nodePort"].clone()).filter(|port| !port.is_null() && port != 0).collect()
        };
        let before = ports(old);
        if ports(new).is_subset(&before) {
            for port in items_mut(&mut new["spec"], "ports").filter_map(Value::as_object_mut) {
                port.remove("nodePort");
            }
        }
    }
    if needs_health_check(old) && !needs_health_check(new) {
        drop_if_same(new, old, "healthCheckNodePort");
    }
    if is_load_balancer(&old_type) && !is_load_balancer(&new_type) {
        drop_if_same(new, old, "allocateLoadBalancerNodePorts");
        drop_if_same(new, old, "loadBalancerClass");
    }
    if is_external(old) && !is_external(new) {
        drop_if_same(new, old, "externalTrafficPolicy");
    }
    if !is_load_balancer(&new_type) {
        new["status"]["loadBalancer"] = json!({});
    }
}

fn drop_if_same(new: &mut Value, old: &Value, field: &str) {
    if new["spec"][field] == old["spec"][field] {
        drop_fields(new, &[field]);
    }
}
