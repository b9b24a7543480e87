//! Load balancers without a cloud: addresses from the range that `--load-balancer-range` names. The proxies make
//! them reachable.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

use defaults::message::load_balancer::{IN_USE, NO_RANGE, OUTSIDE_RANGE};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Service;

use crate::annotations::{FixedAddresses, sharing_key, sharing_obstacle};
use crate::load_balancers::{
    ASSIGNED, LoadBalancers, Plan, addresses, assignment, external_ips, is_our_class, wants_address,
};

const FAMILIES: [&str; 2] = ["IPv4", "IPv6"];

/// The addresses that Services may get: at most one pool for each IP family.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AddressRange([Option<Pool>; 2]);

impl FromStr for AddressRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut range = Self::default();
        for part in text.split(',') {
            let pool: Pool = part.trim().parse()?;
            if range.0[usize::from(pool.first.is_ipv6())].replace(pool).is_some() {
                return Err(format!("more than one {} range", family(pool.first)));
            }
        }
        Ok(range)
    }
}

impl AddressRange {
    fn pool(self, of: &str) -> Option<Pool> {
        self.0.into_iter().flatten().find(|pool| family(pool.first) == of)
    }

    /// Whether a Service may get this address.
    pub fn contains(self, address: IpAddr) -> bool {
        self.pool(family(address)).is_some_and(|pool| pool.contains(address))
    }
}

fn family(address: IpAddr) -> &'static str {
    FAMILIES[usize::from(address.is_ipv6())]
}

/// Addresses from the first to the last, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Pool {
    first: IpAddr,
    last: IpAddr,
}

impl FromStr for Pool {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let address =
            |part: &str| part.trim().parse::<IpAddr>().map_err(|error| format!("{part:?}: {error}"));
        let (first, last) = match text.split_once('-') {
            Some((first, last)) => (address(first)?, address(last)?),
            None => {
                let net: IpNet = text.parse().map_err(|_| {
                    "expected a CIDR or a range, such as 10.0.0.0/24 or 10.0.0.10-10.0.0.50".to_owned()
                })?;
                // The first and last address of a network are its own and the broadcast address.
                let mut hosts = net.hosts();
                let first = hosts.next().unwrap_or_else(|| net.addr());
                (first, if first.is_ipv4() { hosts.next_back().unwrap_or(first) } else { net.broadcast() })
            }
        };
        if first.is_ipv4() != last.is_ipv4() || first > last {
            return Err(format!("{first} is not before {last}"));
        }
        Ok(Self { first, last })
    }
}

impl Pool {
    fn contains(self, address: IpAddr) -> bool {
        address.is_ipv4() == self.first.is_ipv4() && (self.first..=self.last).contains(&address)
    }

    /// The lowest address that is not taken.
    fn free(self, taken: &BTreeSet<IpAddr>) -> Option<IpAddr> {
        let mut next = self.first;
        for address in taken.range(self.first..=self.last) {
            if *address != next {
                break;
            }
            next = after(next)?;
        }
        (next <= self.last).then_some(next)
    }
}

fn after(address: IpAddr) -> Option<IpAddr> {
    match address {
        IpAddr::V4(v4) => u32::from(v4).checked_add(1).map(|next| IpAddr::V4(next.into())),
        IpAddr::V6(v6) => u128::from(v6).checked_add(1).map(|next| IpAddr::V6(next.into())),
    }
}

impl LoadBalancers for AddressRange {
    fn plan(&self, service: &Service, others: &[Arc<Service>]) -> Plan {
        plan(service, *self, others)
    }
}

