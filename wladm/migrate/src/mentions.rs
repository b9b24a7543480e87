//! The addresses, and the paths and names of k3s, that an object spells out anywhere in its values.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::LazyLock;

use api::json::JsonExt;
use ipnet::IpNet;
use regex::Regex;
use serde_json::{Value, json};

/// Of each sort, for one object.
const MAX_MENTIONS: usize = 256;
const K3S_WORDS: [&str; 11] = [
    ":9153",
    "/var/lib/rancher",
    "/etc/rancher",
    "/run/k3s",
    "k3s.io/",
    "k3s.cattle.io/",
    "k3s://",
    "instance-type\":\"k3s",
    "/run/flannel",
    "flannel.1",
    "/run/containerd/containerd.sock",
];
static ADDRESS: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"(?:[0-9]{1,3}(?:\.[0-9]{1,3}){3}|[0-9a-f]{1,4}(?::[0-9a-f]{0,4}){2,7})(?:/[0-9]{1,3})?")
        .expect("the pattern is valid")
});
static LOOPBACK_PORT: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"(?:localhost|127\.0\.0\.1|\[::1\]):([0-9]{1,5})").expect("the pattern is valid")
});

/// Notes in `kept` what the whole `object` mentions, for the functions below.
pub(crate) fn record(object: &Value, kept: &mut Value) {
    if matches!(object["kind"].str(), "Secret" | "CustomResourceDefinition") {
        return;
    }

    let text = ["spec", "data", "endpoints", "subsets"].map(|field| object[field].to_string()).concat();
    let words = Vec::from_iter(
        K3S_WORDS.iter().filter(|word| text.contains(**word)).map(|word| word.replace('"', "")),
    );
    let ports = LOOPBACK_PORT.captures_iter(&text).filter_map(|parts| parts[1].parse::<u16>().ok());
    let ports = Vec::from_iter(BTreeSet::from_iter(ports).into_iter().take(MAX_MENTIONS));

    let text = format!("{text}{}", object["metadata"]["annotations"]);
    let addresses = ADDRESS.find_iter(&text).filter_map(|found| parse(found.as_str()));
    let addresses = BTreeSet::from_iter(addresses).into_iter().take(MAX_MENTIONS);
    let addresses = Vec::from_iter(addresses.map(|range| range.to_string()));

    if !(words.is_empty() && ports.is_empty() && addresses.is_empty()) {
        kept["mentions"] = json!({"words": words, "ports": ports, "addresses": addresses});
    }
}

pub(crate) fn k3s_words(object: &Value) -> Vec<&str> {
    object["mentions"]["words"].items().iter().map(Value::str).collect()
}

pub(crate) fn loopback_ports(object: &Value) -> impl Iterator<Item = u16> {
    object["mentions"]["ports"].items().iter().filter_map(|port| u16::try_from(port.as_u64()?).ok())
}

/// A single address is a range of its own.
pub(crate) fn ranges(object: &Value) -> impl Iterator<Item = IpNet> {
    object["mentions"]["addresses"].items().iter().filter_map(|range| range.str().parse().ok())
}

/// What follows a slash may also be the path of a URL.
fn parse(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.split('/').next()?.parse::<IpAddr>().ok().map(IpNet::from))
}
