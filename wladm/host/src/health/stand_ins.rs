//! The endpoints that stand in for pods of this node, and the probes that they send.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use ipnet::IpNet;
use tokio::net::TcpListener;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;
use tracing::{Instrument, info};

use super::causes::{Path, Symptom};
use super::peers::Peer;
use super::{Failure, Outcome};
use crate::cluster::record::ClusterRecord;
use crate::command::run_line;
use crate::config::{BuiltIn, ClusterConfig, Component};
use crate::machine::API_PORT;
use crate::network::endpoint::Endpoint;
use crate::network::probes;
use crate::node::host::Host;
use crate::node::nat::{self, Nat};

/// Where the last address of each pod range accepts connections. Agents of all releases must agree on both.
const RESPONDER_PORT: u16 = 80;

/// Two endpoints in the node's pod ranges, at the first and the last address, which `host-local` gives to no pod. So
/// they take nothing from its pool, and have nothing to give back.
#[derive(Debug)]
pub(super) struct StandIns {
    ranges: Vec<IpNet>,
    first: Arc<Endpoint>,
    last: Arc<Endpoint>,
    _responders: JoinSet<()>,
}

/// What the probes of one check saw: its outcome, or a symptom and whether that was in IPv4.
pub(super) type Observation = Result<Outcome, (Symptom, bool)>;

impl StandIns {
    /// Returns `present` if it is in `ranges` and attached, or else new endpoints.
    pub(super) async fn ensure(present: Option<Self>, ranges: Vec<IpNet>) -> Result<Self> {
        if let Some(present) = present {
            let ends = [present.first.clone(), present.last.clone()];
            if present.ranges == ranges
                && spawn_blocking(move || ends.iter().all(|end| end.is_attached())).await?
            {
                return Ok(present);
            }
            // Before the new links are created, which have the same names.
            spawn_blocking(move || drop(present)).await?;
        }
        let (first, last) = ranges.iter().map(|range| (range.network(), range.broadcast())).unzip();
        let create = move || anyhow::Ok((Endpoint::create(0, first)?, Endpoint::create(1, last)?));
        let (first, last) = spawn_blocking(create).await??;
        let mut responders = JoinSet::new();
        for address in last.addresses() {
            let listener = last.enter(|| std::net::TcpListener::bind((*address, RESPONDER_PORT)))?;
            listener.set_nonblocking(true)?;
            responders.spawn(respond(TcpListener::from_std(listener)?).in_current_span());
        }
        info!(?ranges, "attached the health checks to the pod network");
        Ok(Self { ranges, first: first.into(), last: last.into(), _responders: responders })
    }

    /// The endpoint that exchanges packets with other nodes, on a link that carries `mtu`.
    pub(super) fn outward(&self, mtu: u16) -> std::io::Result<&Endpoint> {
        super::path_mtu::widen_link(&self.last, 1, mtu).map(|()| &*self.last)
    }

    pub(super) async fn pod_network(&self, peers: &[Peer], cluster: &ClusterRecord) -> Observation {
        for address in self.last.addresses() {
            let connected = probes::connect(Some(&self.first), (*address, RESPONDER_PORT).into()).await;
            connected.map_err(|_| (Symptom::Forwarding, address.is_ipv4()))?;
        }
        let results = join_all(peers.iter().map(|peer| self.reach(peer, cluster))).await;
        if let Some(failure) = behind_nat(peers, &results, cluster).await {
            return Ok(Outcome::Failed(failure));
        }
        let (mut reached, mut names, mut target) = (0, Vec::new(), None);
        for (peer, result) in peers.iter().zip(results) {
            match result {
                Reach::Reached => reached += 1,
                Reach::HostDown => {}
                Reach::Unreachable(address) => {
                    names.push(peer.name.clone());
                    target.get_or_insert(address);
                }
            }
        }
        let Some(target) = target else {
            let others = match reached {
                0 => "no other node could be tested".to_owned(),
                1 => "to 1 other".to_owned(),
                _ => format!("to {reached} others"),
            };
            return Ok(Outcome::Passed(format!("on this node, and {others}")));
        };
        let route = spawn_blocking(move || run_line(&format!("ip route get {target}"))).await;
        let path = match route {
            _ if cluster.config.has_wireguard() => Path::Wireguard,
            Ok(Ok(route)) if route.contains("windlass-vx") => Path::Vxlan,
            _ => Path::Direct,
        };
        // Workers that may be down, or behind another NAT, do not show that this node is at fault.
        let is_partial = reached > 0 || names.iter().all(|name| may_be_behind_nat(name, cluster));
        Err((Symptom::Peers { names, is_partial, path }, target.is_ipv4()))
    }

