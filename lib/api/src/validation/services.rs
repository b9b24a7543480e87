//! Validation of Services.

use std::collections::BTreeSet;

use serde_json::Value;

use super::compare::{index_by, string_set};
use super::field::{ErrorList, FieldCursor};
use super::formats::{cidr, dns_label, dns_subdomain, ip, parse_ip, qualified_name};
use super::probes::validate_port;
use super::{endpoints, metadata};
use crate::FieldError;
use crate::json::JsonExt;

const LOAD_BALANCER_ONLY: &str = "may only be used when `type` is 'LoadBalancer'";
const IMMUTABLE: &str = "may not change once set";
pub(super) const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
const TOPOLOGY_MODE: &str = "service.kubernetes.io/topology-mode";
const TOPOLOGY_HINTS: &str = "service.kubernetes.io/topology-aware-hints";

pub(crate) fn validate_service(subresource: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let service = FieldCursor::root(new);
    metadata::validate_write(&service, old, dns_label, errs);
    if subresource == "status" {
        validate_status(&service, old, errs);
        return;
    }
    let spec = service.field("spec");
    if let Some(old) = old {
        validate_update(&spec, &old["spec"], errs);
    }
    validate_spec(&service, &spec, old.map_or(&Value::Null, |old| &old["spec"]), errs);
}

fn is_headless(spec: &Value) -> bool {
    spec["clusterIPs"].as_array().is_some_and(|all| all.len() == 1 && all[0] == "None")
}

fn validate_spec(service: &FieldCursor, spec: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let (mode, hints) = (
        service.field("metadata.annotations").value.get(TOPOLOGY_MODE),
        service.value["metadata"]["annotations"].get(TOPOLOGY_HINTS),
    );
    if mode.is_some() && hints.is_some() && mode != hints {
        let msg = format!("must match annotations[{TOPOLOGY_HINTS}] when both are specified");
        service.field("metadata.annotations").key(TOPOLOGY_MODE).invalid(errs, &msg);
    }
    let (kind, headless) = (spec.field("type").str(), is_headless(spec.value));
    let ports = spec.field("ports");
    if ports.is_empty() && !headless && kind != "ExternalName" {
        ports.required(errs, "");
    }
    validate_type_fields(spec, headless, errs);
    validate_ports(&ports, errs);
    metadata::validate_labels(&spec.field("selector"), errs);
    validate_session_affinity(spec, errs);
    if kind != "ExternalName" {
        validate_cluster_ips(spec, headless, old, errs);
    }
    let known = string_set(&old["externalIPs"]);
    for address in spec.field("externalIPs").items() {
        let is_stored = known.contains(address.str());
        let before = errs.len();
        if !is_stored {
            address.may_be(ip, errs);
        }
        if errs.len() == before {
            endpoints::validate_endpoint_ip(&address, errs);
        }
    }
    spec.field("type").must_be_one_of(&["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"], errs);
    validate_port_numbers(&ports, kind, errs);
    validate_source_ranges(service, spec, old, errs);
    validate_load_balancer_fields(spec, kind, errs);
    validate_traffic_policies(spec, kind, errs);
}

fn validate_type_fields(spec: &FieldCursor, headless: bool, errs: &mut ErrorList) {
    let kind = spec.field("type").str();
    match kind {
        "LoadBalancer" | "NodePort" if headless => {
            let msg = format!("may not be set to 'None' for {kind} services");
            spec.field("clusterIPs").item(0).invalid(errs, &msg);
        }
        "ExternalName" => {
            for field in ["clusterIPs", "ipFamilies", "ipFamilyPolicy"] {
                if spec.field(field).is_set()
                    && !(spec.field(field).value.is_array() && spec.field(field).is_empty())
                {
                    spec.field(field).forbidden(errs, "may not be set for ExternalName services");
                }
            }
            let name = spec.field("externalName");
            let text = name.str().strip_suffix('.').unwrap_or(name.str());
            name.with_value(&text.into()).must_be(dns_subdomain, errs);
        }
        _ => {}
    }
}

