//! The controller: watches Kubernetes objects, hands the server its routing table, and publishes status.
//!
//! Without an API server the last table stays in force.

mod builder;
mod cluster;
mod fetch;
mod journal;
mod leader;
mod objects;
mod occupied;
mod options;
mod plan;
mod publish;
mod reservations;
mod state;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use client::Client;
use client::leader::LeaseOptions;
use parking_lot::Mutex;
use process::Drain;
use process::health::Check;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::builder::Builder;
use self::cluster::Cluster;
use self::leader::Leader;
use self::occupied::Occupancy;
pub use self::options::Options;
use self::options::{GatewayAddresses, Role};
use self::plan::{Ports, Settings};
use self::publish::exposure::{self, Replica};
use self::state::Shared;
use crate::serve::{PortStatus, Server};

/// The name of the Lease, and its namespace.
pub const LEASE: &str = exposure::NAME;
/// The delay after a failed write, and between checks of caches that have not synced.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The time for a stopping replica to mark its endpoint as not ready, and again for the proxies to see that.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// Why the controller cannot start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The HTTP and HTTPS ports are equal.
    #[error("--http-port and --https-port must differ")]
    SamePort,
    /// A leader must not act on objects from before a restart.
    #[error("--cache-dir needs --role=proxy")]
    CacheRole,
    /// A Gateway could be given the HTTP or HTTPS port.
    #[error("--gateway-target-ports must not contain --http-port or --https-port")]
    TargetPorts,
    /// Two node addresses have the same family, but a replica has one EndpointSlice for each.
    #[error("--node-ip takes at most one address of each IP family")]
    NodeAddresses,
    /// The host name cannot be read, and `--hostname-override` is not given.
    #[error("cannot read the host name")]
    Hostname(#[source] nix::Error),
}

/// Starts the controller's tasks. `synced` passes once `server` has a table.
///
/// At the drain the replica withdraws its address, so `server` should run until these tasks have ended.
pub fn start(
    options: Options,
    client: &Client,
    lease: Option<LeaseOptions>,
    server: &Server,
    synced: Check,
    drain: &Drain,
) -> Result<(), Error> {
    if options.http_port == options.https_port {
        return Err(Error::SamePort);
    }
    if options.cache_dir.is_some() && options.role != Role::Proxy {
        return Err(Error::CacheRole);
    }
    if [true, false]
        .iter()
        .any(|v4| options.node_ip.iter().filter(|address| address.is_ipv4() == *v4).count() > 1)
    {
        return Err(Error::NodeAddresses);
    }
    if let Some(flag) = options.ineffective_flag() {
        tracing::warn!("{flag} has no effect with this value of --gateway-addresses");
    }
    let node = match options.hostname_override {
        Some(name) => name,
        None => nix::unistd::gethostname().map_err(Error::Hostname)?.to_string_lossy().to_lowercase(),
    };
    let dedicated =
        (options.gateway_addresses == GatewayAddresses::Dedicated).then_some(options.gateway_target_ports);
    if dedicated
        .as_ref()
        .is_some_and(|range| range.contains(&options.http_port) || range.contains(&options.https_port))
    {
        return Err(Error::TargetPorts);
    }
    let ports = Ports {
        http: options.http_port,
        https: options.https_port,
        gateway: options.gateway_ports,
        dedicated,
    };
    let controller = Controller {
        shared: Arc::new(Shared {
            is_exclusive: options.exclusive_hosts,
            cache_directory: options.cache_dir,
            ..Shared::default()
        }),
        occupancy: Arc::new(Mutex::new(Occupancy {
            node: node.clone(),
            addresses: options.node_ip.clone(),
            has_load_balancer: options.load_balancer,
            reserves_ports: options.reserve_ports,
            target_ports: ports.dedicated.clone(),
            ..Occupancy::default()
        })),
        client: client.clone(),
        server: server.clone(),
        drain: drain.clone(),
    };
    controller.shared.state.lock().cluster.role = options.role;
    controller.shared.state.lock().cache.settings = Settings {
        external_networks: options.external_networks,
        cross_namespace_backends: options.cross_namespace_backends,
        ssl_passthrough: options.enable_ssl_passthrough,
        all_nginx_defaults: options.all_nginx_defaults,
        isolate_namespaces: options.isolate_namespaces,
        enforce_traefik_annotations: options.enforce_traefik_annotations,
        default_certificate: options.default_ssl_certificate,
    };
    let leader = Leader {
        shared: controller.shared.clone(),
        ports: ports.clone(),
        has_load_balancer: options.load_balancer,
    };
    if options.role != Role::Proxy {
        drain.spawn_until_drain("election", leader.run_election(client.clone(), lease, drain.clone()));
    }
    if options.role != Role::Controller {
        drain.spawn_until_drain("failures", controller.clone().publish_failures(node.clone()));
        let replica = Replica { node, addresses: options.node_ip, ..Replica::default() };
        drain.spawn_until_drain("pods", controller.clone().watch_pods());
        drain.spawn("replica", controller.clone().announce(replica));
    }
    drain.spawn_until_drain("table", Builder::new(controller, ports).run(synced));
    Ok(())
}

