//! Resolves references to Service ports and Secrets, and keeps the upstreams' endpoints current.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;

use client::Key;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::BuildCache;
use super::dependencies::Dependency;
use crate::routes::cluster::Cluster;
use crate::routes::objects::Text;
use crate::routes::objects::core::{Endpoint, Port};
use crate::routes::objects::ingress::BackendPort;
use crate::table::{BackendTls, Certificate, Protocol, Upstream};

/// The most ports of one Service that can be backends. Each has its own list of endpoints.
const MAX_BACKEND_PORTS: usize = 128;

/// Why a reference cannot be resolved.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unresolved {
    #[error("Service {0} not found")]
    NoService(Key),
    #[error("Service {0} has no TCP port {1}")]
    NoPort(Key, String),
    #[error("Service {0} is of type ExternalName; name its target instead")]
    ExternalName(Key),
    #[error("Service {0} may not be named from this namespace; see the ingress's --cross-namespace-backends")]
    OtherNamespace(Key),
    #[error(
        "Service {0} is guarded in its own namespace; if all namespaces may reach it unchecked, name it in the IngressClass's annotation windlass.dev/auth-services"
    )]
    Guarded(Key),
    #[error("{0}")]
    Host(String),
    #[error(
        "Service {0} has the appProtocol {1}, which needs a backend-protocol annotation or, for a route, a BackendTLSPolicy"
    )]
    Protocol(Key, Text),
    #[error("Service {0} is a backend with more than {MAX_BACKEND_PORTS} of its ports")]
    TooManyPorts(Key),
    #[error("Secret {0} not found, or not of type kubernetes.io/tls")]
    NoSecret(Key),
    #[error("Secret {0} cannot be used: {1}")]
    BadSecret(Key, String),
}

/// How a route asks to reach its backends.
#[derive(Clone, Default)]
pub(super) struct Transport {
    /// `None` follows the port's appProtocol.
    pub protocol: Option<Protocol>,
    pub tls: Option<Arc<BackendTls>>,
    /// Whether bytes are copied unread. Nothing could then detect a loop through an external name.
    pub is_passthrough: bool,
}

impl Transport {
    pub(super) const PASSTHROUGH: Self = Self { protocol: None, tls: None, is_passthrough: true };

    fn protocol_of(&self, service: &Key, port: &Port) -> Result<Protocol, Unresolved> {
        match port.app_protocol.as_deref().unwrap_or_default().to_ascii_lowercase().as_str() {
            name @ ("https" | "grpcs" | "tls" | "wss" | "kubernetes.io/wss")
                if self.tls.is_none() && !self.is_passthrough =>
            {
                Err(Unresolved::Protocol(service.clone(), name.into()))
            }
            "kubernetes.io/h2c" | "h2c" | "grpc" | "grpcs" | "http2" => {
                Ok(self.protocol.unwrap_or(Protocol::H2c))
            }
            _ => Ok(self.protocol.unwrap_or_default()),
        }
    }
}

/// A port's name and number, the protocol, and the ID of the TLS client.
type UpstreamKey = (Text, u16, Protocol, Option<u64>);

/// The upstreams of each Service by port name. They outlive tables.
#[derive(Default)]
pub(crate) struct Upstreams {
    all: BTreeMap<Key, HashMap<UpstreamKey, Arc<Upstream>>>,
    /// The port indexes since the last pruning.
    ports: HashMap<Key, PortIndex>,
    pub(super) is_at_limit: bool,
}

/// The positions of a Service's TCP ports.
#[derive(Default)]
struct PortIndex {
    by_name: HashMap<Text, usize>,
    by_number: HashMap<u16, usize>,
    used: BTreeSet<usize>,
}

impl PortIndex {
    fn new(ports: &[Port]) -> Self {
        let mut index = Self::default();
        for (at, port) in ports.iter().enumerate().filter(|(_, port)| port.is_tcp()) {
            index.by_name.entry(port.name.clone()).or_insert(at);
            index.by_number.entry(port.port).or_insert(at);
        }
        index
    }
}

impl BuildCache {
    /// The upstream of a Service port, or of what an ExternalName Service names.
    pub(super) fn upstream(
        &mut self,
        cluster: &Cluster,
        key: Key,
        wanted: &BackendPort,
        transport: &Transport,
    ) -> Result<Arc<Upstream>, Unresolved> {
        self.reads.push(Dependency::Service(key.clone()));
        let Some(host) = cluster
            .services
            .get(&key)
            .and_then(|service| service.body.spec.external_name())
            .filter(|_| !transport.is_passthrough)
        else {
            return self.upstreams.resolve(cluster, key, wanted, transport);
        };
        let (mut transport, mut number) = (transport.clone(), wanted.number);
        match self.upstreams.port(cluster, key.clone(), wanted) {
            Ok(port) => {
                if port.app_protocol.is_some() {
                    transport.protocol = Some(transport.protocol_of(&key, port)?);
                }
                number = match port.target_port {
                    Some(IntOrString::Int(target @ 1..)) => target.try_into().unwrap_or(port.port),
                    _ => port.port,
                };
            }
            // Such a Service need not list its ports.
            Err(Unresolved::NoPort(..)) if number != 0 => {}
            Err(error) => return Err(error),
        }
        self.host_upstream(cluster, &key.namespace, (host, number), &transport)
    }
}

