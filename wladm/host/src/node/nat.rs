//! Finds NAT between this host and the control planes: an API server says which source address it sees.
//!
//! The request goes from the node's address to the control plane's own, as VXLAN's packets do. So a load balancer, an
//! HTTP proxy or another interface, through which the host may have joined, is not taken for NAT.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::join_all;
use http_body_util::Empty;
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use tokio::net::TcpSocket;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::host::Host;
use crate::config::ClusterConfig;
use crate::machine::{API_PORT, Machine};
use crate::network::own::is_private;
use crate::network::probes;
use crate::pki::certificate::Certificate;

/// Where the manual describes clusters with NAT.
pub(crate) const PAGE: &str = "\"Hosts in several places\" in the manual";
/// An API server responds to this header with the client's address, in a header of the same name.
const CLIENT_ADDRESS: &str = "windlass-client-address";
/// A name in the certificate of every API server.
const SERVER_NAME: &str = "kubernetes";
/// Allows for two lost SYNs.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A request that reached a control plane.
#[derive(Clone, Debug)]
pub(crate) struct Observation {
    control_plane: String,
    source: IpAddr,
    target: IpAddr,
    /// The source as the API server saw it. Upstream's does not say.
    seen: Option<IpAddr>,
    /// Whether `target` is the control plane's `publicAddress`, because nothing responded at its own.
    is_detour: bool,
}

/// The evidence of NAT, as a clause.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Nat {
    Observed(String),
    Suspected(String),
}

impl Nat {
    /// The strongest evidence in `observations`.
    pub(crate) fn find(observations: &[Observation]) -> Option<Self> {
        observations.iter().filter_map(Observation::nat).min_by_key(|nat| matches!(nat, Self::Suspected(_)))
    }

    pub(crate) fn evidence(&self) -> &str {
        let (Self::Observed(evidence) | Self::Suspected(evidence)) = self;
        evidence
    }
}

impl Observation {
    /// Whether the NAT is, or is likely to be, on this host's side.
    pub(crate) fn is_behind_nat(&self) -> bool {
        match self.seen {
            Some(seen) => seen != self.source,
            None => is_private(self.source) && !is_private(self.target),
        }
    }

    fn nat(&self) -> Option<Nat> {
        let Self { control_plane, source, target, .. } = self;
        match self.seen {
            Some(seen) if seen != *source => Some(Nat::Observed(format!(
                "this host is behind NAT ({control_plane} sees its address {source} as {seen})"
            ))),
            _ if self.is_detour => Some(Nat::Observed(format!(
                "{control_plane} is behind NAT (this host reaches it only at its public address {target})"
            ))),
            _ if self.is_behind_nat() => Some(Nat::Suspected(format!(
                "this host is probably behind NAT (its address {source} is private, and that of {control_plane} is \
                 not)"
            ))),
            _ => None,
        }
    }
}

/// Whether the cluster has the built-in pod network in a mode that does not pass NAT.
pub(crate) fn breaks_pod_network(config: &ClusterConfig) -> bool {
    config.has_pod_network() && config.pod_network_flag() != Some("wireguard")
}

/// How a worker gets pod traffic through NAT.
pub(crate) fn remedy() -> String {
    format!("set `podNetwork: wireguard` in the cluster's configuration, and apply it. See {PAGE}")
}

/// Asks all other control planes. One that does not respond has no observation.
pub(crate) async fn observe(host: &Host) -> Vec<Observation> {
    let others = host.cluster.control_planes.iter().filter(|machine| machine.name != host.machine.name);
    join_all(others.map(|machine| observe_from(host, machine))).await.concat()
}

async fn observe_from(host: &Host, machine: &Machine) -> Vec<Observation> {
    let request = async |target: IpAddr, is_detour| {
        let source = host.addresses().find(|own| own.is_ipv4() == target.is_ipv4())?;
        let response = timeout(REQUEST_TIMEOUT, ask(&host.cluster.ca, source, target)).await.ok()?.ok()?;
        let control_plane = machine.name.clone();
        Some((Observation { control_plane, source, target, seen: response.seen, is_detour }, response.names))
    };

    let Some((first, names)) = request(machine.address, false).await else {
        let Some(public) = host.cluster.public_address(machine) else { return Vec::new() };
        // A firewall may close only the API's port at the private address.
        let kubelet = probes::connect(None, (machine.address, defaults::port::KUBELET).into());
        let (kubelet, detour) = tokio::join!(kubelet, request(public, true));
        return Vec::from_iter(detour.filter(|_| kubelet.is_err()).map(|(observation, _)| observation));
    };

    // With dual stack, VXLAN runs over IPv4. The record has only a control plane's first address, and its certificate
    // has both.
    let mut foreign = host.cluster.shared_api_names();
    foreign.extend(host.cluster.public_address(machine).map(|address| address.to_string()));
    let mut own = names.iter().filter(|name| !foreign.contains(name)).filter_map(|name| name.parse().ok());
    let second = match own.find(IpAddr::is_ipv4).filter(|_| machine.address.is_ipv6()) {
        Some(target) => request(target, false).await,
        None => None,
    };
    std::iter::once(first).chain(second.map(|(observation, _)| observation)).collect()
}

