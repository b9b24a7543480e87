//! Asks a service on this host whether it is ready.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context, Result};
use defaults::port;

use crate::cluster::connect;
use crate::files;
use crate::machine::{API_PORT, LOCAL_API};
use crate::network::readyz;
use crate::node::host::Host;
use crate::node::runtime::Containerd;
use crate::node::{Service, ingress, leaves, services};

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Fails unless the service responds that it is ready. One without an endpoint passes.
pub(crate) async fn service(host: &Host, service: &Service) -> Result<()> {
    match service.name.as_str() {
        "apiserver" => api_server(host, SocketAddr::new(host.machine.address, API_PORT)).await,
        "ingress" | ingress::CONTROLLER_SERVICE if ingress::is_dormant(host, service) => Ok(()),
        services::AGENT => api_server(host, LOCAL_API).await,
        services::CONTAINERD => match Containerd::on(host) {
            Some(containerd) => UnixStream::connect(containerd.socket).map(drop).context(containerd.socket),
            None => Ok(()),
        },
        _ => component(service, "").await,
    }
}

/// As [`service`], without the proxy's `firewall` check: a host's own rules may accept what the proxy cannot add, and an
/// earlier proxy has no flag to say so.
pub async fn during_upgrade(host: &Host, probed: &Service) -> Result<()> {
    if probed.name == "proxy" {
        component(probed, "?exclude=firewall").await
    } else {
        service(host, probed).await
    }
}

/// Fails unless the API server at `address` is ready.
pub(crate) async fn api_server(host: &Host, address: SocketAddr) -> Result<()> {
    let ca = files::read(&host.pki("ca.crt"))?;
    let client = connect::client(&address.to_string(), &ca, leaves::credentials(host)?)?;
    connect::probe(&client, PROBE_TIMEOUT).await.with_context(|| format!("https://{address}/readyz"))
}

/// The URL of `path` on the service's health endpoint, which is on `port` unless a flag moves it.
pub fn ops_url(service: &Service, port: u16, path: &str) -> String {
    match service.arguments.iter().find_map(|flag| flag.strip_prefix("--ops-bind-address=")) {
        Some(address) => format!("http://{}{path}", on_loopback(address)),
        None => format!("http://127.0.0.1:{port}{path}"),
    }
}

/// Takes the verdict of the first endpoint that is served. If none is, the error is that of Windlass's own.
async fn component(service: &Service, query: &str) -> Result<()> {
    let mut unserved = Ok(());
    for url in endpoints(service) {
        match readyz::get_local(&format!("{url}{query}"), PROBE_TIMEOUT).await {
            Ok(verdict) => return verdict.context(url),
            Err(error) => unserved = unserved.and(Err(error.context(url))),
        }
    }
    unserved
}

/// The URL of a service's readiness as its flags have it, then those of upstream's binary, which may run in its place.
fn endpoints(service: &Service) -> Vec<String> {
    let flag = |prefix: &str| service.arguments.iter().find_map(|one| one.strip_prefix(prefix));
    let plain = |port: u16, path: &str| ops_url(service, port, path);
    let with_secure = |port: u16, path: &str| {
        let secure_port = flag("--secure-port=").and_then(|port| port.parse().ok()).unwrap_or(port);
        let bound = flag("--bind-address=").and_then(|address| address.parse::<IpAddr>().ok());
        // A wrapper script may override the address.
        let addresses = bound.into_iter().chain([Ipv4Addr::LOCALHOST.into()]);
        let secure =
            addresses.map(|address| format!("https://{}{path}", SocketAddr::new(address, secure_port)));
        Vec::from_iter([plain(port, "/readyz")].into_iter().chain(secure))
    };
    match service.name.as_str() {
        "store" => {
            let server = flag("--listen-metrics-urls=").and_then(|urls| urls.split(',').next());
            Vec::from_iter(server.map(|server| format!("{}/health", on_loopback(server))))
        }
        "scheduler" => with_secure(port::SCHEDULER_OPS, "/readyz"),
        "controller-manager" => with_secure(port::CONTROLLER_MANAGER_OPS, "/healthz"),
        "kubelet" => vec![plain(port::KUBELET_OPS, "/readyz"), plain(port::KUBELET_OPS, "/healthz")],
        "proxy" => vec![plain(port::PROXY_OPS, "/readyz"), plain(port::PROXY_OPS, "/healthz")],
        "ingress" => vec![plain(port::INGRESS_OPS, "/readyz")],
        ingress::CONTROLLER_SERVICE => vec![plain(ingress::CONTROLLER_OPS_PORT, "/readyz")],
        _ => Vec::new(),
    }
}

