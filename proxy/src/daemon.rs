//! Starts the proxy's tasks from its flags: health and metrics, informers, cluster DNS and the sync loop.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, anyhow, ensure};
use client::Recorder;
use process::server::Server;
use process::{Drain, Health};
use tracing::warn;

use crate::cluster::Cluster;
use crate::dns::{DnsService, Resolver, Standby, StubDomains, Zone};
use crate::flags::{Flags, OPS_PORT};
use crate::metrics::Metrics;
use crate::ops::ProxyHealth;
use crate::pods::PodNetwork;
use crate::pods::topology::IPV6_MINIMUM_MTU;
use crate::sync::{Config, NodeNetwork};
use crate::{cleanup, sysctl};

const OPS_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), OPS_PORT);

/// Checks the flags and spawns the tasks, which run until the drain. A `standby` serves only DNS.
pub async fn start(flags: Flags, standby: Option<Standby>, drain: &Drain) -> anyhow::Result<()> {
    let Flags { host, reserved, .. } = &flags;
    let has_wireguard = flags.pod_network == PodNetwork::Wireguard;
    ensure!(
        has_wireguard == host.wireguard_key_file.is_some(),
        "--pod-network=wireguard and --wireguard-key-file need each other"
    );
    ensure!(!has_wireguard || !flags.cluster_cidr.is_empty(), "--pod-network=wireguard needs --cluster-cidr");
    if reserved.ingress_user.is_some() && flags.pod_network == PodNetwork::None {
        warn!("--ingress-user has no effect with --pod-network=none");
    }
    let has_ipv6 = flags.cluster_cidr.iter().any(|range| range.addr().is_ipv6());
    ensure!(
        !has_ipv6 || host.pod_mtu.is_none_or(|mtu| mtu >= IPV6_MINIMUM_MTU),
        "--pod-mtu must be at least {IPV6_MINIMUM_MTU}, since --cluster-cidr has an IPv6 range"
    );
    if host.pod_mtu.is_some() && flags.pod_network == PodNetwork::None {
        warn!("--pod-mtu has no effect with --pod-network=none");
    }
    let zone = Zone::new(&flags.cluster_domain).context("--cluster-domain is not a domain name")?;
    let stubs = StubDomains::new(flags.dns_stub_domain.clone(), &zone, &flags.cluster_dns)
        .map_err(|cause| anyhow!("invalid --dns-stub-domain: {cause}"))?;
    let health = Health::new();
    let client = flags.api.client("windlass-proxy")?;
    let dns = |cluster| {
        let resolver = Resolver::new(zone, cluster, flags.resolv_conf.clone(), flags.cluster_dns.clone());
        let resolver = resolver.with_stub_domains(stubs);
        let resolver = if host.dns_node_names { resolver.with_node_names() } else { resolver };
        DnsService::new(resolver, flags.cluster_dns.clone(), host.dns_state_dir.clone(), drain)
    };
    if let Some(standby) = standby {
        let cluster = Cluster::watch_services(&client, "", drain);
        return Ok(dns(cluster).start_standby(&client, standby).await?);
    }
    let metrics = Metrics::register();
    let ops = ProxyHealth::new(health.clone(), metrics.clone());
    flags.ops.serve_routes(OPS_ADDRESS, ops.routes(), drain).await?;
    if let Some(address) = flags.metrics_bind_address {
        let server = Server::bind(address).await.with_context(|| format!("cannot listen on {address}"))?;
        drain.spawn("metrics", server.public().run(ops.metrics_routes(), drain.clone()));
    }
    let node = match &flags.hostname_override {
        Some(name) => name.clone(),
        None => nix::unistd::gethostname()?.to_string_lossy().to_lowercase(),
    };
    let recorder = Recorder::new(&client, "windlass-proxy", &node, drain);
    let config = Config::new(&flags, node.clone(), &health, Some(recorder.clone()));
    let network = NodeNetwork::new(config, drain)?;
    let cluster = if flags.pod_network == PodNetwork::None {
        cleanup::pod_network(&flags.cni_conf_dir)?;
        sysctl::forward_ipv4();
        if flags.cluster_cidr.is_empty() {
            warn!(
                "without --cluster-cidr (clusterCIDR), pods outside the nodes' podCIDRs are masqueraded at Services"
            );
        }
        Cluster::watch_services(&client, &node, drain)
    } else {
        sysctl::set();
        Cluster::watch(&client, &node, drain)
    };
    let cluster = if has_wireguard { cluster.watch_wireguard_peers(&client, drain) } else { cluster };
    if let Some(endpoint) = reserved.control_plane_endpoint() {
        let resolve = cluster.clone().resolve_endpoint(endpoint.to_owned());
        drain.spawn_until_drain("control-plane-endpoint", resolve);
    }
    ops.set_node(cluster.nodes.clone(), node.clone());
    dns(cluster.clone()).start(&client, &node, recorder, health.check("dns"));
    drain.spawn("network", network.run(cluster, metrics, health.check("nftables")));
    Ok(())
}
