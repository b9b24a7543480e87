//! Reconciles the kernel's routes with the pod network's topology.

use std::collections::BTreeSet;
use std::io;

use tracing::info;

use super::topology::Topology;
use super::vxlan;
use netlink::{Route, RouteOptions, Socket, Target};

/// Applies tunnels and routes. One that fails does not keep the others from being applied.
pub(crate) fn apply(socket: &mut Socket, topology: &Topology) -> io::Result<()> {
    let with_options = |(route, tunnel): (Route, Option<u32>)| {
        let is_direct = tunnel.is_none() && route.target != Target::Nowhere;
        let mtu = if is_direct { topology.direct_mtu } else { None };
        (route, RouteOptions { tunnel, mtu })
    };
    let mut desired: BTreeSet<_> = topology.routes.iter().map(|route| with_options((*route, None))).collect();
    let mut outcome = Ok(());
    let devices = vxlan::apply(socket, topology, &mut outcome)
        .map(|tunnelled| desired.extend(tunnelled.into_iter().map(with_options)));
    outcome = devices.and(outcome);
    let present: BTreeSet<_> = socket.routes()?.into_iter().collect();
    for (route, options) in desired.difference(&present) {
        match socket.add_route(route, *options) {
            Ok(()) => {
                info!(to = %route.to, target = ?route.target, tunnel = options.tunnel, mtu = options.mtu, "added a route")
            }
            Err(error) => outcome = Err(with_context(route, &error)),
        }
    }
    // A replaced route no longer exists, and one through a tunnel that could not be checked may still work.
    let tunnelled = topology.tunnels.values().flat_map(|tunnel| tunnel.remotes.keys());
    let kept: BTreeSet<_> = topology.routes.iter().map(|route| &route.to).chain(tunnelled).collect();
    for (route, _) in present.iter().filter(|(route, _)| !kept.contains(&route.to)) {
        socket.delete_route(route)?;
        info!(to = %route.to, "removed a route");
    }
    outcome
}

fn with_context(route: &Route, error: &io::Error) -> io::Error {
    let hint = match error.kind() {
        io::ErrorKind::NetworkUnreachable | io::ErrorKind::HostUnreachable => {
            "; a direct route needs both nodes on one link, see --pod-network"
        }
        _ => "",
    };
    io::Error::new(
        error.kind(),
        format!("cannot add the route to {} ({:?}): {error}{hint}", route.to, route.target),
    )
}
