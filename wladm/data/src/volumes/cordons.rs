//! The pods that wait because the node with their data is cordoned, as after an interrupted drain.

use anyhow::Result;
use client::{Client, ListOptions, Object};
use k8s_openapi::api::core::v1::{Node, Pod};
use wladm_host::cluster;
use wladm_host::health::Failure;

use super::finding::{Finding, Impact};
use super::inventory::uses;
use super::model::{self, Volume};

/// A warning for each such node. It is no fault, since the administrator may want the node idle.
pub async fn findings(client: &Client, volumes: &[Volume]) -> Result<Vec<Finding>> {
    let selecting = |fields: &str| ListOptions { fields: fields.to_owned(), ..ListOptions::default() };
    let cordoned = client.api::<Node>().list("", &selecting("spec.unschedulable=true")).await?;
    if cordoned.is_empty() {
        return Ok(Vec::new());
    }

    let unscheduled = client.api::<Pod>().list("", &selecting("spec.nodeName=,status.phase=Pending")).await?;
    let ready = cordoned.iter().filter(|node| cluster::is_ready(node));
    Ok(ready.filter_map(|node| finding(node.name(), volumes, &unscheduled)).collect())
}

fn finding(node: &str, volumes: &[Volume], unscheduled: &[Pod]) -> Option<Finding> {
    let is_awaited =
        |volume: &&Volume| volume.node() == Some(node) && unscheduled.iter().any(|pod| uses(pod, volume));
    let mut awaited = volumes.iter().filter(is_awaited).peekable();
    awaited.peek()?;

    let cause = format!("{node} is cordoned, so the pods of {} stay Pending", model::names(awaited));
    let remedy = format!(
        "to start them there, run `{}`. To move the data away, run `{}`",
        command!("wlctl uncordon {}", node),
        command!("wladm node drain {}", node)
    );
    let failure = Failure::new("VolumeNodeCordoned", cause, remedy);
    Some(Finding { impact: Impact::Notice, nodes: Vec::new(), failure })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_cordon_is_reported_only_if_a_pod_waits_for_a_volume_of_that_node() {
        let volumes = [Volume::example("/volumes".as_ref())];
        for (node, claim, is_reported) in
            [("w1", "data", true), ("w1", "other", false), ("w2", "data", false)]
        {
            let pod = json!({
                "metadata": {"namespace": "default", "name": "db"},
                "spec": {"containers": [], "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]},
            });
            let found = finding(node, &volumes, &[api::decode::from_value(&pod).unwrap()]);
            assert_eq!(found.is_some(), is_reported, "{node} {claim}");
        }
    }
}
