//! Accounts for every field of a Service: who honours it, or why it has no effect. The patterns are
//! exhaustive, so a field that a new API version adds does not compile until it is listed here.

use k8s_openapi::api::core::v1::{ClientIPConfig, Service, ServicePort, ServiceSpec, SessionAffinityConfig};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::{backend, topology};

/// A message for each field that is valid and set, but has no effect on this Service.
pub(super) fn ignored(service: &Service) -> Vec<String> {
    let Some(ServiceSpec {
        // The API server allocates by these, or rejects them.
        allocate_load_balancer_node_ports: _,
        ip_family_policy: _,
        ip_families,
        type_,
        // The proxy. Validation rejects the last three where they do not apply.
        cluster_ip: _,
        cluster_ips: _,
        external_ips,
        external_name,
        internal_traffic_policy,
        session_affinity,
        session_affinity_config:
            None | Some(SessionAffinityConfig { client_ip: None | Some(ClientIPConfig { timeout_seconds: _ }) }),
        external_traffic_policy: _,
        health_check_node_port: _,
        load_balancer_source_ranges: _,
        // The load balancer controller, which reports its own failures.
        load_balancer_class: _,
        load_balancer_ip,
        // The endpoint controllers.
        ports,
        publish_not_ready_addresses,
        selector,
        traffic_distribution,
    }) = &service.spec
    else {
        return Vec::new();
    };
    let is = |field: &Option<String>, value: &str| field.as_deref() == Some(value);
    let is_set = |field: &Option<String>| field.as_ref().is_some_and(|text| !text.is_empty());
    let has_selector = selector.as_ref().is_some_and(|all| !all.is_empty());
    let has_family =
        |ip: &String| ip_families.iter().flatten().any(|one| (one == "IPv6") == ip.contains(':'));
    let external_ips = external_ips.as_deref().unwrap_or_default();
    let no_cluster_ip = (backend::is_headless(service), "without a cluster IP");
    let no_selector = (!has_selector, "without a selector");
    let rows = [
        ("externalIPs", !external_ips.is_empty(), no_cluster_ip),
        ("externalIPs", !no_cluster_ip.0, (!external_ips.iter().all(has_family), "outside spec.ipFamilies")),
        ("externalName", is_set(external_name), (!is(type_, "ExternalName"), "on this type")),
        ("internalTrafficPolicy", is(internal_traffic_policy, "Local"), no_cluster_ip),
        ("loadBalancerIP", is_set(load_balancer_ip), (!is(type_, "LoadBalancer"), "on this type")),
        ("ports.targetPort", ports.iter().flatten().any(names_target), no_selector),
        ("publishNotReadyAddresses", *publish_not_ready_addresses == Some(true), no_selector),
        ("selector", has_selector, (is(type_, "ExternalName"), "on this type")),
        ("sessionAffinity", is(session_affinity, "ClientIP"), no_cluster_ip),
        ("trafficDistribution", is_set(traffic_distribution), no_cluster_ip),
        ("trafficDistribution", is_set(traffic_distribution), no_selector),
        (
            "trafficDistribution",
            is_set(traffic_distribution),
            (topology::is_requested(service), "with topology-mode Auto"),
        ),
    ];
    let rows = rows.into_iter().filter(|(_, is_set, (applies, _))| *is_set && *applies);
    rows.map(|(field, _, (_, why))| format!("spec.{field} has no effect {why}")).collect()
}

/// Without a selector, a numeric `targetPort` conventionally repeats the slices' port; a name means nothing.
fn names_target(port: &ServicePort) -> bool {
    let ServicePort {
        // Copied to the slices.
        app_protocol: _,
        // The proxy and cluster DNS.
        name: _,
        node_port: _,
        port: _,
        protocol: _,
        target_port,
    } = port;
    matches!(target_port, Some(IntOrString::String(_)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_field_is_reported_only_where_it_has_no_effect() {
        let (headless, manual) = (("clusterIP", json!("None")), ("selector", json!(null)));
        for (field, value, (other, other_value)) in [
            ("externalIPs", json!(["192.0.2.1"]), ("ipFamilies", json!(["IPv6"]))),
            ("externalIPs", json!(["192.0.2.1"]), headless.clone()),
            ("externalName", json!(""), ("externalName", json!("example.com"))),
            ("internalTrafficPolicy", json!("Local"), headless.clone()),
            ("loadBalancerIP", json!("192.0.2.1"), ("type", json!("NodePort"))),
            ("ports", json!([{"port": 80, "targetPort": "web"}]), manual.clone()),
            ("publishNotReadyAddresses", json!(true), manual.clone()),
            ("selector", json!({"a": "b"}), ("type", json!("ExternalName"))),
            ("sessionAffinity", json!("ClientIP"), headless),
            ("trafficDistribution", json!("PreferSameNode"), manual),
        ] {
            let mut spec = json!({"type": "LoadBalancer", "clusterIP": "10.96.0.2", "ipFamilies": ["IPv4"], "selector": {"a": "b"}});
            let mut with = |field: &str, value| {
                spec[field] = value;
                ignored(&serde_json::from_value(json!({"spec": spec})).unwrap())
            };
            assert_eq!(with(field, value), [""; 0]);
            let messages = with(other, other_value);
            assert!(
                messages.len() == 1 && messages[0].starts_with(&format!("spec.{field}")),
                "{field}: {messages:?}"
            );
        }
    }
}