    async fn reach(&self, peer: &Peer, cluster: &ClusterRecord) -> Reach {
        for range in &peer.ranges {
            let target = range.broadcast();
            let has_family = self.last.addresses().iter().any(|own| own.is_ipv4() == target.is_ipv4());
            if has_family && probes::connect(Some(&self.last), (target, RESPONDER_PORT).into()).await.is_err()
            {
                // Behind NAT, a host that is up does not respond either.
                if may_be_behind_nat(&peer.name, cluster) {
                    return Reach::Unreachable(target);
                }
                // A node stays Ready for a while after its host has gone.
                let host = [defaults::port::KUBELET, API_PORT]
                    .map(|port| probes::connect(None, (peer.address, port).into()));
                let is_up = join_all(host).await.iter().any(Result::is_ok);
                return if is_up { Reach::Unreachable(target) } else { Reach::HostDown };
            }
        }
        Reach::Reached
    }

    pub(super) async fn service(&self, config: &ClusterConfig) -> Observation {
        let address = config.api_service_address();
        let target = SocketAddr::new(address, 443);
        let connected = probes::connect(Some(&self.last), target).await;
        connected.map_err(|_| (Symptom::Service { address }, address.is_ipv4()))?;
        Ok(Outcome::Passed(format!("connected to {target}")))
    }

    pub(super) async fn dns(&self, config: &ClusterConfig) -> Observation {
        let is_moved = ["cluster-dns", "cluster-domain", "config"]
            .iter()
            .any(|flag| config.extra_flag(Component::Proxy, flag).is_some());
        if !config.has(BuiltIn::Dns) {
            return Ok(Outcome::Skipped("the built-in DNS is disabled".to_owned()));
        } else if is_moved {
            return Ok(Outcome::Skipped("the proxy's extraFlags configure DNS".to_owned()));
        }
        let (address, name) =
            (config.dns_address(), format!("kubernetes.default.svc.{}", config.cluster_domain));
        match probes::resolve(&self.last, (address, 53).into(), &format!("{name}.")).await {
            Ok(found) if found.contains(&config.api_service_address()) => {
                Ok(Outcome::Passed(format!("{address} resolved {name}")))
            }
            Ok(_) => Err((Symptom::DnsWrong { address, name }, address.is_ipv4())),
            Err(_) => Err((Symptom::DnsSilent { address }, address.is_ipv4())),
        }
    }
}

/// Blames NAT if a worker without WireGuard misses a peer, reaches no control plane's pods, and is seen behind NAT.
/// The other nodes then leave it out of their checks, as one that reports a fault of its own.
async fn behind_nat(peers: &[Peer], results: &[Reach], cluster: &ClusterRecord) -> Option<Failure> {
    let reached = peers.iter().zip(results).filter(|(_, result)| matches!(result, Reach::Reached));
    let reached = Vec::from_iter(reached.map(|(peer, _)| &peer.name));
    let has_control_plane = cluster.control_planes.iter().any(|machine| reached.contains(&&machine.name));
    if reached.len() == peers.len() || has_control_plane || !nat::breaks_pod_network(&cluster.config) {
        return None;
    }

    let host = spawn_blocking(Host::open).await.ok()?.ok().filter(|host| !host.machine.control_plane)?;
    let found = Nat::find(&nat::observe(&host).await)?;
    let cause = format!("pods of this node cannot reach those of other networks, since {}", found.evidence());
    Some(Failure::new("BehindNAT", cause, nat::remedy()))
}

fn may_be_behind_nat(node: &str, cluster: &ClusterRecord) -> bool {
    cluster.config.has_wireguard() && cluster.control_planes.iter().all(|one| one.name != node)
}

enum Reach {
    Reached,
    HostDown,
    Unreachable(IpAddr),
}

async fn respond(listener: TcpListener) {
    loop {
        if listener.accept().await.is_err() {
            // Out of file descriptors, most likely.
            sleep(Duration::from_secs(1)).await;
        }
    }
}
