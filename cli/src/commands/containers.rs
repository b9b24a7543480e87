//! Chooses the default pod and container for `logs`, `exec` and others (kubectl's `GetFirstPod` and
//! `FindOrDefaultContainerByName`).

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use api::selector::Labels;
use client::ListOptions;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::{Value, json};

use crate::lookup::Lookup;
use crate::selection::{ResourceInfo, list, parse, with_default_type};
use crate::session::Session;

const DEFAULT_CONTAINER_ANNOTATION: &str = "kubectl.kubernetes.io/default-container";
/// The lists of containers in a pod's `spec`.
pub(super) const CONTAINER_LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];
/// Interval between polls for a pod or container.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Gets the object that `web` (a pod) or `deployment/web` names.
pub(super) async fn named(session: &Session, word: &str) -> Result<ResourceInfo> {
    let word = with_default_type("pod", word);
    let wanted = parse(&[word], session.kinds().await?, &session.namespace)?.remove(0);
    wanted.get(session, &wanted.names[0]).await
}

/// Lists the pods that an object selects, sorted by [`rank`]. Waits up to `timeout` for there to be one.
pub(super) async fn pods_of(
    session: &Session,
    owner: &ResourceInfo,
    timeout: Duration,
) -> Result<Vec<ResourceInfo>> {
    ensure!(!timeout.is_zero(), "--pod-running-timeout must be higher than zero");
    if owner.kind.kind == "Pod" {
        return Ok(vec![owner.clone()]);
    }
    let selector = &owner.object["spec"]["selector"];
    ensure!(
        !selector.is_null() || owner.kind.kind == "Service",
        "cannot find the pods of {}: selector for {} not implemented",
        owner.title(),
        owner.kind.kind
    );
    let is_plain = !selector["matchLabels"].is_object() && !selector["matchExpressions"].is_array();
    let selector = if is_plain { json!({"matchLabels": selector}) } else { selector.clone() };
    let selector: LabelSelector = serde_json::from_value(selector)?;
    let labels = selector.match_labels.iter().flatten().map(|(name, value)| format!("{name}={value}"));
    let options = ListOptions { labels: labels.collect::<Vec<_>>().join(","), ..Default::default() };
    let selector = Labels::from_object(&selector)?;
    ensure!(!selector.is_empty(), "{} has no selector for pods", owner.title());
    let started = Instant::now();
    loop {
        let mut pods = list(session, "pods", owner.namespace(), &options).await?;
        pods.retain(|pod| selector.matches_object(&pod.object));
        pods.sort_by_key(|pod| rank(&pod.object));
        if !pods.is_empty() {
            return Ok(pods);
        }
        ensure!(started.elapsed() < timeout, "timed out waiting for a pod of {}", owner.title());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the first of [`pods_of`].
pub(super) async fn pod_of(
    session: &Session,
    owner: &ResourceInfo,
    timeout: Duration,
) -> Result<ResourceInfo> {
    Ok(pods_of(session, owner, timeout).await?.swap_remove(0))
}

/// Sort key of pods: running first, then ready, then not terminating, then oldest.
fn rank(pod: &Value) -> (bool, bool, bool, String) {
    let created = pod.at("metadata.creationTimestamp").to_string();
    (pod["status"]["phase"] != "Running", !pod.is("Ready"), pod.has("metadata.deletionTimestamp"), created)
}

/// The names of a pod's containers in one of the lists of its `spec`.
pub(super) fn names(pod: &ResourceInfo, list: &str) -> Vec<String> {
    let containers = pod.object["spec"][list].as_array().into_iter().flatten();
    containers.filter_map(|info| info["name"].as_str()).map(str::to_owned).collect()
}

/// Chooses a container: the named one, else the one in the default-container annotation, else the first.
pub(super) fn container(pod: &ResourceInfo, name: Option<&str>, quiet: bool) -> Result<String> {
    let exists = |name: &str| find(&pod.object["spec"], &CONTAINER_LISTS, name).is_some();
    let mut all = names(pod, "containers");
    let first = all.first().context("the pod has no containers")?.clone();
    all.extend(names(pod, "ephemeralContainers").iter().map(|name| format!("{name} (ephem)")));
    all.extend(names(pod, "initContainers").iter().map(|name| format!("{name} (init)")));
    if let Some(name) = name.filter(|name| !name.is_empty()) {
        ensure!(
            exists(name),
            "container {name} is not valid for pod {} out of: {}",
            pod.name(),
            all.join(", ")
        );
        return Ok(name.to_owned());
    }
    match pod.object["metadata"]["annotations"][DEFAULT_CONTAINER_ANNOTATION].as_str() {
        Some(chosen) if exists(chosen) => return Ok(chosen.to_owned()),
        Some(chosen) if !quiet => {
            eprintln!("Default container name {chosen:?} not found in pod {}", pod.name())
        }
        _ => {}
    }
    if all.len() > 1 && !quiet {
        eprintln!("Defaulted container {first:?} out of: {}", all.join(", "));
    }
    Ok(first)
}

/// Returns the pod's phase if it is Succeeded or Failed.
pub(super) fn final_phase(pod: &ResourceInfo) -> Option<&str> {
    pod.object["status"]["phase"].as_str().filter(|phase| matches!(*phase, "Succeeded" | "Failed"))
}

/// The entry with this name in one of several lists of an object.
pub(super) fn find<'a>(object: &'a Value, lists: &[&str], name: &str) -> Option<&'a Value> {
    lists.iter().filter_map(|list| object[list].as_array()).flatten().find(|entry| entry["name"] == name)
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