impl Upstreams {
    /// Finds a Service's port, and counts it as a backend.
    pub(super) fn port<'a>(
        &mut self,
        cluster: &'a Cluster,
        key: Key,
        wanted: &BackendPort,
    ) -> Result<&'a Port, Unresolved> {
        let Some(service) = cluster.services.get(&key) else { return Err(Unresolved::NoService(key)) };
        let by_number = wanted.name.is_empty();
        let ports = &service.body.spec.ports;
        let index = self.ports.entry(key.clone()).or_insert_with(|| PortIndex::new(ports));
        let found =
            if by_number { index.by_number.get(&wanted.number) } else { index.by_name.get(&wanted.name) };
        let Some(&at) = found else {
            let name = if by_number { wanted.number.to_string() } else { wanted.name.to_string() };
            return Err(Unresolved::NoPort(key, name));
        };
        if index.used.len() == MAX_BACKEND_PORTS && !index.used.contains(&at) {
            self.is_at_limit = true;
            return Err(Unresolved::TooManyPorts(key));
        }
        index.used.insert(at);
        Ok(&ports[at])
    }

    /// The upstream of a Service port that has endpoints of its own.
    pub(super) fn resolve(
        &mut self,
        cluster: &Cluster,
        key: Key,
        wanted: &BackendPort,
        transport: &Transport,
    ) -> Result<Arc<Upstream>, Unresolved> {
        if cluster.services.get(&key).is_some_and(|service| service.body.spec.external_name().is_some()) {
            return Err(Unresolved::ExternalName(key));
        }
        let port = self.port(cluster, key.clone(), wanted)?;
        let protocol = transport.protocol_of(&key, port)?;
        let id = (port.name.clone(), port.port, protocol, transport.tls.as_ref().map(|tls| tls.id));
        let upstream = self.all.entry(key.clone()).or_default().entry(id).or_insert_with(|| {
            let upstream =
                Upstream::with(&format!("{key}:{}", port.port), protocol, transport.tls.clone(), false);
            upstream.set_endpoints(endpoints(cluster, &key, &port.name));
            upstream
        });
        Ok(upstream.clone())
    }

    /// Updates the upstreams of `service` after its slices changed.
    pub(crate) fn refresh(&self, cluster: &Cluster, service: &Key) {
        for ((port, ..), upstream) in self.all.get(service).into_iter().flatten() {
            upstream.set_endpoints(endpoints(cluster, service, port));
        }
    }

    /// Forgets the ports of a Service that has changed.
    pub(crate) fn forget_ports(&mut self, service: &Key) {
        self.ports.remove(service);
    }

    /// Updates all upstreams after a relist of the slices.
    pub(crate) fn refresh_all(&self, cluster: &Cluster) {
        self.all.keys().for_each(|service| self.refresh(cluster, service));
    }

    /// Drops the upstreams that no table uses. Call it before each whole build.
    pub(super) fn prune(&mut self) {
        self.ports.clear();
        self.is_at_limit = false;
        self.all.retain(|_, ports| {
            ports.retain(|_, upstream| Arc::strong_count(upstream) > 1);
            !ports.is_empty()
        });
    }
}

pub(super) fn certificate(cluster: &Cluster, key: Key) -> Result<Certificate, Unresolved> {
    match cluster.tls_secret(&key).map(|secret| secret.certificate()) {
        Some(Ok(certificate)) => Ok(certificate.clone()),
        Some(Err(reason)) => Err(Unresolved::BadSecret(key, reason.clone())),
        None => Err(Unresolved::NoSecret(key)),
    }
}

/// Prefers IPv4, since a dual-stack pod or host is one endpoint.
pub(super) fn keep_one_family(endpoints: &mut Vec<SocketAddr>) {
    if endpoints.iter().any(SocketAddr::is_ipv4) {
        endpoints.retain(SocketAddr::is_ipv4);
    }
}

/// The ready endpoints or, without any, those that serve while they terminate.
fn endpoints(cluster: &Cluster, service: &Key, port: &str) -> Vec<SocketAddr> {
    let select = |is_usable: fn(&Endpoint) -> bool| {
        let mut found = Vec::new();
        for slice in cluster.slices_of(service) {
            let Some(port) = slice.ports().iter().find(|entry| *entry.name == *port && entry.port != 0)
            else {
                continue;
            };
            let addresses =
                slice.endpoints().iter().filter(|entry| is_usable(entry)).filter_map(Endpoint::address);
            found.extend(addresses.map(|address| SocketAddr::new(address, port.port)));
        }
        found
    };
    let mut found = select(Endpoint::is_ready);
    if found.is_empty() {
        found = select(Endpoint::is_draining);
    }
    keep_one_family(&mut found);
    found.sort_unstable();
    found.dedup();
    found
}
