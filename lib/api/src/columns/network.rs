//! The cells of Services, Ingresses, endpoints and addresses.

use std::collections::BTreeSet;

use serde_json::Value;

use super::cells::{Function, field, join, join_first, non_empty, or_none, some_if};
use crate::json::JsonExt;

pub(super) fn lookup(name: &str) -> Option<Function> {
    Some(match name {
        "service_addresses" => |service, _| external_ips(service).into(),
        "service_ports" => |ports, _| {
            let port = |port: &Value| match port["nodePort"].as_i64() {
                Some(node_port @ 1..) => format!("{}:{node_port}/{}", port["port"], field(port, "protocol")),
                _ => format!("{}/{}", port["port"], field(port, "protocol")),
            };
            non_empty(ports.items().iter().map(port).collect::<Vec<_>>().join(","))
        },
        "balancer" => |points, _| format_load_balancer(points).into(),
        "ingress_hosts" => |rules, _| format_hosts(rules.items()).into(),
        "ingress_ports" => |tls, _| if tls.items().is_empty() { "80" } else { "80, 443" }.into(),
        "endpoints" => |subsets, _| or_none(format_endpoints(subsets.items())).into(),
        "slice_ports" => |ports, _| {
            let port = |port: &Value| match (port["port"].as_i64(), port["name"].as_str()) {
                (Some(number), _) => number.to_string(),
                (None, Some(name)) => name.to_owned(),
                (None, None) => "*".to_owned(),
            };
            or_unset(join_first(&ports.items().iter().map(port).collect::<Vec<_>>(), 3, ","))
        },
        "slice_endpoints" => |endpoints, _| {
            let addresses = endpoints.items().iter().flat_map(|endpoint| endpoint["addresses"].items());
            let addresses: Vec<_> = addresses.filter_map(Value::as_str).map(str::to_owned).collect();
            or_unset(join_first(&addresses, 3, ","))
        },
        "internal_address" => |addresses, _| find_address(addresses, "InternalIP").into(),
        "external_address" => |addresses, _| find_address(addresses, "ExternalIP").into(),
        "parent" => |parent, _| {
            let mut name = field(parent, "resource").to_lowercase();
            for (before, field_name) in [(".", "group"), ("/", "namespace"), ("/", "name")] {
                let part = field(parent, field_name);
                if !part.is_empty() || field_name == "name" {
                    name = format!(
                        "{name}{before}{}",
                        if before == "." { part.to_lowercase() } else { part.to_owned() }
                    );
                }
            }
            some_if(parent, name)
        },
        _ => return None,
    })
}

fn or_unset(text: String) -> Value {
    if text.is_empty() { "<unset>".into() } else { text.into() }
}

fn find_address<'a>(addresses: &'a Value, kind: &str) -> &'a str {
    addresses
        .items()
        .iter()
        .find(|address| address["type"] == kind)
        .map_or("<none>", |found| field(found, "address"))
}

/// Formats a load balancer's ingress points: each one's IP, or else its hostname.
fn format_load_balancer(points: &Value) -> String {
    let point = |point: &Value| {
        [field(point, "ip"), field(point, "hostname")]
            .into_iter()
            .find(|text| !text.is_empty())
            .map(str::to_owned)
    };
    let points: BTreeSet<_> = points.items().iter().filter_map(point).collect();
    join(points.iter().map(String::as_str), ",")
}

fn external_ips(service: &Value) -> String {
    let external = join(service["spec"]["externalIPs"].items().iter().filter_map(Value::as_str), ",");
    match field(&service["spec"], "type") {
        "ClusterIP" | "NodePort" => or_none(external),
        "LoadBalancer" => {
            let ingress = format_load_balancer(&service["status"]["loadBalancer"]["ingress"]);
            match [ingress, external]
                .into_iter()
                .filter(|text| !text.is_empty())
                .collect::<Vec<_>>()
                .join(",")
            {
                text if text.is_empty() => "<pending>".to_owned(),
                text => text,
            }
        }
        "ExternalName" => field(&service["spec"], "externalName").to_owned(),
        _ => "<unknown>".to_owned(),
    }
}

/// Formats the first three hosts. For `+ N more`, upstream counts rules rather than hosts.
fn format_hosts(rules: &[Value]) -> String {
    let named: Vec<_> =
        rules.iter().map(|rule| field(rule, "host")).filter(|host| !host.is_empty()).collect();
    match named.iter().take(3).copied().collect::<Vec<_>>().join(",") {
        shown if shown.is_empty() => "*".to_owned(),
        shown if has_more_rules(rules) => format!("{shown} + {} more...", rules.len() - 3),
        shown => shown,
    }
}

/// Whether more rules follow the third rule with a host.
fn has_more_rules(rules: &[Value]) -> bool {
    let mut hosts = rules.iter().enumerate().filter(|(_, rule)| !field(rule, "host").is_empty());
    hosts.nth(2).is_some_and(|(index, _)| index + 1 < rules.len())
}

/// Formats the first three address and port pairs. The rest, a product of two lists, are only counted.
fn format_endpoints(subsets: &[Value]) -> String {
    const MAX_SHOWN: usize = 3;
    let (mut shown, mut count) = (Vec::new(), 0_usize);
    for subset in subsets {
        let (addresses, ports) = (subset["addresses"].items(), subset["ports"].items());
        count = count.saturating_add(addresses.len().saturating_mul(ports.len().max(1)));
        let addresses = || addresses.iter().map(|address| field(address, "ip"));
        if ports.is_empty() {
            shown.extend(addresses().map(str::to_owned).take(MAX_SHOWN - shown.len()));
        }
        let pairs = ports.iter().flat_map(|port| {
            addresses().map(move |address| match address.contains(':') {
                true => format!("[{address}]:{}", port["port"]),
                false => format!("{address}:{}", port["port"]),
            })
        });
        shown.extend(pairs.take(MAX_SHOWN - shown.len()));
    }
    let shown = shown.join(",");
    if count > MAX_SHOWN { format!("{shown} + {} more...", count - MAX_SHOWN) } else { shown }
}