fn plan(service: &Service, range: AddressRange, others: &[Arc<Service>]) -> Plan {
    let (current, mut plan) = (addresses(service), Plan::default());
    let Some(spec) = service.spec.as_ref().filter(|_| is_our_class(service)) else { return plan };
    let has_assigned = current.iter().any(|address| range.contains(*address));
    if !wants_address(service) {
        plan.addresses = has_assigned.then(Vec::new);
        return plan;
    }
    if range == AddressRange::default() {
        // Another controller may serve it.
        let ingress =
            service.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
        if ingress.is_none_or(Vec::is_empty) {
            plan.failures.push(format!("the controller manager {NO_RANGE}"));
        }
        return plan;
    }
    let families = spec.ip_families.as_deref().unwrap_or_default();
    let requested = match requested(service, range, &mut plan.failures) {
        Ok(requested) => requested,
        Err(why) => {
            plan.failures.push(why);
            return plan;
        }
    };

    let mut wanted = Vec::new();
    for name in families {
        let pool = range.pool(name).ok_or_else(|| format!("--load-balancer-range has no {name} range"));
        let requested = requested.iter().copied().find(|address| family(*address) == name);
        match pool.and_then(|pool| choose(service, pool, requested, others)) {
            Ok(address) => wanted.push(address),
            Err(why) => {
                // A failed request does not take away the address that clients use.
                wanted.extend(current.iter().filter(|one| family(**one) == name));
                plan.failures.push(why);
            }
        }
    }
    plan.addresses = (wanted != current).then_some(wanted);
    plan
}

/// The addresses that the Service asks for. An annotation that is not followed gets an entry in `failures`.
fn requested(
    service: &Service,
    range: AddressRange,
    failures: &mut Vec<String>,
) -> Result<Vec<IpAddr>, String> {
    let spec = service.spec.clone().unwrap_or_default();
    let families = spec.ip_families.unwrap_or_default();
    let fits = |address: &IpAddr| families.iter().any(|name| name == family(*address));
    let misfit =
        |what: &str, text: &str| format!("{what} {text:?} is not an {} address", families.join(" or "));
    let annotation = FixedAddresses::of(service);
    let current = addresses(service);

    if let Some(text) = spec.load_balancer_ip.filter(|text| !text.is_empty()) {
        let address = text.parse::<IpAddr>().ok().filter(fits);
        // An earlier release followed the field, and clients may use the addresses that it gave.
        let follows_field = address.is_some_and(|address| current.contains(&address));
        let overriding = annotation.as_ref().filter(|annotation| annotation.overrides_field());
        if let Some(Ok(wanted)) = overriding.map(FixedAddresses::parse)
            && wanted.iter().all(fits)
            && (!follows_field || current.iter().all(|address| wanted.contains(address)))
        {
            return Ok(wanted);
        }

        let address = address.ok_or_else(|| misfit("loadBalancerIP", &text))?;
        let differing = annotation.filter(|annotation| annotation.parse() != Ok(vec![address]));
        failures.extend(
            differing.map(|annotation| format!("{} has no effect beside loadBalancerIP", annotation.key)),
        );
        return Ok(vec![address]);
    }

    let Some(annotation) = annotation else { return Ok(Vec::new()) };
    let wanted = annotation.parse().and_then(|wanted| match wanted.iter().all(fits) {
        true => Ok(wanted),
        false => Err(misfit(annotation.key, annotation.text)),
    });

    // An earlier release ignored the annotation, and clients may use the address that it chose.
    let mut conditions = service.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let is_inherited = current.iter().any(|address| range.contains(*address))
        && !conditions
            .any(|condition| condition.type_ == ASSIGNED && condition.message == assignment(&current));
    match wanted {
        Ok(wanted) if is_inherited && !wanted.iter().all(|address| current.contains(address)) => {
            failures.push(format!(
                "the Service keeps the address that it got before {} had an effect; to change it, clear status.loadBalancer",
                annotation.key
            ));
            Ok(Vec::new())
        }
        wanted => wanted,
    }
}

