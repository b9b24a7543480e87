//! The cached cluster: one store for each kind that is watched.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use client::projection::PartialMetadata;
use client::{Key, ReflectorEvent, Target};

use super::objects::copies::{self, SecretCopy};
use super::objects::core::{
    HostRecord, Namespace, Node, NodeChoice, NodeList, Secret, Service, ServiceStatus, Slice,
};
use super::objects::crd::Crd;
use super::objects::gateway::{self, GROUP, Gateway, Grant, ListenerSet, Route, Status, TlsPolicy};
use super::objects::ingress::{self, Ingress, IngressStatus};
use super::objects::referenced::{Content, Data, ReadError, Referent};
use super::objects::{Object, Spec, Store, Text, changed_key};
use super::options::Role;
use super::plan::ObjectId;
use super::publish::exposure::NAME;

/// A kind that is watched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    IngressClass,
    Ingress,
    Service,
    EndpointSlice,
    Secret,
    /// The copies of what routes name, which `--role=all` neither makes nor reads.
    SecretCopy,
    Node,
    Namespace,
    /// The ConfigMaps that record which namespace holds which hosts.
    HostRecord,
    /// The ConfigMap that names the nodes which may have replicas.
    NodeList,
    /// The ConfigMap of pending ACME challenges.
    Challenges,
    GatewayApi(GatewayApiKind),
    /// The CRD of a Gateway API kind.
    Crd(GatewayApiKind),
}

/// A kind of Gateway API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum GatewayApiKind {
    GatewayClass,
    Gateway,
    HttpRoute,
    GrpcRoute,
    ReferenceGrant,
    BackendTlsPolicy,
    TlsRoute,
    TcpRoute,
    UdpRoute,
    ListenerSet,
}

impl GatewayApiKind {
    pub(crate) const ALL: [Self; 10] = [
        Self::GatewayClass,
        Self::Gateway,
        Self::HttpRoute,
        Self::GrpcRoute,
        Self::ReferenceGrant,
        Self::BackendTlsPolicy,
        Self::TlsRoute,
        Self::TcpRoute,
        Self::UdpRoute,
        Self::ListenerSet,
    ];

    /// Whether the kind routes connections instead of requests.
    pub(crate) fn is_passthrough(self) -> bool {
        matches!(self, Self::TlsRoute | Self::TcpRoute)
    }

    pub(crate) fn name(self) -> &'static str {
        [
            "GatewayClass",
            "Gateway",
            "HTTPRoute",
            "GRPCRoute",
            "ReferenceGrant",
            "BackendTLSPolicy",
            "TLSRoute",
            "TCPRoute",
            "UDPRoute",
            "ListenerSet",
        ][self as usize]
    }

    pub(crate) fn resource(self) -> &'static str {
        [
            "gatewayclasses",
            "gateways",
            "httproutes",
            "grpcroutes",
            "referencegrants",
            "backendtlspolicies",
            "tlsroutes",
            "tcproutes",
            "udproutes",
            "listenersets",
        ][self as usize]
    }
}

#[derive(Default)]
pub(crate) struct Cluster {
    pub role: Role,
    node_list: Store<NodeList>,
    pub ingress_classes: Store<ingress::Class>,
    pub ingresses: Store<Ingress, IngressStatus>,
    pub services: Store<Service, ServiceStatus>,
    pub slices: Store<Slice>,
    secrets: Store<Secret>,
    pub copies: Store<SecretCopy>,
    pub nodes: Store<Node>,
    pub namespaces: Store<Namespace>,
    /// `None` until they are listed, which they are only with `--exclusive-hosts`.
    pub host_records: Option<Store<HostRecord>>,
    pub gateway_classes: Store<Spec<gateway::Class>, Status>,
    pub gateways: Store<Spec<Gateway>, Status>,
    pub http_routes: Store<Spec<Route>, Status>,
    pub grpc_routes: Store<Spec<Route>, Status>,
    pub tls_routes: Store<Spec<Route>, Status>,
    pub tcp_routes: Store<Spec<Route>, Status>,
    pub udp_routes: Store<Spec<Route>, Status>,
    pub listener_sets: Store<Spec<ListenerSet>, Status>,
    pub grants: Store<Spec<Grant>>,
    /// `None` until the policies are listed.
    pub tls_policies: Option<Store<Spec<TlsPolicy>, Status>>,
    pub challenges: Store<Data<Text>>,
    /// The result of the last read of each referent that the table needs.
    pub referenced: BTreeMap<Referent, Result<Content, ReadError>>,
    crds: [Store<Crd>; GatewayApiKind::ALL.len()],
    /// The Service and the name of each slice.
    slice_index: BTreeSet<(Key, Text)>,
    /// The workloads' Services that have external IPs or a load balancer's addresses.
    exposed: BTreeSet<Key>,
}

