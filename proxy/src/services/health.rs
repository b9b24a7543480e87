//! Serves `healthCheckNodePort`, by which external load balancers find the nodes that have local endpoints of a
//! Service. The counterpart of kube-proxy's ServiceHealthServer.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::Router;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use client::Key;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use process::Drain;
use process::server::Server;
use serde_json::json;
use tokio::time::sleep;
use tracing::warn;

use super::endpoints::{Backends, LocalNode};
use super::exposure::{cluster_addresses, is_proxied, ports};
use crate::nft::Family;

/// The delay before binding is retried. The port may still be held for the Service that had it before.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Port {
    address: SocketAddr,
    endpoints: Arc<AtomicUsize>,
    drain: Drain,
}

/// The open health-check node ports, by Service.
#[derive(Debug, Default)]
pub(crate) struct HealthPorts(BTreeMap<Key, Port>);

impl HealthPorts {
    /// Opens, closes or updates the port of a service.
    pub(crate) fn update(
        &mut self,
        key: &Key,
        service: Option<&Service>,
        slices: &[Arc<EndpointSlice>],
        local_node: &LocalNode,
        drain: &Drain,
    ) {
        let spec = service.filter(|service| is_proxied(service)).and_then(|service| service.spec.as_ref());
        let local = spec.filter(|spec| spec.external_traffic_policy.as_deref() == Some("Local"));
        let number =
            local.and_then(|spec| spec.health_check_node_port).and_then(|port| u16::try_from(port).ok());
        // An IPv6 wildcard socket accepts both families.
        let has_ipv6 = spec.is_some_and(|spec| cluster_addresses(spec).any(|ip| ip.is_ipv6()));
        let any: IpAddr = if has_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
        let address = number.filter(|number| *number != 0).map(|number| SocketAddr::new(any, number));
        if self.0.get(key).map(|port| port.address) != address {
            if let Some(old) = self.0.remove(key) {
                old.drain.begin();
            }
            if let Some(address) = address {
                let port = Port { address, endpoints: Arc::default(), drain: drain.child() };
                port.drain.spawn(
                    "health-check-port",
                    serve(key.clone(), address, port.endpoints.clone(), port.drain.clone()),
                );
                self.0.insert(key.clone(), port);
            }
        }
        if let (Some(port), Some(spec)) = (self.0.get(key), spec) {
            let ports = ports(spec);
            let local_counts =
                Family::ALL.map(|family| Backends::new(slices, &ports, family, local_node).local().len());
            port.endpoints.store(local_counts.iter().sum(), Ordering::Relaxed);
        }
    }
}

async fn serve(key: Key, address: SocketAddr, endpoints: Arc<AtomicUsize>, drain: Drain) {
    let server = loop {
        match Server::bind(address).await {
            Ok(server) => break server,
            Err(error) => {
                warn!(service = %key, %address, %error, "cannot bind the healthCheckNodePort; retrying")
            }
        }
        tokio::select! {
            () = drain.draining() => return,
            () = sleep(BIND_RETRY_INTERVAL) => {}
        }
    };
    let router = Router::new().fallback(move || {
        let response = health_response(&key, endpoints.load(Ordering::Relaxed));
        async { response }
    });
    server.run(router, drain).await;
}

/// The health-check response, with kube-proxy's body and status codes.
fn health_response(key: &Key, endpoints: usize) -> Response {
    let status = if endpoints == 0 { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    let body = json!({
        "service": {"namespace": key.namespace, "name": key.name},
        "localEndpoints": endpoints,
        "serviceProxyHealthy": true,
    });
    let headers = [
        (header::CONTENT_TYPE, "application/json".to_owned()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff".to_owned()),
        (header::HeaderName::from_static("x-load-balancing-endpoint-weight"), endpoints.to_string()),
    ];
    (status, headers, format!("{body:#}\n")).into_response()
}
