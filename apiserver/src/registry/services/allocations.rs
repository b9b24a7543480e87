//! Records in the store which Service owns a cluster IP or a node port.

use std::collections::HashSet;
use std::net::IpAddr;

use api::apply::{Manager, track_update};
use api::json::JsonExt;
use api::{Cause, FieldError, Resource};
use bytes::Bytes;
use futures_util::FutureExt;
use k8s_openapi::api::core::v1::ServiceSpec;
use serde_json::{Value, json};
use tracing::warn;

use crate::clock::now;
use crate::error::Error;
use crate::registry::{Registry, Transaction};
use crate::request::Request;
use crate::storage::{Outcome, Store, Write};

/// A cluster IP or a node port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Allocation {
    Address(IpAddr),
    Port(u16),
}

/// The Service that owns an allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Owner {
    pub(super) namespace: String,
    pub(super) name: String,
}

impl Owner {
    pub(super) fn of(service: &Value) -> Self {
        let text = |field: &str| service["metadata"][field].str().to_owned();
        Self { namespace: text("namespace"), name: text("name") }
    }
}

/// The cluster IPs and node ports of a stored Service.
pub(super) fn of(spec: &ServiceSpec) -> Vec<Allocation> {
    let addresses =
        spec.cluster_ips.iter().flatten().filter_map(|address| address.parse().ok()).map(Allocation::Address);
    let ports =
        spec.ports.iter().flatten().filter_map(|port| port.node_port).chain(spec.health_check_node_port);
    let ports =
        ports.filter_map(|port| u16::try_from(port).ok()).filter(|port| *port != 0).map(Allocation::Port);
    let mut all: Vec<_> = addresses.chain(ports).collect();
    all.dedup();
    all
}

/// The key prefix of node port reservations.
pub(super) fn ports_prefix(store: &Store) -> String {
    format!("{}/ranges/servicenodeports/", store.prefix)
}

fn addresses() -> &'static Resource {
    api::resource::find("networking.k8s.io", "v1", "ipaddresses").expect("IPAddresses are built in")
}

impl Allocation {
    /// Records the owner in the store. False if it is already allocated.
    pub(super) async fn take(self, store: &Store, owner: &Owner) -> Result<bool, Error> {
        match self {
            Self::Address(address) => {
                let addresses = addresses();
                let written = store.write(addresses, ip_address(addresses, address, owner), 0).await?;
                Ok(matches!(written, Write::Done(_)))
            }
            Self::Port(port) => {
                let text = Bytes::from(format!("{}/{}", owner.namespace, owner.name));
                let written = store.kv.put(&format!("{}{port}", ports_prefix(store)), text, 0, 0).await?;
                Ok(matches!(written, Outcome::Written(_)))
            }
        }
    }

    /// Whether it is allocated to any Service.
    async fn is_taken(self, store: &Store) -> Result<bool, Error> {
        Ok(match self {
            Self::Address(address) => store.get(addresses(), "", &address.to_string()).await?.is_some(),
            Self::Port(port) => store.kv.get(&format!("{}{port}", ports_prefix(store))).await?.is_some(),
        })
    }

    /// Releases it if it belongs to `owner`. A failure is left to the repair loop.
    pub(super) async fn release(self, store: &Store, owner: &Owner) {
        if let Err(error) = self.try_release(store, owner).await {
            warn!(allocation = ?self, service = ?owner, %error, "cannot release a Service's cluster IP or node port; the repair loop will");
        }
    }

    async fn try_release(self, store: &Store, owner: &Owner) -> Result<(), Error> {
        match self {
            Self::Address(address) => {
                let addresses = addresses();
                let Some(found) = store.get(addresses, "", &address.to_string()).await? else {
                    return Ok(());
                };
                let parent = &found.value()["spec"]["parentRef"];
                if parent["namespace"] == *owner.namespace && parent["name"] == *owner.name {
                    store.delete(addresses, &found).await?;
                }
            }
            Self::Port(port) => {
                let key = format!("{}{port}", ports_prefix(store));
                let Some(found) = store.kv.get(&key).await? else { return Ok(()) };
                if *found.value == *format!("{}/{}", owner.namespace, owner.name).as_bytes() {
                    store.kv.delete(&key, found.mod_revision).await?;
                }
            }
        }
        Ok(())
    }
}

