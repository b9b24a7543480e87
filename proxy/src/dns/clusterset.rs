//! `clusterset.local`: imported Services, by the multicluster DNS specification 1.0.0 (KEP-1645).

use std::sync::Arc;

use client::{Index, Key, Object};
use hickory_proto::rr::{Name, RecordType};
use k8s_openapi::api::core::v1::Service;

use super::names::QueryName;
use super::zone::{Answer, Zone};
use crate::cluster::{Cluster, IMPORT_NAME};
use crate::services::cluster_addresses;

const DOMAIN: &str = "clusterset.local";
const VERSION: &str = "1.0.0";

/// The zone of imported Services.
#[derive(Debug)]
pub(super) struct ClusterSet {
    pub(super) zone: Zone,
    /// The derived Services by the name of their ServiceImport.
    derived: Index<Service>,
}

impl ClusterSet {
    pub(super) fn new(cluster: &Cluster) -> Self {
        let zone = Zone::new(DOMAIN).expect("the domain is a valid name");
        Self { zone, derived: cluster.services.index(import_name) }
    }

    /// Responds to a query for a name in the zone.
    pub(super) fn answer(&self, cluster: &Cluster, name: &Name, kind: RecordType) -> Answer {
        let service = |key: &Key, port: Option<(&str, &str)>| {
            self.zone.service(cluster, name, key, self.find(key).as_deref(), kind, port)
        };
        let has_imports = |namespace| {
            cluster.services.in_namespace(namespace).iter().any(|candidate| import_name(candidate).is_some())
        };
        match &QueryName::of(name, &self.zone.domain) {
            QueryName::Apex | QueryName::EmptyNonTerminal => self.zone.answer(cluster, name, kind),
            QueryName::Version => Answer::version(name, kind, VERSION),
            QueryName::Namespace(namespace) if has_imports(namespace) => Answer::records(vec![]),
            QueryName::Service(key) => service(key, None),
            QueryName::Port { service: key, port, protocol } => service(key, Some((port, protocol))),
            _ => Answer::NoSuchName,
        }
    }

    /// The derived Service of an import. The oldest wins, so that a copy does not take over the name.
    fn find(&self, import: &Key) -> Option<Arc<Service>> {
        let derived = self.derived.get(&import.name).into_iter();
        let derived = derived.filter(|service| service.namespace() == import.namespace);
        derived.min_by_key(|service| service.metadata.creation_timestamp.clone())
    }
}

fn import_name(service: &Service) -> Option<&str> {
    let name = service.metadata.labels.as_ref()?.get(IMPORT_NAME)?;
    cluster_addresses(service.spec.as_ref()?).next().map(|_| name.as_str())
}