/// `::` also serves IPv4's loopback, which a host has even if IPv6 is turned off.
fn on_loopback(listener: &str) -> String {
    listener.replace("[::]", "127.0.0.1")
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Read, Write};
    use std::net::TcpListener;

    use rustls::{ServerConnection, StreamOwned};

    use super::*;
    use crate::config::Component;
    use crate::pki::Ca;

    #[test]
    fn endpoints_follow_the_configured_flags() {
        let mut host = Host::example(std::path::Path::new("/"));
        let moved = vec!["--ops-bind-address=[::]:9000".to_owned()];
        host.cluster.config.extra_flags.insert(Component::Proxy, moved);
        let of = |component| endpoints(&services::component(&host, component));
        assert_eq!(of(Component::Store), ["http://127.0.0.1:2381/health"]);
        assert_eq!(of(Component::Kubelet)[0], "http://127.0.0.1:10248/readyz");
        assert_eq!(of(Component::Proxy)[0], "http://127.0.0.1:9000/readyz");
        assert_eq!(of(Component::Scheduler)[1], "https://192.0.2.11:10259/readyz");
    }

    fn respond(mut stream: impl Read + Write, [readyz, healthz]: [u16; 2]) {
        let lines = BufReader::new(&mut stream).lines().map(Result::unwrap);
        let head = String::from_iter(lines.take_while(|line| !line.is_empty()));
        let status = if head.starts_with("GET /readyz") { readyz } else { healthz };
        write!(stream, "HTTP/1.1 {status} X\r\ncontent-length: 7\r\n\r\n[-]sync").unwrap();
    }

    /// Serves these statuses of `/readyz` and `/healthz` on one port, over HTTP and with a self-signed certificate.
    fn serve(plain: [u16; 2], secure: [u16; 2]) -> u16 {
        const TLS_HANDSHAKE: u8 = 22;
        let (listener, pair) = (TcpListener::bind("127.0.0.1:0").unwrap(), Ca::create("localhost").unwrap());
        let tls = process::tls::server_config(pair.public.as_bytes(), pair.private.as_bytes(), None).unwrap();
        let port = listener.local_addr().unwrap().port();
        std::thread::spawn(move || {
            for stream in listener.incoming().map(Result::unwrap) {
                let mut first = [0];
                stream.peek(&mut first).unwrap();
                if first == [TLS_HANDSHAKE] {
                    respond(StreamOwned::new(ServerConnection::new(tls.clone()).unwrap(), stream), secure);
                } else {
                    respond(stream, plain);
                }
            }
        });
        port
    }

    #[tokio::test]
    async fn upstreams_endpoints_decide_only_where_ours_is_not_served() {
        let host = Host::example(std::path::Path::new("/"));
        for (kind, plain, secure, expected) in [
            (Component::Scheduler, [400, 400], [200, 200], "ready"),
            (Component::Scheduler, [400, 400], [500, 200], "https://ADDRESS/readyz: sync"),
            (Component::ControllerManager, [400, 400], [404, 200], "ready"),
            (Component::ControllerManager, [500, 200], [200, 200], "http://ADDRESS/readyz: sync"),
            (Component::Kubelet, [404, 200], [404, 404], "ready"),
            (Component::Proxy, [500, 200], [404, 404], "http://ADDRESS/readyz: sync"),
            (Component::Proxy, [404, 404], [404, 404], "http://ADDRESS/readyz: 404 Not Found"),
        ] {
            let port = serve(plain, secure);
            let address = format!("127.0.0.1:{port}");
            let arguments = vec![format!("--ops-bind-address={address}"), format!("--secure-port={port}")];
            let verdict = service(&host, &Service { arguments, ..services::component(&host, kind) }).await;
            let text = verdict.map_or_else(|error| format!("{error:#}"), |()| "ready".to_owned());
            assert_eq!(text.replace(&address, "ADDRESS"), expected, "{kind:?}");
        }
    }
}
