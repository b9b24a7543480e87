//! The cached form of an EndpointSlice: what rules and DNS read, with parsed addresses. The counterpart of
//! kube-proxy's `endpointSliceData` and CoreDNS's `object.Endpoints`.

use std::net::IpAddr;
use std::sync::Arc;

use client::{Identity, Key, Object, Raw, Target};
use jiff::Timestamp;
use k8s_openapi::api::discovery::v1::{
    Endpoint, EndpointConditions, EndpointHints, EndpointPort, EndpointSlice,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::services::HEADLESS;

/// The annotation in which the EndpointSlice controller records when a change was triggered.
const TRIGGER_TIME: &str = "endpoints.kubernetes.io/last-change-trigger-time";
/// The label by which a slice names its Service.
const SERVICE_NAME: &str = "kubernetes.io/service-name";

#[derive(Debug)]
pub(crate) struct CachedSlice {
    /// The slice's namespace and its Service's name, which is empty if it has no Service.
    service: Arc<Key>,
    name: Box<str>,
    uid: Box<str>,
    revision: u64,
    pub(super) trigger_time: Option<Timestamp>,
    is_headless: bool,
    address_type: Box<str>,
    pub ports: Box<[EndpointPort]>,
    pub endpoints: Box<[CachedEndpoint]>,
    /// The API object, until [`Self::trim`].
    whole: Option<Arc<EndpointSlice>>,
}

#[derive(Debug)]
pub(crate) struct CachedEndpoint {
    /// Empty in a slice of type FQDN.
    pub addresses: Box<[IpAddr]>,
    pub conditions: Option<EndpointConditions>,
    pub hostname: Option<Box<str>>,
    node_name: Option<Box<str>>,
    hints: Option<Box<EndpointHints>>,
}

impl CachedSlice {
    pub(super) fn of(slice: EndpointSlice) -> Self {
        let label = |name: &str| slice.metadata.labels.as_ref()?.get(name);
        let annotations = slice.metadata.annotations.as_ref();
        Self {
            service: Arc::new(Key::new(slice.namespace(), label(SERVICE_NAME).map_or("", String::as_str))),
            name: slice.name().into(),
            uid: slice.uid().into(),
            revision: slice.revision(),
            trigger_time: annotations.and_then(|all| all.get(TRIGGER_TIME)?.parse().ok()),
            is_headless: label(HEADLESS).is_some(),
            address_type: slice.address_type.as_str().into(),
            ports: slice.ports.as_deref().unwrap_or_default().into(),
            endpoints: slice
                .endpoints
                .as_deref()
                .unwrap_or_default()
                .iter()
                .map(CachedEndpoint::of)
                .collect(),
            whole: Some(Arc::new(slice)),
        }
    }

    pub(super) fn trim(&mut self) {
        self.whole = None;
    }

    pub(super) fn service(&self) -> Option<&Arc<Key>> {
        Some(&self.service).filter(|service| !service.name.is_empty())
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.endpoints.iter().flat_map(|endpoint| &endpoint.addresses).copied()
    }

    /// The API object. That of a trimmed slice is rebuilt from the cached fields.
    pub(super) fn to_api(&self) -> Arc<EndpointSlice> {
        self.whole.clone().unwrap_or_else(|| Arc::new(self.rebuild()))
    }

    fn rebuild(&self) -> EndpointSlice {
        let service = (SERVICE_NAME.to_owned(), self.service.name.clone());
        let headless = self.is_headless.then(|| (HEADLESS.to_owned(), String::new()));
        EndpointSlice {
            metadata: ObjectMeta {
                namespace: Some(self.service.namespace.clone()),
                name: Some(self.name.to_string()),
                labels: Some(headless.into_iter().chain([service]).collect()),
                ..Default::default()
            },
            address_type: self.address_type.to_string(),
            ports: Some(self.ports.to_vec()),
            endpoints: Some(self.endpoints.iter().map(CachedEndpoint::to_api).collect()),
        }
    }
}

impl client::Cached for CachedSlice {
    fn collection() -> Target {
        Target::of::<EndpointSlice>()
    }

    fn from_json(json: &Raw) -> Result<Self, client::Error> {
        Ok(Self::of(client::decode(json)?))
    }

    fn identity(&self) -> Identity<'_> {
        Identity {
            namespace: &self.service.namespace,
            name: &self.name,
            uid: &self.uid,
            revision: self.revision,
        }
    }
}

impl CachedEndpoint {
    fn of(endpoint: &Endpoint) -> Self {
        let mut addresses = Vec::with_capacity(endpoint.addresses.len());
        addresses.extend(endpoint.addresses.iter().filter_map(|text| text.parse::<IpAddr>().ok()));
        Self {
            addresses: addresses.into(),
            conditions: endpoint.conditions.clone(),
            hostname: endpoint.hostname.as_deref().map(Box::from),
            node_name: endpoint.node_name.as_deref().map(Box::from),
            hints: endpoint.hints.clone().map(Box::new),
        }
    }

    fn to_api(&self) -> Endpoint {
        Endpoint {
            addresses: self.addresses.iter().map(IpAddr::to_string).collect(),
            conditions: self.conditions.clone(),
            hostname: self.hostname.as_deref().map(str::to_owned),
            node_name: self.node_name.as_deref().map(str::to_owned),
            hints: self.hints.as_deref().cloned(),
            ..Default::default()
        }
    }
}
