//! Asks a service on this host whether it is ready.

use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, Config, Protocol};

use crate::cluster::connect;
use crate::files;
use crate::machine::{API_PORT, LOCAL_API};
use crate::node::runtime::Containerd;
use crate::node::{Host, Service, ingress, leaves, services};

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Fails unless the service responds that it is ready. One without an endpoint passes.
pub(crate) async fn service(host: &Host, service: &Service) -> Result<()> {
    match service.name.as_str() {
        "apiserver" => api_server(host, SocketAddr::new(host.machine.address, API_PORT)).await,
        "ingress" | ingress::CONTROLLER_SERVICE if ingress::is_dormant(host, service) => Ok(()),
        services::AGENT => api_server(host, LOCAL_API).await,
        services::CONTAINERD => match Containerd::of(host) {
            Some(containerd) => UnixStream::connect(containerd.socket).map(drop).context(containerd.socket),
            None => Ok(()),
        },
        _ => match endpoint(service) {
            Some((server, path)) => get(&server, path).await.with_context(|| format!("{server}{path}")),
            None => Ok(()),
        },
    }
}

/// As [`service`], without the proxy's `firewall` check: a host's own rules may accept what the proxy cannot add, and an
/// earlier proxy has no flag to say so.
pub(crate) async fn during_upgrade(host: &Host, probed: &Service) -> Result<()> {
    match endpoint(probed).filter(|_| probed.name == "proxy") {
        Some((server, path)) => {
            get(&server, &format!("{path}?exclude=firewall")).await.with_context(|| format!("{server}{path}"))
        }
        None => service(host, probed).await,
    }
}

/// Fails unless the API server at `address` is ready.
pub(crate) async fn api_server(host: &Host, address: SocketAddr) -> Result<()> {
    let ca = files::read(&host.pki("ca.crt"))?;
    let client = connect::client(&address.to_string(), &ca, leaves::credentials(host)?)?;
    connect::probe(&client, PROBE_TIMEOUT).await.with_context(|| format!("https://{address}/readyz"))
}

/// The server and path of a plain HTTP endpoint, as the service's flags have it.
fn endpoint(service: &Service) -> Option<(String, &'static str)> {
    let flag = |prefix: &str| service.arguments.iter().find_map(|one| one.strip_prefix(prefix));
    let port = match service.name.as_str() {
        "store" => return Some((flag("--listen-metrics-urls=")?.split(',').next()?.to_owned(), "/health")),
        "scheduler" => 10259,
        "controller-manager" => 10257,
        "kubelet" => 10248,
        "proxy" => 10256,
        "ingress" => 10244,
        ingress::CONTROLLER_SERVICE => ingress::CONTROLLER_OPS_PORT,
        _ => return None,
    };
    let address = flag("--ops-bind-address=").map_or_else(|| format!("127.0.0.1:{port}"), str::to_owned);
    Some((format!("http://{address}"), "/readyz"))
}

async fn get(server: &str, path: &str) -> Result<()> {
    let config = Config { server: server.to_owned(), protocol: Protocol::Rest, ..Config::default() };
    crate::network::readyz::get(&Client::new(&config)?, path, PROBE_TIMEOUT).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Component;

    #[test]
    fn endpoints_follow_the_configured_flags() {
        let mut host = Host::example(std::path::Path::new("/"));
        let moved = vec!["--ops-bind-address=127.0.0.1:9000".to_owned()];
        host.cluster.config.extra_flags.insert(Component::Proxy, moved);
        let of = |component| endpoint(&services::component(&host, component)).unwrap();
        assert_eq!(of(Component::Store), ("http://127.0.0.1:2381".to_owned(), "/health"));
        assert_eq!(of(Component::Kubelet).0, "http://127.0.0.1:10248");
        assert_eq!(of(Component::Proxy).0, "http://127.0.0.1:9000");
    }
}
