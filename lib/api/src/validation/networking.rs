//! Validation of NetworkPolicies, Ingresses, IngressClasses, IPAddresses and ServiceCIDRs.

use std::collections::HashSet;

use serde_json::Value;

use super::field::{ErrorList, FieldCursor};
use super::formats::{
    canonical_ip, cidr, dns_label, dns_subdomain, parse_ip, path_segment, port_name, wildcard_subdomain,
};
use super::metadata::{self, validate_selector};
use super::references::{self, validate_domain_path};
use crate::json::JsonExt;

const MAX_CONTROLLER_LENGTH: usize = 250;
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

pub(crate) fn validate_network_policy(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    metadata::validate_write(&object, old, dns_subdomain, errs);
    let spec = object.field("spec");
    let before = old.map(policy_cidrs).unwrap_or_default();
    validate_selector(&spec.field("podSelector"), errs);
    for (direction, peers) in [("ingress", "from"), ("egress", "to")] {
        for rule in spec.field(direction).items() {
            rule.field("ports").items().for_each(|port| validate_policy_port(&port, errs));
            rule.field(peers).items().for_each(|it| validate_peer(&it, &before, errs));
        }
    }
    let types = spec.field("policyTypes");
    if types.len() > 2 {
        types.invalid(errs, "may not specify more than two policyTypes");
        return;
    }
    types.items().for_each(|kind| kind.may_be_one_of(&["Ingress", "Egress"], errs));
}

/// All CIDRs of a policy. For ratcheting, those of the stored policy are not validated again.
fn policy_cidrs(policy: &Value) -> HashSet<&Value> {
    let rules = [("ingress", "from"), ("egress", "to")].into_iter().flat_map(|(direction, peers)| {
        let rules = policy["spec"][direction].items().iter();
        rules.flat_map(move |rule| rule[peers].items().iter())
    });
    let blocks = rules.map(|peer| &peer["ipBlock"]);
    blocks.flat_map(|block| std::iter::once(&block["cidr"]).chain(block["except"].items().iter())).collect()
}

fn validate_policy_port(it: &FieldCursor, errs: &mut ErrorList) {
    let (port, end) = (it.field("port"), it.field("endPort"));
    it.field("protocol").may_be_one_of(&["TCP", "UDP", "SCTP"], errs);
    if port.value.is_number() {
        port.within(1, 65535, errs);
        if end.is_set() {
            if end.int() < port.int() {
                end.with_value(port.value).invalid(errs, "must be greater than or equal to `port`");
            }
            end.within(1, 65535, errs);
        }
        return;
    }
    if end.is_set() {
        let what = if port.is_set() { "non-numeric" } else { "not specified" };
        end.invalid(errs, &format!("may not be specified when `port` is {what}"));
    }
    port.may_be(port_name, errs);
}

fn validate_peer(peer: &FieldCursor, before: &HashSet<&Value>, errs: &mut ErrorList) {
    let (pods, namespaces, block) =
        (peer.field("podSelector"), peer.field("namespaceSelector"), peer.field("ipBlock"));
    for field in [&pods, &namespaces].into_iter().filter(|field| field.is_set()) {
        validate_selector(field, errs);
    }
    if block.is_set() {
        validate_ip_block(&block, before, errs);
    }
    if !pods.is_set() && !namespaces.is_set() && !block.is_set() {
        peer.required(errs, "must specify a peer");
    } else if block.is_set() && (pods.is_set() || namespaces.is_set()) {
        peer.forbidden(errs, "may not specify both ipBlock and another peer");
    }
}

fn validate_ip_block(block: &FieldCursor, before: &HashSet<&Value>, errs: &mut ErrorList) {
    let cidr_field = block.field("cidr");
    if !cidr_field.must_be_set(errs) {
        return;
    }
    let check = |range: &FieldCursor, errs: &mut ErrorList| {
        if !before.contains(&range.value) {
            range.may_be(cidr, errs);
        }
    };
    check(&cidr_field, errs);
    let Ok(range) = cidr_field.str().parse::<ipnet::IpNet>() else { return };
    for except in block.field("except").items() {
        check(&except, errs);
        let Ok(part) = except.str().parse::<ipnet::IpNet>() else { continue };
        if !range.contains(&part.addr()) || range.prefix_len() >= part.prefix_len() {
            except.invalid(errs, "must be a strict subset of `cidr`");
        }
    }
}

