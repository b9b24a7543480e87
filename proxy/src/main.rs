//! `windlass-proxy`: services, pod network, load-balancer addresses and DNS of one node.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use clap::Parser;
use client::kubeconfig::KubeconfigArgs;
use ipnet::IpNet;
use process::health::Check;
use process::logging::LogArgs;
use process::{Drain, Health, OpsArgs, logging};
use tokio::time::sleep;
use tracing::error;
use windlass_proxy::cluster::Cluster;
use windlass_proxy::dns::{DnsServer, Resolver, Zone};
use windlass_proxy::metrics::Metrics;
use windlass_proxy::sync::{NodeNetwork, Settings};
use windlass_proxy::{balancer, cleanup, netlink, sysctl};

/// The network of one node: services and host ports through nftables, pod addresses and routes,
/// load-balancer addresses, and cluster DNS. It works on the network namespace it is started in, and
/// what it has set up keeps working while it is stopped.
#[derive(Debug, Parser)]
#[command(name = "windlass-proxy", version)]
struct Flags {
    #[command(flatten)]
    api: KubeconfigArgs,
    /// Name of this node's object, if it is not the host name.
    #[arg(long, value_name = "NAME")]
    hostname_override: Option<String>,
    /// Ranges of all pods' addresses, comma-separated; the nodes' own ranges if not given.
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    cluster_cidr: Vec<IpNet>,
    /// Addresses at which this node answers cluster DNS, comma-separated; none to leave DNS to others.
    #[arg(long, value_name = "IP", value_delimiter = ',')]
    cluster_dns: Vec<IpAddr>,
    /// Domain of services and pods.
    #[arg(long, value_name = "DOMAIN", default_value = "cluster.local")]
    cluster_domain: String,
    /// Folder in which the container runtime looks for its network configuration.
    #[arg(long, value_name = "FOLDER", default_value = "/etc/cni/net.d")]
    cni_conf_dir: PathBuf,
    /// Folder for notes about which pod has which address; it must be emptied when the machine starts.
    #[arg(long, value_name = "FOLDER", default_value = "/run/windlass/pod-addresses")]
    cni_state_dir: PathBuf,
    /// Directory in which the container runtime caches CNI results; tells which pod is behind which link.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/cni")]
    cni_cache_dir: PathBuf,
    /// File with the resolvers that are asked for names outside the cluster.
    #[arg(long, value_name = "FILE", default_value = "/etc/resolv.conf")]
    resolv_conf: PathBuf,
    /// Accepted for the sake of scripts; each service says which port it has.
    #[arg(long, value_name = "FIRST-LAST", default_value = "30000-32767")]
    node_port_range: String,
    /// Remove everything this program has made on the node, and end.
    #[arg(long)]
    cleanup: bool,
    #[command(flatten)]
    ops: OpsArgs,
    #[command(flatten)]
    log: LogArgs,
}

const OPS: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 10256);
const DNS_PORT: u16 = 53;
const DRAIN: Duration = Duration::from_secs(5);
/// Between attempts to answer at an address that is not to be had.
const AGAIN: Duration = Duration::from_secs(1);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let flags = Flags::parse();
    logging::init(&flags.log);
    if flags.cleanup {
        return cleanup::cleanup(&flags.cni_conf_dir);
    }
    let (drain, health) = (Drain::new(), Health::new());
    flags.ops.serve(OPS, health.clone(), &drain).await?;
    let client = flags.api.client("windlass-proxy")?;
    let node = match flags.hostname_override {
        Some(name) => name,
        None => nix::unistd::gethostname()?.to_string_lossy().to_lowercase(),
    };
    sysctl::set();
    let cluster = Cluster::watch(&client, &node, &drain);
    let settings = Settings {
        node,
        cluster_ranges: flags.cluster_cidr,
        dns: flags.cluster_dns.iter().map(|address| SocketAddr::new(*address, DNS_PORT)).collect(),
        cni_folder: flags.cni_conf_dir,
        cni_state: flags.cni_state_dir,
    };
    let network = NodeNetwork::open(settings.clone(), &drain)?.with_cni_cache(&flags.cni_cache_dir);
    let zone = Zone::new(&flags.cluster_domain).context("--cluster-domain is no domain name")?;
    let resolver = Resolver::new(zone, cluster.clone(), flags.resolv_conf, flags.cluster_dns);
    let dns = serve_dns(settings.dns, resolver, cluster.clone(), health.check("dns"), drain.clone());
    drain.spawn_until_drain("dns", dns);
    drain.spawn("network", network.run(cluster, Metrics::register(), health.check("nftables")));
    drain.until_signal(DRAIN).await?;
    Ok(())
}

/// Begins to answer once all names are known: before that, names that exist would be denied.
async fn serve_dns(
    addresses: Vec<SocketAddr>,
    resolver: Resolver,
    cluster: Cluster,
    health: Check,
    drain: Drain,
) {
    cluster.synced().await;
    let resolver = Arc::new(resolver);
    for address in addresses {
        while let Err(error) = open_dns(address, &resolver, &drain).await {
            error!(%address, %error, "cannot answer cluster DNS");
            health.fail(format!("cannot answer on {address}: {error}"));
            sleep(AGAIN).await;
        }
    }
    health.pass();
}

async fn open_dns(address: SocketAddr, resolver: &Arc<Resolver>, drain: &Drain) -> std::io::Result<()> {
    balancer::hold_on_loopback(&mut netlink::Socket::route()?, address.ip())?;
    DnsServer::bind(address, resolver.clone()).await?.spawn(drain);
    Ok(())
}
