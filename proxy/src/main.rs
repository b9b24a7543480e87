//! `windlass-proxy`: services, pod network, load-balancer addresses and DNS of one node.

mod heap;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use client::Recorder;
use process::server::Server;
use process::{Drain, Health, logging};
use tracing::{debug, warn};
use windlass_proxy::cluster::{Cluster, Detail};
use windlass_proxy::dns::{self, DnsService, Resolver, Standby, StubDomains, Zone};
use windlass_proxy::flags::{Flags, OPS_PORT};
use windlass_proxy::metrics::Metrics;
use windlass_proxy::ops::ProxyHealth;
use windlass_proxy::pods::PodNetwork;
use windlass_proxy::sync::{NodeNetwork, Settings};
use windlass_proxy::{balancer, cleanup, preflight, sysctl};

const OPS_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), OPS_PORT);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

fn main() -> anyhow::Result<()> {
    heap::configure();
    run()
}

#[tokio::main]
async fn run() -> anyhow::Result<()> {
    let (flags, mut reserved, host, warnings) = Flags::load_all(std::env::args_os())?;
    logging::init(&flags.log);
    host.features.apply();
    let standby = host
        .dns_standby
        .then(Standby::wait)
        .transpose()
        .context("--dns-standby is only for the proxy's own child")?;
    process::quarantine_stalls();
    warnings.iter().for_each(|warning| warn!("--config: {warning}"));
    if let Err(error) = reserved.set_node_port_range(&flags.node_port_range) {
        warn!("--node-port-range is ignored: {error}");
    }
    debug!(?flags, ?reserved, ?host, "starting");
    if host.preflight {
        let report = preflight::run(flags.pod_network, &flags.cni_conf_dir);
        report.errors.iter().for_each(|error| println!("{error}"));
        report.warnings.iter().for_each(|warning| println!("warning: {warning}"));
        ensure!(report.errors.is_empty(), "the proxy cannot work on this host");
        return Ok(());
    }
    if flags.cleanup {
        balancer::remove_state(&host.dns_state_dir);
        dns::remove_state(&host.dns_state_dir);
        return cleanup::cleanup(&flags.cni_conf_dir);
    }
    let has_wireguard = flags.pod_network == PodNetwork::Wireguard;
    ensure!(
        has_wireguard == host.wireguard_key_file.is_some(),
        "--pod-network=wireguard and --wireguard-key-file need each other"
    );
    ensure!(!has_wireguard || !flags.cluster_cidr.is_empty(), "--pod-network=wireguard needs --cluster-cidr");
    let zone = Zone::new(&flags.cluster_domain).context("--cluster-domain is not a domain name")?;
    let stubs = StubDomains::new(flags.dns_stub_domain, &zone, &flags.cluster_dns)
        .map_err(|cause| anyhow!("invalid --dns-stub-domain: {cause}"))?;
    let (drain, health) = (Drain::new(), Health::new());
    heap::keep_trimmed(&drain);
    let client = flags.api.client("windlass-proxy")?;
    let dns = |cluster| {
        let resolver = Resolver::new(zone, cluster, flags.resolv_conf, flags.cluster_dns.clone());
        DnsService::new(
            resolver.with_stub_domains(stubs),
            flags.cluster_dns.clone(),
            host.dns_state_dir.clone(),
            &drain,
        )
    };
    if let Some(standby) = standby {
        dns(Cluster::watch_services_with(Detail::Compact, &client, "", &drain))
            .start_standby(&client, standby)
            .await?;
        return Ok(drain.until_signal(DRAIN_TIMEOUT).await?);
    }
    let metrics = Metrics::register();
    let ops = ProxyHealth::new(health.clone(), metrics.clone());
    flags.ops.serve_routes(OPS_ADDRESS, ops.routes(), &drain).await?;
    if let Some(address) = flags.metrics_bind_address {
        let server = Server::bind(address).await.with_context(|| format!("cannot listen on {address}"))?;
        drain.spawn("metrics", server.public().run(ops.metrics_routes(), drain.clone()));
    }
    let node = match flags.hostname_override {
        Some(name) => name,
        None => nix::unistd::gethostname()?.to_string_lossy().to_lowercase(),
    };
    let settings = Settings {
        node,
        cluster_ranges: flags.cluster_cidr,
        dns: flags.cluster_dns.iter().map(|address| SocketAddr::new(*address, dns::PORT)).collect(),
        cni_folder: flags.cni_conf_dir,
        cni_state: flags.cni_state_dir,
    };
    let recorder = Recorder::new(&client, "windlass-proxy", &settings.node, &drain);
    let network = NodeNetwork::open(settings.clone(), &drain)?
        .with_pod_network(flags.pod_network)
        .with_wireguard_key_file(host.wireguard_key_file.clone().unwrap_or_default())
        .with_conntrack(flags.conntrack)
        .with_bandwidth_plugin(flags.cni_bandwidth)
        .holding_addresses(flags.hold_load_balancer_addresses)
        .with_state_directory(host.dns_state_dir.clone())
        .with_reserved(reserved.clone())
        .with_recorder(recorder.clone())
        .with_dns_translation()
        .with_vxlan_checksum_offload(host.vxlan_checksum_offload)
        .with_firewall(host.manage_firewall.then(|| health.check("firewall")))
        .with_cni_check(health.check("cni"))
        .with_routes_check(health.check("routes"));
    let (cluster, network) = if flags.pod_network == PodNetwork::None {
        cleanup::pod_network(&settings.cni_folder)?;
        sysctl::forward_ipv4();
        if settings.cluster_ranges.is_empty() {
            warn!(
                "without --cluster-cidr (clusterCIDR), pods outside the nodes' podCIDRs are masqueraded at Services"
            );
        }
        (Cluster::watch_services_with(Detail::Compact, &client, &settings.node, &drain), network)
    } else {
        sysctl::set();
        (
            Cluster::watch_with(Detail::Compact, &client, &settings.node, &drain),
            network.with_cni_cache(&flags.cni_cache_dir),
        )
    };
    let cluster = if has_wireguard { cluster.watch_wireguard_peers(&client, &drain) } else { cluster };
    if let Some(endpoint) = reserved.control_plane_endpoint() {
        drain.spawn_until_drain(
            "control-plane-endpoint",
            cluster.clone().resolve_endpoint(endpoint.to_owned()),
        );
    }
    ops.set_node(cluster.nodes.clone(), settings.node.clone());
    dns(cluster.clone()).start(&client, &settings.node, recorder, health.check("dns"));
    drain.spawn("network", network.run(cluster, metrics, health.check("nftables")));
    drain.until_signal(DRAIN_TIMEOUT).await?;
    Ok(())
}
