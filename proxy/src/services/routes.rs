//! Routes to the Service ranges on a host that has none, not even a default route. The kernel looks up a route before
//! nftables translates the destination, so without one the host's own connections fail.

use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use tracing::info;

use netlink::{ServiceRoute, Socket};

/// Routes each of `ranges` that has no other route to the interface of the node's address, and removes all other
/// Service routes. The loopback interface would not do: IPv6 rejects what is routed there.
pub(crate) fn apply(socket: &mut Socket, ranges: &[IpNet], node_addresses: &[IpAddr]) -> io::Result<()> {
    let (present, reachable) = socket.service_routes()?;
    let mut desired = Vec::new();
    for range in ranges.iter().filter(|range| !reachable.iter().any(|other| other.contains(*range))) {
        let local = socket.addresses()?;
        let mut of_family = node_addresses.iter().filter(|own| own.is_ipv4() == range.addr().is_ipv4());
        if let Some(entry) = of_family.find_map(|own| local.iter().find(|entry| entry.address == *own)) {
            desired.push(ServiceRoute { to: range.trunc(), link: entry.link, source: Some(entry.address) });
        }
    }
    for route in present.iter().filter(|route| !desired.contains(route)) {
        socket.delete_service_route(route)?;
        info!(to = %route.to, "removed the route to a Service range");
    }
    for route in desired.iter().filter(|route| !present.contains(route)) {
        match socket.add_service_route(route) {
            Ok(()) => info!(to = %route.to, "added a route to a Service range, since the host has none"),
            // An interface that is down takes no route, and its default route may return with it.
            Err(error) if error.kind() == io::ErrorKind::NetworkDown => {}
            Err(error) => {
                let message = format!("cannot add the route to the Service range {}: {error}", route.to);
                return Err(io::Error::new(error.kind(), message));
            }
        }
    }
    Ok(())
}