fn validate_ports(ports: &FieldCursor, errs: &mut ErrorList) {
    let mut names = BTreeSet::new();
    for port in ports.items() {
        let name = port.field("name");
        if name.is_empty() {
            if ports.len() > 1 {
                name.required(errs, "");
            }
        } else {
            name.may_be(dns_label, errs);
            name.must_be_unique(&mut names, errs);
        }
        port.field("port").or_zero().within(1, 65535, errs);
        port.field("protocol").must_be_one_of(&["SCTP", "TCP", "UDP"], errs);
        validate_port(&port.field("targetPort"), errs);
        port.field("appProtocol").may_be(qualified_name, errs);
    }
}

fn validate_session_affinity(spec: &FieldCursor, errs: &mut ErrorList) {
    let (affinity, config) = (spec.field("sessionAffinity"), spec.field("sessionAffinityConfig"));
    affinity.must_be_one_of(&["ClientIP", "None"], errs);
    match affinity.str() {
        "ClientIP" => {
            let timeout = config.field("clientIP").field("timeoutSeconds").int();
            if !(1..=86400).contains(&timeout) {
                let msg = "must be greater than 0 and less than 86400";
                config.field("clientIP").field("timeoutSeconds").invalid(errs, msg);
            }
        }
        "None" if config.is_set() => config.forbidden(errs, "must not be set when session affinity is None"),
        _ => {}
    }
}

/// Validates a Service's cluster IPs and IP families, before the allocator assigns any.
pub fn families(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errs = ErrorList::new();
    let old = old.map_or(&Value::Null, |old| &old["spec"]);
    validate_cluster_ips(&FieldCursor::root(new).field("spec"), is_headless(&new["spec"]), old, &mut errs);
    errs
}

/// Validates `clusterIP`, `clusterIPs`, `ipFamilies` and `ipFamilyPolicy` against each other.
fn validate_cluster_ips(spec: &FieldCursor, headless: bool, old: &Value, errs: &mut ErrorList) {
    let (one, all) = (spec.field("clusterIP"), spec.field("clusterIPs"));
    let (families, policy) = (spec.field("ipFamilies"), spec.field("ipFamilyPolicy"));
    if one.is_empty() {
        if !all.is_empty() {
            all.invalid(errs, "must be empty when `clusterIP` is not specified");
        }
    } else if all.is_empty() {
        all.required(errs, "");
    } else if all.value[0] != *one.value {
        all.invalid(errs, "first value must match `clusterIP`");
    }
    for (family, is_repeat) in families.items_with_repeats() {
        family.may_be_one_of(&["IPv4", "IPv6"], errs);
        if is_repeat {
            family.duplicate(errs);
        }
    }
    policy.may_be_one_of(&["PreferDualStack", "RequireDualStack", "SingleStack"], errs);
    let (before, known) = (errs.len(), string_set(&old["clusterIPs"]));
    for (index, address) in all.items().enumerate() {
        if index == 0 && address.str() == "None" {
            if all.len() > 1 {
                all.invalid(errs, "'None' must be the first and only value");
            }
        } else if !known.contains(address.str()) {
            address.may_be(ip, errs);
        }
    }
    let malformed = errs.len() > before;
    if all.len() > 2 {
        all.invalid(errs, "may only hold up to 2 values");
    }
    if malformed || headless {
        return;
    }
    let is_v6 = |text: &str| text.contains(':');
    if all.len() > 1 && all.strs().all(is_v6) == all.strs().any(is_v6) {
        all.invalid(errs, "may specify no more than one IP for each IP family");
    }
    for (index, (address, family)) in all.items().zip(families.strs()).enumerate() {
        if matches!(family, "IPv4" | "IPv6") && (family == "IPv6") != is_v6(address.str()) {
            address
                .invalid(errs, &format!("expected an {family} value as indicated by `ipFamilies[{index}]`"));
        }
    }
}

