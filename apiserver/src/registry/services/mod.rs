//! Allocates the cluster IPs and node ports of Services.
//!
//! Each allocation is a key in the store, so that two API servers cannot hand out the same one: an `IPAddress` object
//! for an IP, a reservation for a port.

mod allocations;
mod candidates;
mod cluster_ips;
mod families;
mod node_ports;
mod repair;

use api::json::JsonExt;
use k8s_openapi::api::core::v1::ServiceSpec;
use serde_json::{Value, json};

use super::{Registry, Transaction};
use crate::error::Error;
use crate::request::Request;
use allocations::{Allocator, Owner};

pub(crate) use node_ports::by_node_port;
pub(crate) use repair::Repair;

/// Releases the cluster IPs and node ports of a deleted Service, and deletes its Endpoints.
pub(super) async fn release(registry: &Registry, old: &Value) {
    let Ok(spec) = read(old) else { return };
    let owner = Owner::of(old);
    for allocation in allocations::of(&spec) {
        allocation.release(&registry.store, &owner).await;
    }
    allocations::delete_endpoints(&registry.store, &owner).await;
}

fn read(service: &Value) -> Result<ServiceSpec, Error> {
    api::decode::from_value(&service["spec"]).map_err(|error| Error::BadRequest(error.to_string()))
}

/// Defaults and allocates a Service's cluster IPs and node ports.
pub(super) async fn assign(
    registry: &Registry,
    request: &Request,
    new: &mut Value,
    old: Option<&Value>,
) -> Result<Transaction, Error> {
    let mut spec = read(new)?;
    let before = old.map(read).transpose()?;
    if let Some(before) = &before {
        cluster_ips::keep_allocated(&mut spec, before);
        node_ports::keep_allocated(&mut spec, before);
    }
    cluster_ips::normalize(&mut spec, before.as_ref());
    let configured = cluster_ips::families(registry);
    let settled = families::init_families(&mut spec, before.as_ref(), &configured, |spec| {
        new["spec"] = json!(spec);
        api::validation::service_families(new, old)
    });
    settled.map_err(|errors| Error::invalid(&request.resource, new["metadata"]["name"].str(), errors))?;

    let mut allocator = Allocator::new(registry, request, Owner::of(new));
    let assigned = async {
        cluster_ips::assign(&mut allocator, &mut spec, before.as_ref()).await?;
        node_ports::assign(&mut allocator, &mut spec, before.as_ref()).await
    };
    let assigned = assigned.await;
    new["spec"] = json!(spec);
    match assigned {
        Ok(()) => Ok(allocator.finish()),
        Err(error) => {
            allocator.finish().finish(Ok(false)).await;
            Err(error)
        }
    }
}
