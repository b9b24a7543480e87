//! Reaches each kubelet through the API servers, which is the path of logs, exec, port forwarding and metrics.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use client::{Client, Object};
use futures_util::future::{join_all, ready};
use futures_util::{StreamExt, stream};
use k8s_openapi::api::core::v1::Node;
use serde_json::Value;
use wladm_host::cluster::{self, connect};
use wladm_host::files;
use wladm_host::health::host_report::HostReport;
use wladm_host::machine::API_PORT;
use wladm_host::network::readyz;
use wladm_host::node::host::Host;
use wladm_host::node::leaves;
use wladm_host::terminal::excerpt;

use super::{Difference, Severity};

const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONCURRENT_NODES: usize = 64;
/// The check ends after so many, as each may take its timeout.
const MAX_FAULTS: usize = 20;
/// Beyond so many nodes, the API servers take turns instead of each trying all.
const MAX_NODES_FOR_ALL_SERVERS: usize = 100;

/// An API server that is ready.
pub(super) struct ApiServer {
    name: String,
    client: Client,
}

/// The ready API servers. One that is not is a fault of its own.
pub(super) async fn api_servers(host: &Host) -> Result<Vec<ApiServer>> {
    let ca = files::read(&host.pki("ca.crt"))?;
    let mut servers = Vec::new();
    for machine in &host.cluster.control_planes {
        let address = SocketAddr::new(machine.address, API_PORT).to_string();
        let client = connect::client(&address, &ca, leaves::credentials(host)?)?;
        servers.push(ApiServer { name: machine.name.clone(), client });
    }

    let probes = join_all(servers.iter().map(|server| readyz::get(&server.client, "/readyz", TIMEOUT))).await;
    Ok(servers
        .into_iter()
        .zip(probes)
        .filter_map(|(server, probe)| probe.is_ok().then_some(server))
        .collect())
}

/// The Ready nodes whose kubelet one of the `servers` cannot reach.
pub(super) async fn unreachable(servers: &[ApiServer], nodes: &[Node]) -> Vec<Difference> {
    let check = async |(index, node): (usize, &Node)| {
        let is_asked =
            |position: usize| nodes.len() <= MAX_NODES_FOR_ALL_SERVERS || index % servers.len() == position;
        let asked = Vec::from_iter(servers.iter().enumerate().filter(|(position, _)| is_asked(*position)));

        let path = format!("/api/v1/nodes/{}/proxy/healthz", node.name());
        let results =
            join_all(asked.iter().map(|(_, server)| readyz::get(&server.client, &path, TIMEOUT))).await;
        let mut results = asked.iter().zip(results);
        results.find_map(|((_, server), result)| Some(explain(node, &server.name, &result.err()?)))
    };

    let checks = stream::iter(nodes.iter().filter(|node| cluster::is_ready(node)).enumerate()).map(check);
    let found = checks.buffer_unordered(MAX_CONCURRENT_NODES).filter_map(ready).take(MAX_FAULTS);
    let mut found: Vec<_> = found.collect().await;
    found.sort_by(|one, other| one.host.cmp(&other.host));
    found
}

/// Only the text of an API server's `error` tells the causes apart.
fn explain(node: &Node, server: &str, error: &anyhow::Error) -> Difference {
    let response = error.downcast_ref::<readyz::ErrorResponse>();
    let status = response.and_then(|response| serde_json::from_str::<Value>(&response.body).ok());
    let text = format!("{error:#}");
    let error = status.as_ref().and_then(|status| status["message"].as_str()).unwrap_or(&text);

    let name = node.name();
    let port = defaults::port::KUBELET;
    let has = |words: &[&str]| words.iter().any(|word| error.to_lowercase().contains(word));
    let remedy = if has(&["refused"]) {
        format!(
            "run `wladm status` on {name}. If its kubelet runs, check that it listens on port {port} of the node's \
             first address, and that no firewall rejects the control planes"
        )
    } else if has(&["certificate", "tls", "unauthorized", "forbidden"]) {
        format!(
            "run `wladm certs check` on {name} and {server}, compare their clocks, and see the kubelet's log"
        )
    } else {
        format!(
            "if {name} is up, let the control planes reach its TCP port {port}. A worker behind NAT needs \
             `podNetwork: wireguard` instead"
        )
    };

    let cause = format!(
        "the API server of {server} cannot reach the kubelet of {name}, so logs and exec fail there ({})",
        excerpt(error)
    );
    // A Node without wladm's agent may be a simulated or virtual one, which serves nothing.
    let severity = if HostReport::read(node).is_some() { Severity::Fault } else { Severity::Drift };
    Difference { severity, ..Difference::fault("KubeletUnreachable", cause, remedy).on(name) }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_remedy_follows_the_error_and_a_foreign_node_only_warns() {
        let report = r#"{"release":"0.4.0","configured":true}"#;
        let node = json!({"metadata": {"name": "w1", "annotations": {"windlass.dev/host": report}}});
        let node: Node = api::decode::from_value(&node).unwrap();
        let refused = readyz::ErrorResponse {
            status: http::StatusCode::SERVICE_UNAVAILABLE,
            body: r#"{"message":"[fd00::2]:10250: connection refused"}"#.to_owned(),
        };

        for (error, remedy) in [
            (anyhow!(refused), "listens on port 10250"),
            (anyhow!("invalid peer certificate: Expired"), "wladm certs check"),
            (anyhow!("no response in 5s"), "behind NAT"),
        ] {
            let found = explain(&node, "cp1", &error);
            assert!(!found.failure.cause.contains("message"), "{found}");
            assert!(found.severity == Severity::Fault && found.failure.remedy.contains(remedy), "{found}");
        }
        assert_eq!(explain(&Node::default(), "cp1", &anyhow!("no response")).severity, Severity::Drift);
    }
}
