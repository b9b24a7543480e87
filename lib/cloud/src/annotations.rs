//! The annotations with which a Service addresses MetalLB, kube-vip and other load balancers.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Service, ServiceSpec};

const KUBE_VIP_ADDRESSES: &str = "kube-vip.io/loadbalancerIPs";
/// Each has one address for each IP family, separated by a comma. The first that is present counts.
const ADDRESSES: [&str; 3] =
    ["metallb.io/loadBalancerIPs", "metallb.universe.tf/loadBalancerIPs", KUBE_VIP_ADDRESSES];
const SHARING_KEYS: [&str; 2] = ["metallb.io/allow-shared-ip", "metallb.universe.tf/allow-shared-ip"];

/// The starts of the keys that other load balancers read.
const FOREIGN: [&str; 9] = [
    "metallb.io/",
    "metallb.universe.tf/",
    "kube-vip.io/",
    "lbipam.cilium.io/",
    "io.cilium/lb-ipam-",
    "purelb.io/",
    "svccontroller.k3s.cattle.io/",
    "load-balancer.hetzner.cloud/",
    "service.beta.kubernetes.io/",
];
/// The ends of the keys that those write themselves, and of one that the proxy reads.
const WITHOUT_REQUEST: [&str; 6] = [
    "/ip-allocated-from-pool",
    "/vipHost",
    "/allocated-by",
    "/allocated-from",
    "/announcing-IPv4",
    "/load-balancer-source-ranges",
];

/// A Service's annotation for fixed addresses.
#[derive(Debug)]
pub struct FixedAddresses<'a> {
    /// The annotation's name.
    pub key: &'static str,
    /// Its value.
    pub text: &'a str,
}

impl<'a> FixedAddresses<'a> {
    /// The annotation that counts, if the Service has one.
    pub fn of(service: &'a Service) -> Option<Self> {
        ADDRESSES.into_iter().find_map(|key| Some(Self { key, text: get(service, key)? }))
    }

    /// Whether the annotation counts before `spec.loadBalancerIP`. kube-vip's does, and its provider writes both.
    pub fn overrides_field(&self) -> bool {
        self.key == KUBE_VIP_ADDRESSES
    }

    /// The addresses. Fails unless each is an IP address, and of another family.
    pub fn parse(&self) -> Result<Vec<IpAddr>, String> {
        let invalid = || {
            format!("{} must be an IP address, or one of each family, but is {:.100?}", self.key, self.text)
        };
        let parts = self.text.split(',').map(|part| part.trim().parse::<IpAddr>());
        let addresses = parts.collect::<Result<Vec<_>, _>>().map_err(|_| invalid())?;

        match addresses[..] {
            _ if addresses.iter().any(IpAddr::is_unspecified) => {
                Err(format!("{} asks for DHCP, which is not supported", self.key))
            }
            [_] => Ok(addresses),
            [first, second] if first.is_ipv4() != second.is_ipv4() => Ok(addresses),
            _ => Err(invalid()),
        }
    }
}

/// Why two Services cannot have one address, if they cannot. The rules are MetalLB's, within one namespace.
pub(crate) fn sharing_obstacle(service: &Service, other: &Service) -> Option<&'static str> {
    let [own, theirs] = [service, other].map(|service| service.spec.clone().unwrap_or_default());
    let has_same_key = sharing_key(service).is_some() && sharing_key(service) == sharing_key(other);
    // kube-vip needs no key.
    let is_kube_vip = [service, other].iter().all(|service| get(service, KUBE_VIP_ADDRESSES).is_some());

    let ports = |spec: &ServiceSpec| {
        let ports = spec.ports.iter().flatten();
        BTreeSet::from_iter(ports.map(|port| (port.port, port.protocol.clone())))
    };
    // With `Local`, the node that holds the address must have the pods of both.
    let [own_pods, their_pods] = [&own, &theirs]
        .map(|spec| (spec.external_traffic_policy.as_deref() == Some("Local")).then_some(&spec.selector));

    if service.metadata.namespace != other.metadata.namespace {
        Some("only Services of one namespace can share an address")
    } else if !has_same_key && !is_kube_vip {
        Some("to share it, both need the same metallb.io/allow-shared-ip")
    } else if !ports(&own).is_disjoint(&ports(&theirs)) {
        Some("they cannot share it, since they have a port in common")
    } else if own_pods != their_pods {
        Some("to share it, both need the same externalTrafficPolicy and, with Local, the same selector")
    } else {
        None
    }
}

/// The value of MetalLB's annotation for Services that may share an address.
pub(crate) fn sharing_key(service: &Service) -> Option<&str> {
    SHARING_KEYS.into_iter().find_map(|key| get(service, key))
}

/// A warning for each annotation of another load balancer that no built-in one honours.
pub fn ignored(service: &Service) -> Vec<String> {
    let is_ignored = |key: &&str| {
        FOREIGN.iter().any(|start| key.starts_with(start))
            && !WITHOUT_REQUEST.iter().any(|end| key.ends_with(end))
            && !ADDRESSES.contains(key)
            && !SHARING_KEYS.contains(key)
    };
    let warning = |key: &str| match key.ends_with("/address-pool") {
        true => format!("{key} has no effect: there is one pool of addresses, which any Service may get"),
        false => format!("{key} has no effect on the built-in load balancer"),
    };

    let keys = service.metadata.annotations.iter().flat_map(|all| all.keys()).map(String::as_str);
    let mut warnings = Vec::from_iter(keys.filter(is_ignored).map(warning));
    if let Some(FixedAddresses { key: first, text }) = FixedAddresses::of(service) {
        let others = ADDRESSES.into_iter().filter(|key| get(service, key).is_some_and(|other| other != text));
        warnings.extend(others.map(|key| format!("{key} has no effect, since it differs from {first}")));
    }
    warnings
}

fn get<'a>(service: &'a Service, key: &str) -> Option<&'a str> {
    Some(service.metadata.annotations.as_ref()?.get(key)?.trim()).filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_requests_that_nothing_honours_are_warned_of() {
        let annotations = json!({
            "metallb.io/loadBalancerIPs": "10.0.0.1", "metallb.universe.tf/loadBalancerIPs": "10.0.0.1",
            "kube-vip.io/loadbalancerIPs": "10.0.0.2", "metallb.io/allow-shared-ip": "dns",
            "metallb.io/ip-allocated-from-pool": "a", "metallb.universe.tf/address-pool": "private",
            "lbipam.cilium.io/ips": "10.0.0.3", "prometheus.io/scrape": "true",
            "service.beta.kubernetes.io/load-balancer-source-ranges": "10.0.0.0/8",
        });
        let service = serde_json::from_value(json!({"metadata": {"annotations": annotations}})).unwrap();

        let warnings = ignored(&service);
        let keys = Vec::from_iter(warnings.iter().filter_map(|warning| warning.split(' ').next()));
        assert_eq!(keys, ["lbipam.cilium.io/ips", "metallb.universe.tf/address-pool", KUBE_VIP_ADDRESSES]);
    }
}
