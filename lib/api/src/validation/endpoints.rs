//! Validation of Endpoints and EndpointSlices.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::Value;

use super::field::{ErrorList, FieldCursor};
use super::formats::{
    Format, canonical_ip, dns_label, dns_subdomain, domain_name, ip, label_value, parse_ip, qualified_name,
};
use super::metadata;

const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];
const MAX_ENDPOINTS: usize = 1000;
const MAX_ADDRESSES: usize = 100;
const MAX_PORTS: usize = 20_000;
const MAX_HINTS: usize = 8;

/// Rejects unspecified, loopback and link-local addresses, which other nodes cannot route to.
pub(super) fn validate_endpoint_ip(cursor: &FieldCursor, errs: &mut ErrorList) {
    let unspecified = format!("may not be unspecified ({})", cursor.str());
    let Some(address) = parse_ip(cursor.str()) else {
        cursor.invalid(errs, "must be a valid IP address");
        return;
    };
    let (is_link_local, is_local_group) = match address {
        IpAddr::V4(v4) => (v4.is_link_local(), v4.octets()[..3] == [224, 0, 0]),
        IpAddr::V6(v6) => (v6.is_unicast_link_local(), v6.segments()[0] & 0xff0f == 0xff02),
    };
    for (violated, msg) in [
        (address.is_unspecified(), unspecified.as_str()),
        (address.is_loopback(), "may not be in the loopback range (127.0.0.0/8, ::1/128)"),
        (is_link_local, "may not be in the link-local range (169.254.0.0/16, fe80::/10)"),
        (is_local_group, "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)"),
    ] {
        if violated {
            cursor.invalid(errs, msg);
        }
    }
}

pub(crate) fn validate_endpoints(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    if let Some(old) = old {
        metadata::validate_update(&object, old, errs);
    }
    metadata::validate(&object, dns_subdomain, errs);
    if old.is_some_and(|old| FieldCursor::root(new).field("subsets").is_same_as(&old["subsets"])) {
        return;
    }
    for subset in object.field("subsets").items() {
        let lists = ["addresses", "notReadyAddresses"];
        if lists.iter().all(|list| subset.field(list).is_empty()) {
            subset.required(errs, "must specify `addresses` or `notReadyAddresses`");
        }
        for list in lists {
            for endpoint in subset.field(list).items() {
                endpoint.field("ip").may_be(ip, errs);
                endpoint.field("hostname").may_be_empty_or(dns_label, errs);
                endpoint.field("nodeName").may_be(dns_subdomain, errs);
                validate_endpoint_ip(&endpoint.field("ip"), errs);
            }
        }
        let ports = subset.field("ports");
        for port in ports.items() {
            let name = port.field("name");
            if ports.len() > 1 || !name.is_empty() {
                name.must_be(dns_label, errs);
            }
            port.field("port").within(1, 65535, errs);
            port.field("protocol").must_be_one_of(PROTOCOLS, errs);
            port.field("appProtocol").may_be(qualified_name, errs);
        }
    }
}

pub(crate) fn validate_slice(_: &str, new: &Value, old: Option<&Value>, errs: &mut ErrorList) {
    let object = FieldCursor::root(new);
    let kind = object.field("addressType");
    metadata::validate(&object, dns_subdomain, errs);
    kind.must_be_one_of(&["FQDN", "IPv4", "IPv6"], errs);
    validate_slice_ports(&object.field("ports"), errs);
    if old.is_none_or(|old| !FieldCursor::root(new).field("endpoints").is_same_as(&old["endpoints"])) {
        let endpoints = object.field("endpoints");
        endpoints.max_items(MAX_ENDPOINTS, errs);
        endpoints.items().for_each(|endpoint| validate_slice_endpoint(&endpoint, kind.str(), errs));
    }
    if let Some(old) = old {
        kind.immutable(&old["addressType"], errs);
    }
}

fn validate_slice_ports(ports: &FieldCursor, errs: &mut ErrorList) {
    ports.max_items(MAX_PORTS, errs);
    let mut names = BTreeSet::new();
    for port in ports.items() {
        let name = port.field("name");
        name.may_be_empty_or(dns_label, errs);
        name.must_be_unique(&mut names, errs);
        port.field("protocol").must_be_set_to(PROTOCOLS, errs);
        port.field("appProtocol").may_be(qualified_name, errs);
    }
}

fn validate_slice_endpoint(endpoint: &FieldCursor, kind: &str, errs: &mut ErrorList) {
    let addresses = endpoint.field("addresses");
    if addresses.is_empty() {
        addresses.required(errs, "must contain at least 1 address");
    } else if addresses.len() > MAX_ADDRESSES {
        addresses.too_many(errs, MAX_ADDRESSES);
    }
    for cursor in addresses.items() {
        let before = errs.len();
        match kind {
            "IPv4" => cursor.may_be(ip, errs),
            "IPv6" => cursor.may_be(canonical_ip, errs),
            "FQDN" => cursor.must_be(domain_name, errs),
            _ => {}
        }
        if errs.len() == before && matches!(kind, "IPv4" | "IPv6") {
            if cursor.str().contains(':') != (kind == "IPv6") {
                addresses.with_value(cursor.value).invalid(errs, &format!("must be an {kind} address"));
            }
            validate_endpoint_ip(&cursor, errs);
        }
    }
    endpoint.field("nodeName").may_be(dns_subdomain, errs);
    endpoint.field("hostname").may_be(dns_label, errs);
    let lists: [(_, Format); 2] = [("forZones", label_value), ("forNodes", dns_subdomain)];
    for (list, format) in lists {
        let hints = endpoint.field("hints");
        let all = hints.field(list);
        all.max_items(MAX_HINTS, errs);
        let mut names = BTreeSet::new();
        for hint in all.items() {
            let name = hint.field("name");
            name.must_be_unique(&mut names, errs);
            name.or_empty().may_be(format, errs);
        }
    }
}
