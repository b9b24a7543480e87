//! The allocator of node ports and health check node ports (upstream's `portallocator`).

use std::collections::{HashMap, HashSet};

use k8s_openapi::api::core::v1::ServiceSpec;
use serde_json::json;

use super::allocations::{self, Allocation, Allocator, ports_prefix};
use super::candidates::{band, shuffled};
use crate::error::Error;
use crate::storage::{Index, Object, Term};

/// Random ports that are tried before the reserved ones are listed.
const RANDOM_ATTEMPTS: usize = 8;

/// An index of Services by their node ports.
pub(crate) fn by_node_port() -> Index {
    Index::new(|service: &Object| {
        if !str::from_utf8(&service.json()).is_ok_and(|json| json.contains("odePort")) {
            return Vec::new();
        }

        let spec = super::read(&service.value()).unwrap_or_default();
        let ports =
            allocations::of(&spec).into_iter().filter(|allocation| matches!(allocation, Allocation::Port(_)));
        ports.map(Term::of).collect()
    })
}

fn is_exposed(spec: &ServiceSpec) -> bool {
    matches!(spec.type_.as_deref(), Some("NodePort" | "LoadBalancer"))
}

/// Whether ports that name no node port get one.
fn fills_ports(spec: &ServiceSpec) -> bool {
    match spec.type_.as_deref() {
        Some("NodePort") => true,
        Some("LoadBalancer") => spec.allocate_load_balancer_node_ports.unwrap_or(true),
        _ => false,
    }
}

fn needs_health_port(spec: &ServiceSpec) -> bool {
    spec.type_.as_deref() == Some("LoadBalancer") && spec.external_traffic_policy.as_deref() == Some("Local")
}

fn used(spec: &ServiceSpec) -> HashSet<i32> {
    spec.ports.iter().flatten().filter_map(|port| port.node_port).filter(|port| *port != 0).collect()
}

/// Keeps the old node ports if an update omits them.
pub(super) fn keep_allocated(new: &mut ServiceSpec, old: &ServiceSpec) {
    if fills_ports(new) && fills_ports(old) {
        let (before, now) = (used(old), used(new));
        let by_name: HashMap<_, _> =
            old.ports.iter().flatten().map(|port| (&port.name, port.node_port)).collect();
        for port in new.ports.iter_mut().flatten().filter(|port| port.node_port.unwrap_or(0) == 0) {
            let kept = by_name.get(&port.name).copied().flatten();
            port.node_port = kept.filter(|port| !(before.contains(port) && now.contains(port)));
        }
    }
    if needs_health_port(new) && needs_health_port(old) && new.health_check_node_port.unwrap_or(0) == 0 {
        new.health_check_node_port = old.health_check_node_port;
    }
}

/// Allocates the node ports that a Service needs, and releases those that it drops.
pub(super) async fn assign(
    allocator: &mut Allocator<'_>,
    new: &mut ServiceSpec,
    old: Option<&ServiceSpec>,
) -> Result<(), Error> {
    let held = old.filter(|old| is_exposed(old)).map(used).unwrap_or_default();
    if is_exposed(new) {
        check_count(allocator, new, held.len())?;
        match old {
            None => allocate_for_create(allocator, new).await?,
            Some(_) => allocate_for_update(allocator, new, &held).await?,
        }
    }
    let kept = if is_exposed(new) { used(new) } else { HashSet::new() };
    held.difference(&kept).filter_map(|port| port_allocation(*port)).for_each(|port| allocator.free(port));

    let had = old.filter(|old| needs_health_port(old)).and_then(|old| old.health_check_node_port);
    match (had, needs_health_port(new)) {
        (None, true) => {
            let found = match new.health_check_node_port.unwrap_or(0) {
                0 => allocate_dynamic(allocator).await?,
                requested => {
                    if let Some(why) = allocate_static(allocator, requested).await? {
                        let text =
                            format!("failed to allocate requested HealthCheck NodePort {requested}: {why}");
                        return Err(Error::internal(text));
                    }
                    requested
                }
            };
            new.health_check_node_port = Some(found);
        }
        (Some(port), false) => port_allocation(port).into_iter().for_each(|port| allocator.free(port)),
        _ => {}
    }
    Ok(())
}

/// Rejects a Service that needs more node ports than there are, before it takes them all from others for a while.
fn check_count(allocator: &Allocator<'_>, new: &ServiceSpec, held: usize) -> Result<(), Error> {
    let (first, last) = allocator.registry.services.service_node_port_range;
    let (size, fills) = (usize::from(last - first) + 1, fills_ports(new));
    let ports = new.ports.iter().flatten().filter(|port| fills || port.node_port.unwrap_or(0) != 0);
    let needed = ports.map(|port| port.port).collect::<HashSet<_>>().len();
    if needed <= size.max(held) {
        return Ok(());
    }
    let why = format!("must need at most {size} node ports, the size of the range {first}-{last}");
    Err(allocator.reject("spec.ports".to_owned(), &json!(needed), &why))
}

fn port_allocation(port: i32) -> Option<Allocation> {
    u16::try_from(port).ok().map(Allocation::Port)
}