pub(crate) fn validate_ingress(subresource: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    if let Some(old) = old {
        metadata::validate_update(&object, old, errs);
    }
    if subresource == "status" {
        validate_load_balancer(&object.field("status.loadBalancer.ingress"), errs);
        return;
    }
    metadata::validate(&object, dns_subdomain, errs);
    let spec = object.field("spec");
    let (backend, rules) = (spec.field("defaultBackend"), spec.field("rules"));
    if rules.is_empty() && !backend.is_set() {
        spec.invalid_as(errs, &rules.formatted(), "either `defaultBackend` or `rules` must be specified");
    }
    if backend.is_set() {
        validate_backend(&backend, errs);
    }
    rules.items().for_each(|rule| validate_ingress_rule(&rule, errs));
    for tls in spec.field("tls").items() {
        tls.field("hosts").items().for_each(|host| validate_host(&host, errs));
        tls.field("secretName").may_be_empty_or(dns_subdomain, errs);
    }
    let class = spec.field("ingressClassName");
    if class.is_set() {
        class.may_be(dns_subdomain, errs);
    }
    let annotation = &new["metadata"]["annotations"][CLASS_ANNOTATION];
    if old.is_none() && class.is_set() && !annotation.is_null() && annotation != class.value {
        let annotations = object.field_as("metadata.annotations", "annotations");
        let class = annotations.field_as("", CLASS_ANNOTATION).with_value(annotation);
        class.invalid(errs, "must match `ingressClassName` when both are specified");
    }
}

/// Validates a hostname, whose first label may be a wildcard.
fn validate_host(host: &FieldCursor, errs: &mut ErrorList) {
    host.may_be(if host.str().contains('*') { wildcard_subdomain } else { dns_subdomain }, errs);
}

fn validate_ingress_rule(rule: &FieldCursor, errs: &mut ErrorList) {
    let host = rule.field("host");
    if !host.is_empty() {
        if parse_ip(host.str()).is_some() {
            host.invalid(errs, "must be a DNS name, not an IP address");
        }
        validate_host(&host, errs);
    }
    if rule.field("http").is_set() {
        let paths = rule.field("http.paths");
        paths.must_be_set(errs);
        paths.items().for_each(|path| validate_ingress_path(&path, errs));
    }
}

fn validate_ingress_path(it: &FieldCursor, errs: &mut ErrorList) {
    let (kind, path) = (it.field("pathType"), it.field("path"));
    let path = path.or_empty();
    match kind.str() {
        _ if !kind.is_set() => {
            kind.required(errs, "pathType must be specified");
            return;
        }
        "Exact" | "Prefix" => {
            if !path.str().starts_with('/') {
                path.invalid(errs, "must be an absolute path");
            }
            for part in ["//", "/./", "/../", "%2f", "%2F"].iter().filter(|part| path.str().contains(**part))
            {
                path.invalid(errs, &format!("must not contain '{part}'"));
            }
            for end in ["/..", "/."].iter().filter(|end| path.str().ends_with(**end)) {
                path.invalid(errs, &format!("cannot end with '{end}'"));
            }
        }
        "ImplementationSpecific" => {
            if !path.is_empty() && !path.str().starts_with('/') {
                path.invalid(errs, "must be an absolute path");
            }
        }
        _ => kind.not_supported(errs, &["Exact", "ImplementationSpecific", "Prefix"]),
    }
    validate_backend(&it.field("backend"), errs);
}

fn validate_backend(backend: &FieldCursor, errs: &mut ErrorList) {
    let (resource, service) = (backend.field("resource"), backend.field("service"));
    let mut reject = |msg: &str| backend.invalid_as(errs, "\"\"", msg);
    match (resource.is_set(), service.is_set()) {
        (true, true) => reject("cannot set both resource and service backends"),
        (false, false) => reject("resource or service backend is required"),
        (true, false) => references::validate_object_reference(&resource, errs),
        (false, true) => {
            service.field("name").must_be(dns_label, errs);
            let (name, number) = (service.field("port.name"), service.field("port.number"));
            match (!name.is_empty(), number.int() != 0) {
                (true, true) => backend.invalid_as(errs, "\"\"", "cannot set both port name & port number"),
                (true, false) => name.may_be(port_name, errs),
                (false, true) => number.within(1, 65535, errs),
                (false, false) => backend.required(errs, "port name or number is required"),
            }
        }
    }
}