/// What a change invalidates, apart from the published status.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Invalidated {
    Nothing,
    /// Any part of the table.
    Table,
    /// The parts of the table that depend on this object.
    Object(Key),
    /// The owners of these hosts.
    Hosts(Vec<Text>),
    /// Which replicas are available.
    Replicas,
    /// The endpoints of these Services.
    Endpoints(Vec<Key>),
}

impl Cluster {
    pub(crate) fn apply(&mut self, kind: Kind, event: &ReflectorEvent) -> Invalidated {
        let is_changed = match kind {
            Kind::EndpointSlice => return self.apply_slices(event),
            Kind::HostRecord => return self.apply_host_records(event),
            Kind::IngressClass => self.ingress_classes.apply(event),
            Kind::Ingress => self.ingresses.apply_comparing(event, |old, new| {
                // An Ingress without an IngressClass has a warning until some controller gives it an address.
                let classes = &self.ingress_classes;
                let has_class = match old.body.class_name() {
                    Some(name) => classes.get(&Key::new("", name)).is_some(),
                    None => {
                        classes.iter().any(|(_, class)| annotations::class::is_default(&class.body.metadata))
                    }
                };
                !has_class && old.status.addresses.is_empty() != new.addresses.is_empty()
            }),
            Kind::Service => {
                let is_changed =
                    self.services.apply_comparing(event, |old, new| old.status.gateway() != new.gateway());
                self.index_exposed(event);
                is_changed
            }
            Kind::Secret => self.secrets.apply(event),
            Kind::SecretCopy => self.copies.apply(event),
            Kind::Node => self.nodes.apply(event),
            Kind::Namespace => self.namespaces.apply(event),
            Kind::GatewayApi(GatewayApiKind::GatewayClass) => self.gateway_classes.apply(event),
            Kind::GatewayApi(GatewayApiKind::Gateway) => self.gateways.apply(event),
            Kind::GatewayApi(GatewayApiKind::HttpRoute) => self.http_routes.apply(event),
            Kind::GatewayApi(GatewayApiKind::GrpcRoute) => self.grpc_routes.apply(event),
            Kind::GatewayApi(GatewayApiKind::ReferenceGrant) => self.grants.apply(event),
            Kind::GatewayApi(GatewayApiKind::BackendTlsPolicy) => {
                self.tls_policies.get_or_insert_default().apply(event)
            }
            Kind::GatewayApi(GatewayApiKind::TlsRoute) => self.tls_routes.apply(event),
            Kind::GatewayApi(GatewayApiKind::TcpRoute) => self.tcp_routes.apply(event),
            Kind::GatewayApi(GatewayApiKind::UdpRoute) => self.udp_routes.apply(event),
            Kind::GatewayApi(GatewayApiKind::ListenerSet) => self.listener_sets.apply(event),
            Kind::NodeList => self.node_list.apply(event),
            Kind::Challenges => self.challenges.apply(event),
            Kind::Crd(api_kind) => self.crds[api_kind as usize].apply(event),
        };
        if !is_changed {
            return Invalidated::Nothing;
        }

        match changed_key(event) {
            None => Invalidated::Table,
            Some(_) if kind == Kind::Node => Invalidated::Replicas,
            // These Services record the Gateways' target ports.
            Some(key) if kind == Kind::Service && key.namespace == NAME => Invalidated::Table,
            Some(key) => Invalidated::Object(key),
        }
    }