/// The IPAddress object of an allocation.
fn ip_address(addresses: &Resource, address: IpAddr, owner: &Owner) -> Value {
    let (api_version, time) = (addresses.api_version(), now());
    let mut ip_address = json!({
        "apiVersion": api_version,
        "kind": addresses.kind,
        "metadata": {
            "name": address,
            "uid": uuid::Uuid::new_v4().to_string(),
            "creationTimestamp": time,
            "labels": {
                "ipaddress.kubernetes.io/ip-family": if address.is_ipv4() { "IPv4" } else { "IPv6" },
                "ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io",
            },
        },
        "spec": {"parentRef": {"resource": "services", "namespace": owner.namespace, "name": owner.name}},
    });
    let writer = Manager { name: "kube-apiserver", api_version: &api_version, subresource: "", time: &time };
    track_update(&addresses.schema, None, &mut ip_address, &writer);
    ip_address
}

/// Deletes the Endpoints of a deleted Service.
pub(super) async fn delete_endpoints(store: &Store, owner: &Owner) {
    let delete = async {
        let endpoints = api::resource::find("", "v1", "endpoints").expect("Endpoints are built in");
        if let Some(found) = store.get(endpoints, &owner.namespace, &owner.name).await? {
            store.delete(endpoints, &found).await?;
        }
        Ok::<_, Error>(())
    };
    if let Err(error) = delete.await {
        warn!(service = ?owner, %error, "cannot delete the endpoints of a deleted service");
    }
}

/// The allocations and releases of one Service write.
pub(super) struct Allocator<'a> {
    pub(super) registry: &'a Registry,
    request: &'a Request,
    pub(super) owner: Owner,
    taken: HashSet<Allocation>,
    freed: Vec<Allocation>,
    highest_port: Option<u16>,
    /// The ports that the store had reserved, once they were looked up.
    pub(super) reserved_ports: Option<HashSet<u16>>,
}

impl<'a> Allocator<'a> {
    pub(super) fn new(registry: &'a Registry, request: &'a Request, owner: Owner) -> Self {
        Self {
            registry,
            request,
            owner,
            taken: HashSet::new(),
            freed: Vec::new(),
            highest_port: None,
            reserved_ports: None,
        }
    }

    /// Allocates an IP or port. False if it is taken.
    pub(super) async fn take(&mut self, allocation: Allocation) -> Result<bool, Error> {
        let store = &self.registry.store;
        let free = if self.taken.contains(&allocation) {
            false
        } else if self.request.options.dry_run {
            // Upstream's dry run does not check whether an IP is allocated.
            matches!(allocation, Allocation::Address(_)) || !allocation.is_taken(store).await?
        } else {
            allocation.take(store, &self.owner).await?
        };
        if free {
            self.record_taken(allocation);
        }
        Ok(free)
    }

    fn record_taken(&mut self, allocation: Allocation) {
        self.taken.insert(allocation);
        if let Allocation::Port(port) = allocation {
            self.highest_port = self.highest_port.max(Some(port));
        }
    }

    /// The node port that a dry run shows: as upstream, one above the Service's highest, or a fixed one.
    pub(super) fn dry_run_port(&mut self) -> Option<u16> {
        const GUESS: u16 = 32768;
        let next = self.highest_port.unwrap_or(GUESS).saturating_add(1);
        self.request.options.dry_run.then(|| self.record_taken(Allocation::Port(next))).map(|()| next)
    }

    pub(super) fn is_dry_run(&self) -> bool {
        self.request.options.dry_run
    }

    /// Releases an IP or port once the write has succeeded.
    pub(super) fn free(&mut self, allocation: Allocation) {
        self.freed.push(allocation);
    }

    /// A 422 error for a field of the Service.
    pub(super) fn reject(&self, field: String, value: &Value, why: &str) -> Error {
        let field_error =
            FieldError { cause: Cause::Invalid, field, message: format!("Invalid value: {value}: {why}") };
        Error::invalid(&self.request.resource, &self.owner.name, vec![field_error])
    }

    pub(super) fn finish(self) -> Transaction {
        if self.request.options.dry_run {
            return Transaction::default();
        }
        let release = |allocations: Vec<Allocation>| {
            let (store, owner) = (self.registry.store.clone(), self.owner.clone());
            let release = async move {
                for allocation in allocations {
                    allocation.release(&store, &owner).await;
                }
            };
            Some(release.boxed())
        };
        Transaction {
            commit: if self.freed.is_empty() { None } else { release(self.freed) },
            revert: if self.taken.is_empty() { None } else { release(self.taken.into_iter().collect()) },
        }
    }
}