fn validate_load_balancer(points: &FieldCursor, errs: &mut ErrorList) {
    for point in points.items() {
        point.field("ip").may_be(super::formats::ip, errs);
        let host = point.field("hostname");
        if !host.is_empty() {
            host.may_be(dns_subdomain, errs);
            if parse_ip(host.str()).is_some() {
                host.invalid(errs, "must be a DNS name, not an IP address");
            }
        }
    }
}

pub(crate) fn validate_ingress_class(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    let spec = object.field("spec");
    let controller = spec.field("controller");
    if let Some(old) = old {
        metadata::validate_update(&object, old, errs);
        controller.immutable(&old["spec"]["controller"], errs);
    }
    metadata::validate(&object, dns_subdomain, errs);
    controller.max_length(MAX_CONTROLLER_LENGTH, errs);
    validate_domain_path(&controller, errs);
    let parameters = spec.field("parameters");
    if !parameters.is_set() {
        return;
    }
    references::validate_object_reference(&parameters, errs);
    let (scope, namespace) = (parameters.field("scope"), parameters.field("namespace"));
    match scope.str() {
        _ if !scope.is_set() => scope.required(errs, ""),
        "Namespace" if !namespace.is_set() => {
            namespace.required(errs, "`parameters.scope` is set to 'Namespace'");
        }
        "Namespace" => namespace.may_be(dns_label, errs),
        "Cluster" if namespace.is_set() => {
            namespace.forbidden(errs, "`parameters.scope` is set to 'Cluster'");
        }
        "Cluster" => {}
        _ => scope.not_supported(errs, &["Cluster", "Namespace"]),
    }
}

pub(crate) fn validate_ip_address(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    let parent = object.field("spec.parentRef");
    metadata::validate(&object, canonical_ip, errs);
    if parent.is_set() {
        validate_parent_reference(&parent, errs)
    } else {
        parent.required(errs, "")
    }
    if let Some(old) = old {
        metadata::validate_update(&object, old, errs);
        parent.immutable(&old["spec"]["parentRef"], errs);
    }
}

fn validate_parent_reference(parent: &FieldCursor, errs: &mut ErrorList) {
    parent.field("group").may_be_empty_or(dns_subdomain, errs);
    parent.field("resource").must_be(path_segment, errs);
    parent.field("name").must_be(path_segment, errs);
    parent.field("namespace").may_be(path_segment, errs);
}

pub(crate) fn validate_service_cidr(
    subresource: &str,
    new: &Value,
    old: Option<&Value>,
    errs: &mut ErrorList,
) {
    const IMMUTABLE: &str = "field is immutable";
    let object = FieldCursor::root(new);
    metadata::validate_write(&object, old, dns_subdomain, errs);
    if subresource == "status" {
        return;
    }
    let spec = object.field("spec");
    let ranges = spec.field("cidrs");
    let Some(old) = old else {
        validate_cidrs(&spec, errs);
        return;
    };
    let before = old["spec"]["cidrs"].items();
    if ranges.len() == before.len() || (before.len(), ranges.len()) == (1, 2) {
        let changed = ranges.items().zip(before).filter(|(now, before)| now.value != *before);
        changed.for_each(|(now, _)| now.invalid(errs, IMMUTABLE));
        if ranges.len() > before.len() {
            validate_cidrs(&spec, errs);
        }
    } else {
        ranges.invalid(errs, IMMUTABLE);
    }
}

fn validate_cidrs(spec: &FieldCursor, errs: &mut ErrorList) {
    let ranges = spec.field("cidrs");
    if ranges.is_empty() {
        ranges.required(errs, "at least one CIDR required");
        return;
    }
    if ranges.len() > 2 {
        ranges.invalid_as(errs, &spec.formatted(), "may only hold up to 2 values");
        return;
    }
    ranges.items().for_each(|range| range.may_be(cidr, errs));
    let parsed: Vec<_> = ranges.strs().filter_map(|range| range.parse::<ipnet::IpNet>().ok()).collect();
    if let [first, second] = parsed[..]
        && first.addr().is_ipv4() == second.addr().is_ipv4()
    {
        let msg = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";
        ranges.invalid(errs, msg);
    }
}
