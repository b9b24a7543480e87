//! Asks kubelets whether they can start a pod, which has them try a sandbox unless they have just created one.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use client::Client;
use futures_util::future::ready;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, Limited};
use hyper::body::Bytes;
use process::{https, tls};
use serde::Deserialize;
use tokio::time::{sleep, timeout};
use wladm_host::config::Component;
use wladm_host::health::{Failure, Outcome};
use wladm_host::network::readyz;
use wladm_host::node::host::Host;
use wladm_host::node::{probe, services};
use wladm_host::terminal::excerpt;

use super::Difference;
use super::observed::ClusterView;

/// The reason of the fault, also where the Node's condition reports it.
pub(super) const REASON: &str = "SandboxesFail";
const PATH: &str = "/healthz/sandbox";
/// Above the kubelet's own limit.
const TIMEOUT: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a runtime has to finish a restart before it is tried again.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// Nodes that have not responded by then are left out.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(90);
const MAX_CONCURRENT_NODES: usize = 64;
const MAX_BODY_BYTES: usize = 8 << 10;

/// A kubelet's response.
#[derive(Debug, Deserialize)]
#[serde(tag = "result", content = "message")]
pub enum Verdict {
    Passed(String),
    Skipped(String),
    Inconclusive(String),
    Failed(String),
}

/// The verdict of each Ready node that has one. An unreachable kubelet is reported separately, and one of another
/// release has no such check.
pub async fn check(host: &Host, view: &ClusterView) -> BTreeMap<String, Verdict> {
    let client = host.connect().await.ok().filter(|_| host.machine.control_plane);
    let ask = async |name: &str| {
        let body = match &client {
            Some(client) => through_api_server(client, name).await,
            None if name == host.machine.name => on_loopback(host).await,
            None => return None,
        };
        serde_json::from_slice::<Verdict>(&body.ok()?).ok()
    };
    let check = async |name: &String| {
        let mut verdict = ask(name).await?;
        if matches!(verdict, Verdict::Failed(_)) {
            sleep(SETTLE_TIME).await;
            verdict = ask(name).await.unwrap_or(verdict);
        }
        Some((name.clone(), verdict))
    };

    let nodes = view.nodes.iter().filter(|(_, node)| node.is_ready && node.report.is_some());
    let verdicts =
        stream::iter(nodes.map(|(name, _)| name)).map(check).buffer_unordered(MAX_CONCURRENT_NODES);
    verdicts.filter_map(ready).take_until(sleep(TOTAL_TIMEOUT)).collect().await
}

/// Replaces what the Nodes' conditions say, which lags behind, by the `verdicts`. Returns each node's outcome.
pub fn update(
    differences: &mut Vec<Difference>,
    verdicts: &BTreeMap<String, Verdict>,
) -> BTreeMap<String, Outcome> {
    let is_checked = |found: &Difference| found.host.as_ref().is_some_and(|name| verdicts.contains_key(name));
    differences.retain(|found| found.failure.reason != REASON || !is_checked(found));

    for (name, verdict) in verdicts {
        let found = match verdict {
            Verdict::Failed(error) => Difference::from(failure(name, &excerpt(error))),
            Verdict::Inconclusive(error) => Difference::drift(
                "PodsGetNoSandbox",
                format!("several pods get no sandbox on {name} ({})", excerpt(error)),
                "if the pods are right and the pod network is not full, check the network plugin and the runtime there",
            ),
            Verdict::Passed(_) | Verdict::Skipped(_) => continue,
        };
        differences.push(found.on(name));
    }

    verdicts.iter().map(|(name, verdict)| (name.clone(), outcome(name, verdict))).collect()
}

/// The failure of the node `name`, with its kubelet's `error`.
pub(super) fn failure(name: &str, error: &str) -> Failure {
    let remedy = format!(
        "if that names a directory, repair its disk on {name}. Otherwise see the log of its container runtime"
    );
    Failure::new(REASON, format!("{name} cannot start pods ({error})"), remedy)
}

fn outcome(name: &str, verdict: &Verdict) -> Outcome {
    match verdict {
        Verdict::Passed(detail) => Outcome::Passed(excerpt(detail)),
        Verdict::Skipped(why) => Outcome::Skipped(excerpt(why)),
        Verdict::Inconclusive(_) => Outcome::Skipped("only the failures of pods were observed".to_owned()),
        Verdict::Failed(error) => Outcome::Failed(failure(name, &excerpt(error))),
    }
}

async fn through_api_server(client: &Client, node: &str) -> Result<Bytes> {
    // A host that has just died must not cost the time that a trial may take.
    let proxy = format!("/api/v1/nodes/{node}/proxy");
    readyz::get(client, &format!("{proxy}/livez"), PING_TIMEOUT).await?;

    let request = http::Request::get(format!("{proxy}{PATH}")).body(Default::default())?;
    let read = async {
        let body = Limited::new(client.rest().send(request).await?.into_body(), MAX_BODY_BYTES);
        Ok(body.collect().await.ok().context("the response is incomplete")?.to_bytes())
    };
    timeout(TIMEOUT, read).await?
}

/// A worker may not use the API server's proxy.
async fn on_loopback(host: &Host) -> Result<Bytes> {
    let kubelet = services::component(host, Component::Kubelet);
    let url = probe::ops_url(&kubelet, defaults::port::KUBELET_OPS, PATH);

    let client = https::client(tls::plain_client_config()?, https::Options::default());
    let request = http::Request::get(url).body(Default::default())?;
    Ok(https::send(&client, request, |_| true, MAX_BODY_BYTES, TIMEOUT).await?.into_body())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kubelets_response_replaces_its_nodes_condition() {
        let responses = [
            ("healed", r#"{"result": "Passed", "message": ""}"#),
            ("broken", r#"{"result": "Failed", "message": "cannot write to /var/lib/kubelet/pods"}"#),
            ("full", r#"{"result": "Inconclusive", "message": "no address"}"#),
        ];
        let verdicts = responses.map(|(name, body)| (name.to_owned(), serde_json::from_str(body).unwrap()));
        let mut differences = Vec::from(
            ["healed", "broken", "older"].map(|name| Difference::from(failure(name, "stale")).on(name)),
        );

        update(&mut differences, &verdicts.into());
        assert_eq!(differences[2].severity, super::super::difference::Severity::Drift);
        assert_eq!(
            Vec::from_iter(differences.iter().map(|found| found.failure.cause.as_str())),
            [
                "older cannot start pods (stale)",
                "broken cannot start pods (cannot write to /var/lib/kubelet/pods)",
                "several pods get no sandbox on full (no address)"
            ]
        );
    }
}