fn validate_port_numbers(ports: &FieldCursor, kind: &str, errs: &mut ErrorList) {
    let node_port = |port: &Value| port["nodePort"].as_i64().unwrap_or_default();
    for port in ports.items().filter(|port| kind == "ClusterIP" && node_port(port.value) != 0) {
        port.field("nodePort").forbidden(errs, "may not be used when `type` is 'ClusterIP'");
    }
    let mut seen = BTreeSet::new();
    for port in ports.items().filter(|port| node_port(port.value) != 0) {
        if !seen.insert((node_port(port.value), port.field("protocol").str())) {
            port.field("nodePort").duplicate(errs);
        }
    }
    seen.clear();
    for port in ports.items() {
        if !seen.insert((port.field("port").int(), port.field("protocol").str())) {
            let key = serde_json::json!({"protocol": port.value["protocol"], "port": port.value["port"]});
            port.with_value(&key).duplicate(errs);
        }
    }
}

fn validate_source_ranges(service: &FieldCursor, spec: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let is_load_balancer = spec.field("type").str() == "LoadBalancer";
    let ranges = spec.field_as("loadBalancerSourceRanges", "LoadBalancerSourceRanges");
    if !ranges.is_empty() {
        if !is_load_balancer {
            ranges.forbidden(errs, LOAD_BALANCER_ONLY);
        }
        let known = string_set(&old["loadBalancerSourceRanges"]);
        for range in ranges.items() {
            if !known.contains(range.str()) {
                range.with_value(&range.str().trim().into()).may_be(cidr, errs);
            }
        }
        return;
    }
    let annotations = service.field("metadata.annotations");
    let annotation = annotations.key(SOURCE_RANGES);
    if !annotation.is_set() {
        return;
    }
    if !is_load_balancer {
        annotation.forbidden(errs, LOAD_BALANCER_ONLY);
    }
    for range in annotation.str().split(',').map(str::trim).filter(|_| !annotation.str().trim().is_empty()) {
        annotation.with_value(&range.into()).may_be(cidr, errs);
    }
}

fn validate_load_balancer_fields(spec: &FieldCursor, kind: &str, errs: &mut ErrorList) {
    let allocate = spec.field("allocateLoadBalancerNodePorts");
    if kind != "LoadBalancer" && allocate.is_set() {
        allocate.forbidden(errs, LOAD_BALANCER_ONLY);
    }
    validate_load_balancer_class(spec, errs);
}

fn validate_load_balancer_class(spec: &FieldCursor, errs: &mut ErrorList) {
    let class = spec.field("loadBalancerClass");
    if spec.value["type"] == "LoadBalancer" {
        class.may_be(qualified_name, errs);
    } else if class.is_set() {
        class.forbidden(errs, LOAD_BALANCER_ONLY);
    }
}

/// Whether the Service is reachable from outside the cluster.
fn is_exposed(spec: &FieldCursor, kind: &str) -> bool {
    matches!(kind, "LoadBalancer" | "NodePort")
        || kind == "ClusterIP" && !spec.field("externalIPs").is_empty()
}

fn validate_traffic_policies(spec: &FieldCursor, kind: &str, errs: &mut ErrorList) {
    let (external, check) = (spec.field("externalTrafficPolicy"), spec.field("healthCheckNodePort"));
    if is_exposed(spec, kind) {
        external.must_be_one_of(&["Cluster", "Local"], errs);
    } else if !external.is_empty() {
        external.invalid(errs, "may only be set for externally-accessible services");
    }
    let has_health_check = kind == "LoadBalancer" && external.str() == "Local";
    if has_health_check && check.int() == 0 {
        check.required(errs, "");
    } else if has_health_check {
        check.within(1, 65535, errs);
    } else if check.int() != 0 {
        let msg = "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
        check.invalid(errs, msg);
    }
    let internal = spec.field("internalTrafficPolicy");
    if !internal.is_set() && matches!(kind, "NodePort" | "LoadBalancer" | "ClusterIP") {
        internal.required(errs, "");
    }
    internal.may_be_one_of(&["Cluster", "Local"], errs);
    spec.field("trafficDistribution")
        .may_be_one_of(&["PreferClose", "PreferSameZone", "PreferSameNode"], errs);
}