/// Allocates the node ports of a new Service. Ports with one number and several protocols share a node port.
async fn allocate_for_create(allocator: &mut Allocator<'_>, new: &mut ServiceSpec) -> Result<(), Error> {
    let fills = fills_ports(new);
    let requested_by_port: HashMap<i32, i32> = new
        .ports
        .iter()
        .flatten()
        .rev()
        .filter_map(|port| Some((port.port, port.node_port.filter(|port| *port != 0)?)))
        .collect();
    let mut given: HashMap<i32, i32> = HashMap::new();
    for (index, port) in new.ports.iter_mut().flatten().enumerate() {
        let own = port.node_port.unwrap_or(0);
        if own == 0 && !fills {
            continue;
        }
        let node_port = match given.get(&port.port) {
            Some(shared) if own == 0 || own == *shared => *shared,
            Some(_) => allocate_requested(allocator, index, own).await?,
            None => {
                let found = match requested_by_port.get(&port.port) {
                    Some(requested) => allocate_requested(allocator, index, *requested).await?,
                    None => allocate_dynamic(allocator).await?,
                };
                given.insert(port.port, found);
                found
            }
        };
        port.node_port = Some(node_port);
    }
    Ok(())
}

/// Allocates the node ports that an update adds to those `held`.
async fn allocate_for_update(
    allocator: &mut Allocator<'_>,
    new: &mut ServiceSpec,
    held: &HashSet<i32>,
) -> Result<(), Error> {
    let fills = fills_ports(new);
    let (mut requested, mut seen) = (HashSet::new(), HashSet::new());
    for (index, port) in new.ports.iter_mut().flatten().enumerate() {
        match port.node_port.unwrap_or(0) {
            0 if fills => port.node_port = Some(allocate_dynamic(allocator).await?),
            0 => {}
            own => {
                if !held.contains(&own) && requested.insert(own) {
                    allocate_requested(allocator, index, own).await?;
                }
            }
        }
        let (protocol, own) = (port.protocol.clone().unwrap_or_default(), port.node_port.unwrap_or(0));
        if own != 0 && !seen.insert((protocol.clone(), own)) {
            return Err(Error::Opaque(format!("duplicate nodePort: {{{protocol} {own}}}")));
        }
    }
    Ok(())
}

/// Allocates the node port that an entry of `spec.ports` names.
async fn allocate_requested(allocator: &mut Allocator<'_>, index: usize, port: i32) -> Result<i32, Error> {
    match allocate_static(allocator, port).await? {
        Some(why) => Err(allocator.reject(format!("spec.ports[{index}].nodePort"), &json!(port), &why)),
        None => Ok(port),
    }
}

/// Allocates a specific port. Returns the reason if that is not possible.
async fn allocate_static(allocator: &mut Allocator<'_>, port: i32) -> Result<Option<String>, Error> {
    let (first, last) = allocator.registry.services.service_node_port_range;
    // Upstream's dry run does not check the range.
    let is_free = allocator.is_dry_run();
    match u16::try_from(port).ok().filter(|port| is_free || (first..=last).contains(port)) {
        None if is_free => Ok(None),
        None => Ok(Some(format!(
            "provided port is not in the valid range. The range of valid ports is {first}-{last}"
        ))),
        Some(port) => {
            let taken = !allocator.take(Allocation::Port(port)).await?;
            Ok(taken.then(|| "provided port is already allocated".to_owned()))
        }
    }
}

async fn allocate_dynamic(allocator: &mut Allocator<'_>) -> Result<i32, Error> {
    if let Some(port) = allocator.dry_run_port() {
        return Ok(port.into());
    }
    let registry = allocator.registry;
    let (first, last) = registry.services.service_node_port_range;
    let size = u128::from(last - first) + 1;
    let ports =
        || shuffled(size, band(size, 32, 128)).map(move |offset| first + u16::try_from(offset).unwrap_or(0));

    if allocator.reserved_ports.is_none() {
        // Each attempt is a write to the store. The cache only spares hopeless ones, and never decides.
        let services = registry.caches.of("", "services").await?;
        let seems_free = |port: &u16| {
            registry.by_node_port.find(&services, &[Term::of(Allocation::Port(*port))], 1).is_empty()
        };
        for port in Vec::from_iter(ports().filter(seems_free).take(RANDOM_ATTEMPTS)) {
            if allocator.take(Allocation::Port(port)).await? {
                return Ok(port.into());
            }
        }

        let keys = registry.store.kv.keys(&ports_prefix(&registry.store)).await?;
        allocator.reserved_ports = Some(keys.iter().filter_map(|port| port.parse().ok()).collect());
    }

    for port in ports() {
        let is_reserved = allocator.reserved_ports.as_ref().is_some_and(|ports| ports.contains(&port));
        if !is_reserved && allocator.take(Allocation::Port(port)).await? {
            return Ok(port.into());
        }
    }
    Err(Error::internal("failed to allocate a nodePort: range is full"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_are_found_by_their_node_ports() {
        let spec = json!({"clusterIPs": ["10.0.0.1"], "ports": [{"port": 80, "nodePort": 30001}],
            "healthCheckNodePort": 30002});
        let service = json!({"metadata": {"namespace": "a", "name": "b"}, "spec": spec});
        let cache = crate::storage::Cache::with_objects("", "services", &[service]);

        for (port, expected) in [(30001, 1), (30002, 1), (80, 0)] {
            assert_eq!(by_node_port().find(&cache, &[Term::of(Allocation::Port(port))], 1).len(), expected);
        }
    }
}