    /// The collection of `kind`; `None` while its CRD is not established.
    pub(crate) fn target(&self, kind: Kind) -> Option<Target> {
        let (group, version, resource) = match kind {
            Kind::IngressClass => ("networking.k8s.io", "v1", "ingressclasses"),
            Kind::Ingress => ("networking.k8s.io", "v1", "ingresses"),
            Kind::Service => ("", "v1", "services"),
            Kind::EndpointSlice => ("discovery.k8s.io", "v1", "endpointslices"),
            Kind::Secret | Kind::SecretCopy => ("", "v1", "secrets"),
            Kind::Node => ("", "v1", "nodes"),
            Kind::Namespace => ("", "v1", "namespaces"),
            Kind::HostRecord | Kind::NodeList | Kind::Challenges => ("", "v1", "configmaps"),
            Kind::Crd(_) => ("apiextensions.k8s.io", "v1", "customresourcedefinitions"),
            Kind::GatewayApi(api_kind) => {
                (GROUP, self.crds[api_kind as usize].iter().next()?.1.body.version()?, api_kind.resource())
            }
        };
        let (group, version, resource) = (group.into(), version.into(), resource.into());
        let target = Target { group, version, resource, ..Target::default() };
        let is_own = matches!(kind, Kind::HostRecord | Kind::NodeList | Kind::Challenges | Kind::SecretCopy)
            || kind == Kind::EndpointSlice && self.role == Role::Controller;
        Some(if is_own { target.in_namespace(NAME) } else { target })
    }

    /// The nodes that may have replicas. Without a list, those are the control planes.
    pub(crate) fn node_choice(&self) -> Option<&NodeChoice> {
        self.node_list.iter().map(|(_, list)| &list.body.data).find(|choice| choice.names().next().is_some())
    }

    /// Whether an object is a federation's template, which only member clusters serve.
    pub(crate) fn is_template(&self, key: &Key) -> bool {
        let labels = self.namespaces.get(&Key::new("", &*key.namespace)).map(|it| &it.body.metadata.labels);
        labels.and_then(|all| all.get(defaults::key::federation::TEMPLATES)).is_some_and(|it| it == "true")
    }

    /// Whether a list of nodes leaves this one out.
    pub(crate) fn excludes(&self, node: &str) -> bool {
        self.node_choice().is_some_and(|choice| choice.names().all(|name| name != node))
    }

    /// The certificate and key of a TLS Secret.
    pub(crate) fn tls_secret(&self, key: &Key) -> Option<&Content> {
        match self.role {
            Role::Proxy => self.copy(&copies::of_certificate(key)),
            Role::All | Role::Controller => self.secrets.get(key).map(|secret| &secret.body.0),
        }
    }

    /// Whether this process reads the referent itself, rather than its copy.
    pub(crate) fn is_fetched(&self, referent: &Referent) -> bool {
        self.role != Role::Proxy || matches!(referent, Referent::DnsName(_))
    }

    /// A referent's content; `None` until it is read or copied.
    pub(crate) fn content(&self, referent: &Referent) -> Option<Result<&Content, &ReadError>> {
        match self.is_fetched(referent) {
            true => self.referenced.get(referent).map(Result::as_ref),
            false => self.copy(&copies::of_referent(referent)?).map(Ok),
        }
    }

    pub(crate) fn copy(&self, key: &Key) -> Option<&Content> {
        self.copies.get(key).map(|copy| &copy.body.0)
    }

    /// Whether the installed GatewayClass CRD has `status.supportedFeatures` in its present form.
    pub(crate) fn stores_features(&self) -> bool {
        self.crds[GatewayApiKind::GatewayClass as usize]
            .iter()
            .any(|(_, crd)| crd.body.has_supported_features())
    }

    /// The routes of each kind.
    pub(crate) fn routes(&self) -> [(GatewayApiKind, &Store<Spec<Route>, Status>); 5] {
        [
            (GatewayApiKind::HttpRoute, &self.http_routes),
            (GatewayApiKind::GrpcRoute, &self.grpc_routes),
            (GatewayApiKind::TlsRoute, &self.tls_routes),
            (GatewayApiKind::TcpRoute, &self.tcp_routes),
            (GatewayApiKind::UdpRoute, &self.udp_routes),
        ]
    }

    pub(crate) fn route(&self, kind: GatewayApiKind, key: &Key) -> Option<&Object<Spec<Route>, Status>> {
        self.routes().into_iter().find(|(of, _)| *of == kind)?.1.get(key)
    }