/// Cluster IPs, IP families, the load balancer class and the health check port are immutable.
fn validate_update(spec: &FieldCursor, old: &Value, errs: &mut ErrorList) {
    let is_external = |spec: &Value| spec["type"] == "ExternalName";
    let (was_headless, headless) = (is_headless(old), is_headless(spec.value));
    if !is_external(old) && !is_external(spec.value) {
        if !(was_headless && headless) {
            validate_dual_stack_update(spec, old, ("clusterIPs", "clusterIP"), errs);
        }
        if was_headless == headless && !headless {
            validate_dual_stack_update(spec, old, ("ipFamilies", "ipFamily"), errs);
        }
    }
    let is_load_balancer = |spec: &Value| spec["type"] == "LoadBalancer";
    let class = spec.field("loadBalancerClass");
    if is_load_balancer(old) && is_load_balancer(spec.value) && *class.value != old["loadBalancerClass"] {
        class.invalid(errs, IMMUTABLE);
    }
    validate_load_balancer_class(spec, errs);
    let has_health_check = |spec: &Value| is_load_balancer(spec) && spec["externalTrafficPolicy"] == "Local";
    let check = spec.field("healthCheckNodePort");
    if has_health_check(old) && has_health_check(spec.value) && *check.value != old["healthCheckNodePort"] {
        check.forbidden(errs, "field is immutable");
    }
}

/// Validates a dual-stack upgrade or downgrade: the primary entry is immutable, and removing the secondary one requires
/// `SingleStack`.
fn validate_dual_stack_update(
    spec: &FieldCursor,
    old: &Value,
    (field, one): (&str, &str),
    errs: &mut ErrorList,
) {
    let list = spec.field(field);
    let old = old[field].items();
    let new = list.value.items();
    let first_differs = !old.is_empty() && !new.is_empty() && old[0] != new[0];
    if old.len() == new.len() {
        for (index, _) in old.iter().zip(new).enumerate().filter(|(_, (old, new))| old != new) {
            list.item(if field == "ipFamilies" { 0 } else { index })
                .with_value(list.value)
                .invalid(errs, IMMUTABLE);
        }
        return;
    }
    if new.is_empty() {
        list.item(0).with_value(list.value).invalid(errs, &format!("primary {one} can not be unset"));
    }
    if first_differs {
        list.item(0).with_value(list.value).invalid(errs, IMMUTABLE);
    }
    let policy = spec.field("ipFamilyPolicy");
    if old.len() > new.len() && new.len() == 1 && policy.str() != "SingleStack" {
        policy.invalid(errs, &format!("must be set to 'SingleStack' when releasing the secondary {one}"));
    }
}

fn validate_status(service: &FieldCursor, old: Option<&Value>, errs: &mut ErrorList) {
    let status = service.field("status.loadBalancer");
    let ingress = status.field("ingress");
    if service.field("spec.type").str() != "LoadBalancer" {
        if !ingress.is_empty() {
            ingress.forbidden(errs, "may only be used when `spec.type` is 'LoadBalancer'");
        }
        return;
    }
    let known = old.map(|old| index_by(&old["status"]["loadBalancer"]["ingress"], "ip")).unwrap_or_default();
    for point in ingress.items() {
        let (address, mode, name) = (point.field("ip"), point.field("ipMode"), point.field("hostname"));
        if !address.is_empty() && !known.contains_key(address.str()) {
            address.may_be(ip, errs);
        }
        match (address.is_empty(), mode.is_set()) {
            (false, false) => mode.required(errs, "must be specified when `ip` is set"),
            (true, true) => mode.forbidden(errs, "may not be specified when `ip` is not set"),
            _ => mode.may_be_one_of(&["Proxy", "VIP"], errs),
        }
        if !name.is_empty() {
            name.may_be(dns_subdomain, errs);
            if parse_ip(name.str()).is_some() {
                name.invalid(errs, "must be a DNS name, not an IP address");
            }
        }
    }
}
