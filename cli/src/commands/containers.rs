//! Which pod and container `logs` and `exec` mean when not all is said.

use anyhow::{Context, Result};
use api::selector::Labels;
use client::ListOptions;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::{Value, json};

use crate::selection::{Found, list, parse};
use crate::session::Session;

const DEFAULT: &str = "kubectl.kubernetes.io/default-container";

/// The pod that `web` or `deployment/web` stands for: of several, the first by [`rank`].
pub(super) async fn pod_of(session: &Session, word: &str) -> Result<Found> {
    let word = if word.contains('/') { word.to_owned() } else { format!("pod/{word}") };
    let wanted = parse(&[word], session.kinds().await?, &session.namespace)?.remove(0);
    let named = wanted.get(session, &wanted.names[0]).await?;
    if named.kind.kind == "Pod" {
        return Ok(named);
    }
    let selector = &named.object["spec"]["selector"];
    let is_plain = !selector["matchLabels"].is_object() && !selector["matchExpressions"].is_array();
    let selector = if is_plain { json!({"matchLabels": selector}) } else { selector.clone() };
    let selector: LabelSelector = serde_json::from_value(selector)?;
    let labels = selector.match_labels.iter().flatten().map(|(name, value)| format!("{name}={value}"));
    let options = ListOptions { labels: labels.collect::<Vec<_>>().join(","), ..Default::default() };
    let selector = Labels::from_object(&selector)?;
    let mut pods = list(session, "pods", &session.namespace, &options).await?;
    pods.retain(|pod| !selector.is_empty() && selector.matches_object(&pod.object));
    pods.sort_by_key(|pod| rank(&pod.object));
    let first = pods.first().with_context(|| format!("no pods found for {}", named.title()))?;
    if pods.len() > 1 {
        eprintln!("Found {} pods, using pod/{}", pods.len(), first.name());
    }
    Ok(first.clone())
}

/// Running pods first, of those the ready ones, then those that are not terminating, then the oldest.
fn rank(pod: &Value) -> (bool, bool, bool, String) {
    let metadata = &pod["metadata"];
    let is_terminating = !metadata["deletionTimestamp"].is_null();
    (
        pod["status"]["phase"] != "Running",
        !is_ready(pod),
        is_terminating,
        metadata["creationTimestamp"].to_string(),
    )
}

fn is_ready(pod: &Value) -> bool {
    let conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    conditions.into_iter().any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

/// The names of a pod's containers in one of the lists of its `spec`.
pub(super) fn names(pod: &Found, list: &str) -> Vec<String> {
    let containers = pod.object["spec"][list].as_array().into_iter().flatten();
    containers.filter_map(|one| one["name"].as_str()).map(str::to_owned).collect()
}

/// The container that is meant if none is named: the one the pod says, or its first.
pub(super) fn default_container(pod: &Found) -> Result<String> {
    if let Some(chosen) = pod.object["metadata"]["annotations"][DEFAULT].as_str() {
        return Ok(chosen.to_owned());
    }
    let mut all = names(pod, "containers");
    let first = all.first().context("the pod has no containers")?.clone();
    all.extend(names(pod, "ephemeralContainers").iter().map(|name| format!("{name} (ephem)")));
    all.extend(names(pod, "initContainers").iter().map(|name| format!("{name} (init)")));
    if all.len() > 1 {
        eprintln!("Defaulted container {first:?} out of: {}", all.join(", "));
    }
    Ok(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminating_pod_is_chosen_only_if_no_other_is_as_usable() {
        let pod = |phase: &str, ready: &str, year: u32, deleted: Option<&str>| {
            json!({
                "metadata": {"creationTimestamp": format!("{year}-01-01T00:00:00Z"), "deletionTimestamp": deleted},
                "status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready}]},
            })
        };
        let deleted = Some("2030-01-01T00:00:00Z");
        let best_first = [
            pod("Running", "True", 2025, None),
            pod("Running", "True", 2026, None),
            pod("Running", "True", 2024, deleted),
            pod("Running", "False", 2023, None),
            pod("Running", "False", 2022, deleted),
            pod("Pending", "False", 2021, None),
        ];
        for pair in best_first.windows(2) {
            assert!(rank(&pair[0]) < rank(&pair[1]), "{pair:#?}");
        }
    }
}