    /// The Ingresses, Gateways, ListenerSets, routes and policies of one namespace, or of all.
    pub(crate) fn routing_objects<'a>(
        &'a self,
        namespace: Option<&'a str>,
    ) -> impl Iterator<Item = ObjectId> {
        fn ids<'a, B, S>(
            store: &'a Store<B, S>,
            kind: Option<GatewayApiKind>,
            namespace: Option<&'a str>,
        ) -> impl Iterator<Item = ObjectId> {
            let all = namespace.is_none().then(|| store.iter()).into_iter().flatten();
            let local = namespace.into_iter().flat_map(|namespace| store.in_namespace(namespace));
            all.chain(local).map(move |(key, _)| (key.clone(), kind))
        }

        let policies = self.tls_policies.iter();
        ids(&self.ingresses, None, namespace)
            .chain(ids(&self.gateways, Some(GatewayApiKind::Gateway), namespace))
            .chain(ids(&self.listener_sets, Some(GatewayApiKind::ListenerSet), namespace))
            .chain(self.routes().into_iter().flat_map(move |(kind, store)| ids(store, Some(kind), namespace)))
            .chain(
                policies.flat_map(move |store| ids(store, Some(GatewayApiKind::BackendTlsPolicy), namespace)),
            )
    }

    /// The workloads' Services that may have ports at a node's addresses.
    pub(crate) fn exposed_services(&self) -> impl Iterator<Item = (&Key, &Object<Service, ServiceStatus>)> {
        self.exposed.iter().filter_map(|key| Some((key, self.services.get(key)?)))
    }

    pub(crate) fn slices_of<'a>(&'a self, service: &'a Key) -> impl Iterator<Item = &'a Slice> {
        let from = self.slice_index.range((service.clone(), Text::default())..);
        let keys =
            from.take_while(move |(of, _)| of == service).map(|(of, name)| Key::new(&*of.namespace, &**name));
        keys.filter_map(|key| self.slices.get(&key)).map(|slice| &slice.body)
    }

    fn index_exposed(&mut self, event: &ReflectorEvent) {
        let is_exposed = |key: &Key| {
            self.services.get(key).filter(|_| key.namespace != NAME).is_some_and(|service| {
                service.status.has_addresses() || service.body.spec.external_ips().next().is_some()
            })
        };
        match changed_key(event) {
            Some(key) if is_exposed(&key) => _ = self.exposed.insert(key),
            Some(key) => _ = self.exposed.remove(&key),
            None => {
                self.exposed =
                    self.services.iter().map(|(key, _)| key).filter(|key| is_exposed(key)).cloned().collect();
            }
        }
    }

    fn apply_host_records(&mut self, event: &ReflectorEvent) -> Invalidated {
        let records = self.host_records.get_or_insert_default();
        let Some(key) = changed_key(event) else {
            records.apply(event);
            return Invalidated::Table;
        };

        let hosts = |records: &Store<HostRecord>| {
            let record = records.get(&key).filter(|record| record.body.is_genuine(&key));
            record.map(|record| record.body.data.hosts.clone()).unwrap_or_default()
        };
        let before = hosts(records);
        records.apply(event);
        let after = hosts(records);

        let [before, after] = [&before, &after].map(|hosts| hosts.lines().collect::<HashSet<_>>());
        Invalidated::Hosts(before.symmetric_difference(&after).map(|host| Text::from(*host)).collect())
    }

    fn apply_slices(&mut self, event: &ReflectorEvent) -> Invalidated {
        let entry = |slices: &Store<Slice>, key: &Key| {
            let service = &slices.get(key)?.body.metadata.labels.service;
            Some((Key::new(&*key.namespace, &**service), Text::from(&*key.name)))
        };
        let ReflectorEvent::Changed(change) = event else {
            self.slices.apply(event);
            self.slice_index = self.slices.iter().filter_map(|(key, _)| entry(&self.slices, key)).collect();
            return Invalidated::Table;
        };
        let Some(PartialMetadata { key, .. }) = PartialMetadata::parse(&change.object) else {
            return Invalidated::Nothing;
        };
        let before = entry(&self.slices, &key);
        self.slices.apply(event);
        let after = entry(&self.slices, &key);
        if let Some(before) = &before {
            self.slice_index.remove(before);
        }
        self.slice_index.extend(after.clone());
        let mut services: Vec<_> = before.into_iter().chain(after).map(|(service, _)| service).collect();
        services.dedup();
        Invalidated::Endpoints(services)
    }
}
