//! The workloads that serve the old cluster's volumes, and that must run while those are copied.

use std::collections::BTreeSet;

use api::json::JsonExt;
use serde_json::Value;

use super::super::inventory::Inventory;
use super::super::metadata::Metadata;
use super::storage::shares;

/// These namespaces also have workloads that are no part of a driver.
const SHARED_NAMESPACES: [&str; 2] = ["default", "kube-system"];

pub(crate) struct Servers<'a> {
    /// The namespaces of the CSI drivers.
    namespaces: BTreeSet<&'a str>,
    /// The Services that volumes name as their file server.
    services: Vec<&'a Value>,
}

impl<'a> Servers<'a> {
    pub(crate) fn of(inventory: &'a Inventory) -> Self {
        let plugins = inventory.running(&["node-driver-registrar"]).into_iter().map(Metadata::namespace);
        let namespaces = plugins.filter(|name| !SHARED_NAMESPACES.contains(name)).collect();

        let hosts = BTreeSet::from_iter(shares(inventory).map(|share| share.server));
        let is_named = |service: &&Value| {
            let published =
                service["status"]["loadBalancer"]["ingress"].items().iter().map(|entry| &entry["ip"]);
            let mut addresses = service["spec"]["clusterIPs"].items().iter().chain(published);
            let name = format!("{}.{}.svc", service.name(), service.namespace());

            addresses.any(|address| hosts.contains(address.str()))
                || hosts.iter().any(|host| host.starts_with(&name))
        };
        Self { namespaces, services: inventory.all("Service").iter().filter(is_named).collect() }
    }

    pub(crate) fn include(&self, workload: &Value) -> bool {
        let pod = if workload["kind"] == "Pod" { workload } else { &workload["spec"]["template"] };
        let selects = |service: &&Value| {
            let selector = &service["spec"]["selector"];
            service.namespace() == workload.namespace()
                && selector.is_object()
                && selector.members().all(|(key, value)| pod["metadata"]["labels"][key] == *value)
        };

        // Rook's daemons may be in another namespace than its driver.
        workload.owner().is_some_and(|kind| kind.starts_with("Ceph"))
            || self.namespaces.contains(workload.namespace())
            || self.services.iter().any(selects)
    }
}
