//! Backends that are given by host name, as in an ExternalName Service or an `auth-url`, and the administrator's limits
//! on them. The ingress runs in its host's network, where no NetworkPolicy restrains it.

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::sync::{Arc, LazyLock};

use client::Key;
use ipnet::IpNet;

use super::BuildCache;
use super::backends::{Transport, Unresolved};
use super::dependencies::Dependency;
use crate::routes::cluster::Cluster;
use crate::routes::objects::ingress::BackendPort;
use crate::routes::objects::referenced::Referent;
use crate::routes::publish::exposure;
use crate::table::{Networks, Upstream};

/// What IANA's special-purpose registries do not list as globally reachable, multicast, the IPv6 ranges that embed an
/// IPv4 address, and Azure's host agent.
static NOT_PUBLIC: LazyLock<Networks> = LazyLock::new(|| {
    let all = "0.0.0.0/8 10.0.0.0/8 100.64.0.0/10 127.0.0.0/8 168.63.129.16/32 169.254.0.0/16 172.16.0.0/12 192.0.0.0/24 \
               192.0.2.0/24 192.168.0.0/16 198.18.0.0/15 198.51.100.0/24 203.0.113.0/24 224.0.0.0/3 \
               ::/3 2001::/23 2001:db8::/32 2002::/16 4000::/2 8000::/1";
    Networks::new(all.split(' ').map(|text| text.parse().expect("the list has only CIDRs")))
});

/// An item of `--external-networks`.
#[derive(Clone, Debug)]
pub(crate) enum ExternalNetwork {
    None,
    Public,
    Cidr(IpNet),
}

impl FromStr for ExternalNetwork {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "none" => Ok(Self::None),
            "public" => Ok(Self::Public),
            _ => Networks::parse_one(text).map(Self::Cidr).map_err(|_| "must be public, none or a CIDR"),
        }
    }
}

impl ExternalNetwork {
    fn contains(&self, address: IpAddr) -> bool {
        match self {
            Self::None => false,
            Self::Public => !NOT_PUBLIC.contains(address),
            Self::Cidr(network) => network.contains(&address),
        }
    }
}

/// The Service that a name stands for in a pod: `NAME.NAMESPACE.svc` in any domain. `NAME.NAMESPACE` does not count, or a
/// Service `corp` in the namespace `dev` would get the requests for corp.dev.
pub(super) fn service_of(host: &str) -> Option<Key> {
    match host.splitn(5, '.').collect::<Vec<_>>()[..] {
        [_, _, "svc", "clusterset", "local"] => None,
        [name, namespace, "svc", ..] => Some(Key::new(namespace, name)),
        _ => None,
    }
}

impl BuildCache {
    /// The upstream of a host that an object in `namespace` names.
    pub(super) fn host_upstream(
        &mut self,
        cluster: &Cluster,
        namespace: &str,
        (host, port): (&str, u16),
        transport: &Transport,
    ) -> Result<Arc<Upstream>, Unresolved> {
        let host = host.trim_end_matches('.');
        if let Some(key) = service_of(host) {
            if key.namespace == exposure::NAME
                || key.namespace != namespace && !self.settings.cross_namespace_backends
            {
                return Err(Unresolved::OtherNamespace(key));
            }

            self.reads.push(Dependency::Service(key.clone()));
            if key.namespace != namespace {
                self.reads.extend([Dependency::Guards(key.namespace.clone()), Dependency::Gateways]);
            }
            if key.namespace != namespace && self.guarded.contains(cluster, &key) {
                if self.settings.isolate_namespaces {
                    return Err(Unresolved::Guarded(key));
                }
                self.bypassed.insert(key.clone());
            }
            return self.upstreams.resolve(
                cluster,
                key,
                &BackendPort { name: "".into(), number: port },
                transport,
            );
        }
        let addresses = match host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(address) => &vec![address.to_canonical()],
            Err(_) => {
                let content =
                    self.references.get(cluster, namespace, Referent::DnsName(host.to_owned()), &[]);
                &content.map_err(Unresolved::Host)?.addresses
            }
        };
        let is_allowed = |address: &&IpAddr| {
            self.settings.external_networks.iter().any(|network| network.contains(**address))
        };
        let mut endpoints: Vec<_> =
            addresses.iter().filter(is_allowed).map(|address| SocketAddr::new(*address, port)).collect();
        if endpoints.is_empty() {
            return Err(Unresolved::Host(format!(
                "host {host} has no address in the ingress's --external-networks"
            )));
        }
        super::backends::keep_one_family(&mut endpoints);
        let protocol = transport.protocol.unwrap_or_default();
        let upstream = Upstream::with(&format!("{host}:{port}"), protocol, transport.tls.clone(), true);
        upstream.set_endpoints(endpoints);
        Ok(upstream)
    }
}