fn choose(
    service: &Service,
    pool: Pool,
    requested: Option<IpAddr>,
    others: &[Arc<Service>],
) -> Result<IpAddr, String> {
    // If two Services have an address that they cannot share, the older keeps it.
    let age = |service: &Service| (service.metadata.creation_timestamp.clone(), service.metadata.uid.clone());
    let own = addresses(service);
    let obstacle = |address: IpAddr| {
        let users = others.iter().filter(|other| addresses(other).contains(&address));
        let mut rivals = users.filter(|other| !own.contains(&address) || age(other) < age(service));
        rivals.find_map(|other| sharing_obstacle(service, other))
    };
    let is_usable = |address: &IpAddr| pool.contains(*address) && obstacle(*address).is_none();

    if let Some(requested) = requested {
        return match obstacle(requested) {
            _ if !pool.contains(requested) => Err(format!("{requested} is {OUTSIDE_RANGE}")),
            Some(why) => Err(format!("{requested} is {IN_USE} another service: {why}")),
            None => Ok(requested),
        };
    }

    let kept = own.iter().copied().find(is_usable);
    let shared = || {
        let peers = others
            .iter()
            .filter(|other| sharing_key(other).is_some() && sharing_key(other) == sharing_key(service));
        peers.flat_map(|other| addresses(other)).filter(is_usable).min()
    };
    let taken: BTreeSet<_> = others.iter().flat_map(|other| addresses(other)).collect();
    // An externalIP stops working when it is assigned. It only goes last, or a tenant could list the whole pool.
    let used = || others.iter().flat_map(|other| external_ips(other)).chain(taken.iter().copied()).collect();
    kept.or_else(shared)
        .or_else(|| pool.free(&used()))
        .or_else(|| pool.free(&taken))
        .ok_or_else(|| "no load-balancer address is free".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    const V4: &str = "10.0.0.1-10.0.0.3";
    const DUAL: &str = "10.0.0.0/29, fd00::1-fd00::9";

    fn service(name: &str, change: Value, has: &str) -> Arc<Service> {
        let ingress: Vec<_> = has.split_whitespace().map(|ip| json!({"ip": ip})).collect();
        let mut service = json!({
            "metadata": {"name": name, "uid": name},
            "spec": {"type": "LoadBalancer", "ipFamilies": ["IPv4"]},
            "status": {"loadBalancer": {"ingress": ingress}},
        });
        service["spec"].as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        serde_json::from_value(service).unwrap()
    }

    /// The new addresses or "same", and the number of failures. `taken` belong to an older service.
    fn outcome(range: &str, change: Value, has: &str, taken: &str) -> String {
        let range = if range.is_empty() { AddressRange::default() } else { range.parse().unwrap() };
        let plan = plan(&service("b", change, has), range, &[service("a", json!({}), taken)]);
        format!(
            "{} {}",
            plan.addresses.map_or("same".to_owned(), |all| format!("{all:?}")),
            plan.failures.len()
        )
    }

    #[test]
    fn every_service_gets_one_address_and_keeps_it() {
        for (has, taken, expected) in [
            ("", "10.0.0.1 10.0.0.3", "[10.0.0.2] 0"),
            ("10.0.0.3", "10.0.0.1", "same 0"),
            ("10.0.0.1", "10.0.0.1", "[10.0.0.2] 0"),
            ("10.9.0.1", "", "[10.0.0.1] 0"),
            ("", "10.0.0.1 10.0.0.2 10.0.0.3", "same 1"),
        ] {
            assert_eq!(outcome(V4, json!({}), has, taken), expected, "{has:?} beside {taken:?}");
        }
        let [older, younger] = ["a", "b"].map(|name| service(name, json!({}), "10.0.0.1"));
        assert_eq!(plan(&older, V4.parse().unwrap(), &[younger]).addresses, None);
        assert_eq!(outcome(V4, json!({"type": "ClusterIP"}), "10.0.0.1", ""), "[] 0");
        assert_eq!(outcome(V4, json!({"type": "ClusterIP"}), "", ""), "same 0");
    }

    #[test]
    fn an_external_ip_is_assigned_last() {
        for (taken, expected) in [("", 2), ("10.0.0.2 10.0.0.3", 1)] {
            let other = service("a", json!({"externalIPs": ["10.0.0.1"]}), taken);
            let plan = plan(&service("b", json!({}), ""), V4.parse().unwrap(), &[other]);
            assert_eq!(plan.addresses.unwrap(), [IpAddr::from([10, 0, 0, expected])]);
        }
    }

    #[test]
    fn a_service_may_ask_for_an_address_that_is_free() {
        let asks = |address, has| outcome(DUAL, json!({"loadBalancerIP": address}), has, "10.0.0.4");
        assert_eq!(asks("10.0.0.6", ""), "[10.0.0.6] 0");
        for rejected in ["10.0.0.4", "10.0.0.7", "10.0.1.1", "fd00::1", "me"] {
            assert_eq!([asks(rejected, ""), asks(rejected, "10.0.0.2")], ["same 1"; 2], "{rejected}");
        }
        for invalid in ["10.0.0.9-10.0.0.1", "10.0.0.0/24,10.0.1.0/24", "10.0.0.0/24,"] {
            assert!(invalid.parse::<AddressRange>().is_err(), "{invalid}");
        }
    }

    fn annotated(name: &str, annotations: &Value, spec: Value, has: &str) -> Service {
        let mut service = Arc::unwrap_or_clone(service(name, spec, has));
        service.metadata.annotations = serde_json::from_value(annotations.clone()).unwrap();
        service
    }

    fn describe(service: &Service, others: &[Arc<Service>]) -> String {
        let plan = plan(service, DUAL.parse().unwrap(), others);
        format!(
            "{} {}",
            plan.addresses.map_or("same".to_owned(), |all| format!("{all:?}")),
            plan.failures.concat()
        )
    }

    #[test]
    fn an_annotation_fixes_the_address_unless_an_earlier_release_chose_another() {
        for key in [
            "metallb.io/loadBalancerIPs",
            "metallb.universe.tf/loadBalancerIPs",
            "kube-vip.io/loadbalancerIPs",
        ] {
            for (value, spec, has, is_marked, expected) in [
                ("10.0.0.5", json!({}), "", false, "[10.0.0.5] "),
                (
                    "fd00::5, 10.0.0.5",
                    json!({"ipFamilies": ["IPv4", "IPv6"]}),
                    "",
                    false,
                    "[10.0.0.5, fd00::5] ",
                ),
                ("10.0.0.5", json!({}), "10.0.0.1", true, "[10.0.0.5] "),
                ("10.0.0.5", json!({}), "10.0.0.1", false, "same the Service keeps"),
                ("10.0.0.5", json!({}), "10.0.0.5", false, "same "),
                ("10.0.0.5", json!({}), "192.0.2.1", false, "[10.0.0.5] "),
                (
                    "10.0.0.5",
                    json!({"loadBalancerIP": "10.0.0.3"}),
                    "10.0.0.3",
                    true,
                    "same KEY has no effect",
                ),
                ("10.0.1.5", json!({}), "", false, "same 10.0.1.5 is not in"),
                ("fd00::5", json!({}), "", false, "same KEY \"fd00::5\" is not an IPv4"),
                ("0.0.0.0", json!({}), "", false, "same KEY asks for DHCP"),
                ("10.0.0.5,10.0.0.6", json!({}), "10.0.0.1", false, "same KEY must be"),
            ] {
                let mut service = annotated("b", &json!({key: value}), spec, has);
                let condition = json!({"type": ASSIGNED, "status": "True", "reason": "", "message": format!("assigned {has}"),
                    "lastTransitionTime": "2026-01-01T00:00:00Z"});
                service.status.as_mut().unwrap().conditions =
                    is_marked.then(|| vec![serde_json::from_value(condition).unwrap()]);

                let (found, expected) = (describe(&service, &[]), expected.replace("KEY", key));
                assert!(
                    found == expected || !expected.ends_with(' ') && found.starts_with(&expected),
                    "{value} {has}: {found}"
                );
            }
        }
    }

    #[test]
    fn only_kube_vips_annotation_counts_before_the_field() {
        let spec = json!({"loadBalancerIP": "10.0.0.3", "ipFamilies": ["IPv4", "IPv6"]});
        for (key, value, has, expected) in [
            ("kube-vip.io/loadbalancerIPs", "10.0.0.3,fd00::5", "", "[10.0.0.3, fd00::5] "),
            ("kube-vip.io/loadbalancerIPs", "10.0.0.3,fd00::5", "10.0.0.3 fd00::5", "same "),
            ("kube-vip.io/loadbalancerIPs", "10.0.0.5,fd00::5", "", "[10.0.0.5, fd00::5] "),
            (
                "metallb.io/loadBalancerIPs",
                "10.0.0.5,fd00::5",
                "",
                "[10.0.0.3, fd00::1] metallb.io/loadBalancerIPs has no effect beside loadBalancerIP",
            ),
        ] {
            assert_eq!(describe(&annotated("b", &json!({key: value}), spec.clone(), has), &[]), expected);
        }
    }

    #[test]
    fn services_of_one_namespace_share_an_address_by_metallbs_rules() {
        let key = json!({"metallb.universe.tf/allow-shared-ip": "dns"});
        let kube_vip = json!({"kube-vip.io/loadbalancerIPs": "10.0.0.4"});
        let port =
            |protocol| json!({"loadBalancerIP": "10.0.0.4", "ports": [{"port": 53, "protocol": protocol}]});
        let local = json!({"loadBalancerIP": "10.0.0.4", "externalTrafficPolicy": "Local"});
        for (theirs, own, spec, namespace, expected) in [
            (&key, &json!({"metallb.io/allow-shared-ip": "dns"}), port("UDP"), None, "[10.0.0.4] "),
            (&kube_vip, &kube_vip, port("UDP"), None, "[10.0.0.4] "),
            (&key, &key, json!({}), None, "[10.0.0.4] "),
            (&key, &key, json!({}), Some("other"), "[10.0.0.1] "),
            (&key, &key, port("TCP"), None, "a port in common"),
            (&key, &key, local, None, "externalTrafficPolicy"),
            (&key, &key, port("UDP"), Some("other"), "one namespace"),
            (&json!({}), &key, port("UDP"), None, "both need the same metallb.io"),
        ] {
            let first = Arc::new(annotated("a", theirs, port("TCP"), "10.0.0.4"));
            let mut second = annotated("b", own, spec, "");
            second.metadata.namespace = namespace.map(str::to_owned);

            let found = describe(&second, std::slice::from_ref(&first));
            assert!(found.contains(expected), "{own} {namespace:?}: {found}");
        }

        let [first, second] = [("a", "TCP"), ("b", "UDP")]
            .map(|(name, protocol)| annotated(name, &key, port(protocol), "10.0.0.4"));
        assert_eq!(describe(&second, &[first.into()]), "same ");
    }

    #[test]
    fn addresses_follow_the_ip_families() {
        for (range, families, has, expected) in [
            (DUAL, &["IPv6", "IPv4"][..], "", "[fd00::1, 10.0.0.1] 0"),
            (DUAL, &["IPv4", "IPv6"], "10.0.0.5", "[10.0.0.5, fd00::1] 0"),
            (DUAL, &["IPv4"], "10.0.0.5 fd00::1", "[10.0.0.5] 0"),
            (V4, &["IPv4", "IPv6"], "", "[10.0.0.1] 1"),
            (V4, &["IPv6"], "", "same 1"),
            (V4, &["IPv6"], "10.0.0.1", "[] 1"),
        ] {
            assert_eq!(outcome(range, json!({"ipFamilies": families}), has, ""), expected, "{families:?}");
        }
    }

    #[test]
    fn the_addresses_of_other_controllers_are_left_alone() {
        assert_eq!(outcome(V4, json!({"loadBalancerClass": "example.com/lb"}), "10.0.0.1", ""), "same 0");
        assert_eq!(outcome("", json!({}), "192.0.2.1", ""), "same 0");
        assert_eq!(outcome("", json!({}), "", ""), "same 1");
    }
}