#[derive(Clone)]
struct Controller {
    shared: Arc<Shared>,
    occupancy: Arc<Mutex<Occupancy>>,
    client: Client,
    server: Server,
    drain: Drain,
}

impl Controller {
    /// This watch is apart from the others, because another API server does not serve it.
    async fn watch_pods(self) {
        let (target, options) = self.occupancy.lock().pod_collection();
        client::list_and_watch(&self.client, &target, &options, |event| {
            let mut occupancy = self.occupancy.lock();
            occupancy.has_listed_pods = true;
            if occupancy.pods.apply(&event) {
                self.shared.changed.send_replace(());
            }
        })
        .await;
    }

    async fn publish_failures(self, node: String) {
        publish::failures::run(&self.client, &self.shared, self.server.outcomes(), &node).await;
    }

    /// Keeps the server off the ports that workloads have. Returns when that is next due without an event.
    fn yield_ports(&self, cluster: &Cluster) -> Option<Instant> {
        let mut occupancy = self.occupancy.lock();
        self.server.set_occupied(occupancy.ports(cluster, Instant::now()));
        occupancy.next_expiry()
    }

    /// Keeps this replica's EndpointSlices current, and marks them as not ready at the drain.
    async fn announce(self, mut replica: Replica) {
        let (mut ports, mut changed) = (self.server.ports(), self.shared.changed.subscribe());
        let keep_current = async {
            loop {
                let due = self.yield_ports(&self.shared.state.lock().cluster);
                (replica.bound, replica.errors) = Default::default();
                for (port, status) in ports.borrow_and_update().iter() {
                    match status {
                        PortStatus::Listening(_) => replica.bound.push(*port),
                        PortStatus::Failed(reason) => drop(replica.errors.insert(*port, reason.clone())),
                    }
                }
                if self.publish(&mut replica).await {
                    tokio::select! {
                        Ok(()) = ports.changed() => {}
                        _ = changed.changed() => {}
                        () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
                    }
                } else {
                    sleep(RETRY_INTERVAL).await;
                }
            }
        };
        tokio::select! {
            () = self.drain.draining() => {}
            _ = keep_current => {}
        }
        // The only replica stays ready: it has no peer to hand over to, and serves again sooner after a restart.
        replica.is_stopping = exposure::has_other_replica(&self.shared.state.lock().cluster, &replica.node);
        if replica.is_stopping && timeout(HANDOVER_TIMEOUT, self.publish(&mut replica)).await == Ok(true) {
            sleep(HANDOVER_TIMEOUT).await;
        }
    }

    async fn publish(&self, replica: &mut Replica) -> bool {
        let writes = {
            let state = self.shared.state.lock();
            // Ports of the table that the server has yet to try are not withdrawn.
            let is_tried = |port: &u16| replica.bound.contains(port) || replica.errors.contains_key(port);
            let is_settled = state.served_ports.as_ref().is_some_and(|ports| ports.iter().all(is_tried));
            if is_settled && !state.is_restored() {
                self.occupancy.lock().reserve(&state.cluster, replica);
                exposure::own_slices(&state.cluster, replica)
            } else {
                Vec::new()
            }
        };
        publish::send(&self.client, writes).await
    }
}
