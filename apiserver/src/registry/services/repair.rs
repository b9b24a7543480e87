//! The repair loop of cluster IP and node port allocations.
//!
//! A server that crashes between allocating and storing the Service leaks the allocation. It is released after two
//! passes find it unused, which are far enough apart for any write to have ended.

use std::collections::HashMap;

use api::json::JsonExt;
use tracing::{info, warn};

use super::allocations::{self, Allocation, Owner, ports_prefix};
use crate::error::Error;
use crate::registry::Registry;

/// The allocations that the last pass found unused.
#[derive(Default)]
pub(crate) struct Repair(HashMap<Allocation, Owner>);

impl Repair {
    /// Restores missing allocations, and releases those that were unused in the last pass too.
    pub(crate) async fn run(&mut self, registry: &Registry) -> Result<(), Error> {
        let services = registry.caches.of("", "services").await?;
        registry.caches.fresh_group("networking.k8s.io").await?;
        registry.caches.fresh(&services.resource).await?;
        let mut allocated = allocated(registry).await?;
        for service in services.list("") {
            let service = service.value();
            let owner = Owner::of(&service);
            let Ok(spec) = super::read(&service) else {
                warn!(service = ?owner, "cannot decode a Service; its cluster IPs and node ports stay allocated");
                allocated.retain(|_, recorded| *recorded != owner);
                continue;
            };
            for allocation in allocations::of(&spec) {
                match allocated.remove(&allocation) {
                    None if allocation.take(&registry.store, &owner).await? => {
                        info!(?allocation, service = ?owner, "restored the missing allocation of a cluster IP or node port");
                    }
                    Some(other) if other != owner => {
                        warn!(?allocation, service = ?owner, ?other, "cluster IP or node port is allocated to two Services")
                    }
                    _ => {}
                }
            }
        }
        for (allocation, owner) in
            allocated.iter().filter(|(allocation, owner)| self.0.get(allocation) == Some(owner))
        {
            info!(?allocation, service = ?owner, "releasing a leaked cluster IP or node port");
            allocation.release(&registry.store, owner).await;
        }
        self.0 = allocated;
        Ok(())
    }
}

/// All allocations in the store, with their owners.
async fn allocated(registry: &Registry) -> Result<HashMap<Allocation, Owner>, Error> {
    let mut allocated = HashMap::new();
    for object in registry.caches.of("networking.k8s.io", "ipaddresses").await?.list("") {
        let object = object.value();
        let parent = &object["spec"]["parentRef"];
        let text = |field: &str| parent[field].str().to_owned();
        let address = object["metadata"]["name"].as_str().and_then(|name| name.parse().ok());
        if let Some(address) = address.filter(|_| text("resource") == "services" && text("group").is_empty())
        {
            allocated.insert(
                Allocation::Address(address),
                Owner { namespace: text("namespace"), name: text("name") },
            );
        }
    }
    let prefix = ports_prefix(&registry.store);
    // The prefix ends with `/`, which `0` follows.
    let end = format!("{}0", prefix.trim_end_matches('/'));
    for record in registry.store.kv.range(prefix.as_bytes(), end.as_bytes(), 0, 0).await?.kvs {
        let port = String::from_utf8_lossy(&record.key[prefix.len()..]);
        let owner = String::from_utf8_lossy(&record.value).into_owned();
        if let (Ok(port), Some((namespace, name))) = (port.parse(), owner.split_once('/')) {
            allocated.insert(
                Allocation::Port(port),
                Owner { namespace: namespace.to_owned(), name: name.to_owned() },
            );
        }
    }
    Ok(allocated)
}