struct Response {
    seen: Option<IpAddr>,
    /// The names and addresses in the server's certificate.
    names: Vec<String>,
}

/// Sends no credentials, since a rejection has the header too.
async fn ask(ca: &str, source: IpAddr, target: IpAddr) -> Result<Response> {
    let socket = if source.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.bind((source, 0).into())?;
    let connection = socket.connect((target, API_PORT).into()).await?;
    let connector = TlsConnector::from(Arc::new(process::tls::client_config(ca.as_bytes(), None)?));
    let stream = connector.connect(SERVER_NAME.try_into()?, connection).await?;

    let leaf = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).context("no certificate")?;
    let leaf = Certificate::parse_all(&crate::cluster::discovery::pem(leaf))?.pop();
    let names = leaf.map(|leaf| leaf.subject.addresses).unwrap_or_default();

    let (mut sender, driver) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let request = http::Request::get("/version")
        .header(http::header::HOST, SERVER_NAME)
        .header(http::header::CONNECTION, "close")
        .header(CLIENT_ADDRESS, "?1")
        .body(Empty::<Bytes>::new())?;
    let exchange = async move { anyhow::Ok(sender.send_request(request).await?.into_parts().0.headers) };
    let (headers, _) = tokio::join!(exchange, driver);

    let seen = headers?.get(CLIENT_ADDRESS).and_then(|value| value.to_str().ok()?.parse().ok());
    Ok(Response { seen, names })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `path` is the source, the target, and the source that was seen, if any.
    fn observation(path: &str, is_detour: bool) -> Observation {
        let mut addresses = path.split(' ').map(|address| address.parse().unwrap());
        let (source, target) = (addresses.next().unwrap(), addresses.next().unwrap());
        Observation { control_plane: "cp1".to_owned(), source, target, seen: addresses.next(), is_detour }
    }

    #[test]
    fn only_a_changed_source_or_a_detour_proves_nat() {
        for (path, is_detour, expected) in [
            ("192.168.1.2 203.0.113.7 198.51.100.7", false, "observed"),
            ("fd00::2 2001:db8::7 2001:db8:1::1", false, "observed"),
            ("198.51.100.2 203.0.113.7 198.51.100.2", true, "observed"),
            ("192.168.1.2 203.0.113.7", true, "observed"),
            ("192.168.1.2 203.0.113.7 192.168.1.2", false, "none"),
            // Upstream's API server.
            ("192.168.1.2 203.0.113.7", false, "suspected"),
            ("100.127.0.2 203.0.113.7", false, "suspected"),
            ("fd00::2 2001:db8::7", false, "suspected"),
            ("100.128.0.2 203.0.113.7", false, "none"),
            ("192.168.1.2 10.0.0.7", false, "none"),
            ("100.64.0.2 100.64.0.7", false, "none"),
        ] {
            let found = match Nat::find(&[observation(path, is_detour)]) {
                Some(Nat::Observed(_)) => "observed",
                Some(Nat::Suspected(_)) => "suspected",
                None => "none",
            };
            assert_eq!(found, expected, "{path}");
        }
    }

    #[test]
    fn an_upgraded_control_plane_outweighs_a_suspicion() {
        let older = observation("10.0.0.2 203.0.113.7", false);
        let translated = observation("10.0.0.2 203.0.113.8 198.51.100.7", false);
        assert!(matches!(Nat::find(&[older, translated]), Some(Nat::Observed(_))));
    }

    #[test]
    fn nat_matters_only_to_the_built_in_network_without_wireguard() {
        for (config, expected) in [
            ("{}", true),
            ("podNetwork: vxlan", true),
            ("podNetwork: wireguard", false),
            ("disable: [pod-network]", false),
            ("disable: [proxy]", false),
            ("extraFlags: {proxy: [--pod-network=wireguard]}", false),
        ] {
            assert_eq!(breaks_pod_network(&serde_yaml::from_str(config).unwrap()), expected, "{config}");
        }
    }
}
