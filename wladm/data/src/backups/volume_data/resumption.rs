//! Decides whether the pods that a backup is about to stop would come back.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use api::quantity::Quantity;
use client::{Client, Key, Object};
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod};
use serde_json::Value;
use wladm_host::terminal::excerpt;

use crate::volumes::inventory::{ensure_predecessors_ready, loses_claim, uses_any};
use crate::volumes::model::Volume;
use crate::volumes::workload::{Admission, Workload, controller_of, text};
use crate::volumes::{objects, placement};

/// Fails if the eviction of `pods` would delete a claim, or leave them without replacements.
pub(super) async fn ensure_would_resume(
    client: &Client,
    node: &str,
    volumes: &[Volume],
    pods: &[Pod],
) -> Result<()> {
    for volume in volumes {
        ensure!(
            !loses_claim(client, volume).await?,
            "the claim {} is ephemeral or terminating",
            volume.label()
        );
    }

    let node = client.api::<Node>().get(&Key::new("", node)).await?.context("its node was removed")?;
    for pod in pods.iter().filter(|pod| !pod.is_terminating()) {
        ensure_replaceable_on(&node, pod)?;
        ensure_admitted(client, pod, volumes).await?;

        let sources = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        for source in sources.filter_map(|source| source.persistent_volume_claim.as_ref()) {
            let key = Key::new(pod.namespace(), &source.claim_name);
            let claim = client.api::<PersistentVolumeClaim>().get(&key).await?;
            ensure!(claim.is_some_and(|claim| !claim.is_terminating()), "the claim {key} is terminating");
        }
    }
    ensure_predecessors_ready(client, pods).await
}

fn ensure_replaceable_on(node: &Node, pod: &Pod) -> Result<()> {
    let key = pod.key();
    let controller =
        pod.controller().with_context(|| format!("no controller would recreate the pod {key}"))?;
    ensure!(controller.kind != "Job", "the pod {key} belongs to a Job, which would lose its work");

    let spec = pod.spec.clone().unwrap_or_default();
    let has_ephemeral = spec.volumes.iter().flatten().any(|source| source.ephemeral.is_some());
    ensure!(!has_ephemeral, "the pod {key} would lose its ephemeral volume");

    match placement::obstacle(node, pod) {
        Some(why) => bail!("{why}, so the pod {key} could not return"),
        None => Ok(()),
    }
}

/// Tries the template of the pod's controller. The namespace's policies may have changed since it created the pod.
async fn ensure_admitted(client: &Client, pod: &Pod, volumes: &[Volume]) -> Result<()> {
    let Some(target) = controller_of(pod) else { return Ok(()) };
    let key = pod.key();
    let controller = objects::get(client, &target).await?;
    let mut controller = controller.with_context(|| format!("no controller would recreate the pod {key}"))?;
    // A Deployment's ReplicaSet creates the replacement from its own template.
    controller["metadata"]["ownerReferences"] = Value::Null;

    let templates = Workload::of_controller(text(&controller["kind"]), &controller, volumes)?;
    for mut template in templates.into_iter().filter(|template| uses_any(&template.pod, volumes)) {
        match template.admit(client).await? {
            Admission::Admitted => {}
            Admission::OverQuota(reason) if is_merely_full(&reason) => {}
            Admission::OverQuota(why) | Admission::Rejected(why) => {
                bail!("the replacement of the pod {key} would be rejected: {}", excerpt(&why))
            }
        }
    }
    Ok(())
}

/// Whether a quota that rejects a further pod has room for a replacement. `reason` is the ResourceQuota plugin's, as in
/// `exceeded quota: q, requested: pods=1, used: pods=2, limited: pods=2`.
fn is_merely_full(reason: &str) -> bool {
    let amounts = |list: &str| -> BTreeMap<String, Quantity> {
        let items =
            reason.split(", ").filter_map(|part| part.strip_prefix(list)).flat_map(|items| items.split(','));
        let pairs = items.filter_map(|item| item.split_once('='));
        pairs
            .filter_map(|(resource, amount)| Some((resource.to_owned(), Quantity::parse(amount).ok()?)))
            .collect()
    };

    let used = amounts("used: ");
    let limits = amounts("limited: ");
    !limits.is_empty()
        && limits.iter().all(|(resource, limit)| used.get(resource).is_some_and(|used| used <= limit))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_replacement_fits_a_quota_that_is_full_but_not_one_that_is_overdrawn() {
        for (reason, expected) in [
            ("exceeded quota: q, requested: pods=1, used: pods=2, limited: pods=2", true),
            (
                "exceeded quota: q, requested: cpu=1,pods=1, used: cpu=1500m,pods=2, limited: cpu=1,pods=2",
                false,
            ),
            ("failed quota: q: must specify cpu for: db", false),
        ] {
            assert_eq!(is_merely_full(reason), expected, "{reason}");
        }
    }

    #[test]
    fn only_a_pod_that_would_return_with_its_data_is_stopped() {
        let taint = |effect| json!({"taints": [{"key": "gpu", "effect": effect}]});
        let tolerant = json!({"tolerations": [{"key": "gpu", "operator": "Exists"}]});
        for (kind, mut spec, node, expected) in [
            (Some("StatefulSet"), json!({}), json!({}), None),
            (Some("DaemonSet"), json!({}), taint("PreferNoSchedule"), None),
            (Some("ReplicaSet"), tolerant, taint("NoSchedule"), None),
            (Some("ReplicaSet"), json!({}), taint("NoSchedule"), Some("the taint gpu")),
            (Some("ReplicaSet"), json!({}), json!({"unschedulable": true}), Some("cordoned")),
            (
                Some("ReplicaSet"),
                json!({"volumes": [{"name": "a", "ephemeral": {}}]}),
                json!({}),
                Some("ephemeral"),
            ),
            (Some("Job"), json!({}), json!({}), Some("a Job")),
            (None, json!({}), json!({}), Some("no controller")),
        ] {
            spec["containers"] = json!([]);
            let owner =
                |kind| json!({"apiVersion": "v1", "kind": kind, "name": "a", "uid": "1", "controller": true});
            let pod = json!({"metadata": {"ownerReferences": Vec::from_iter(kind.map(owner))}, "spec": spec});
            let node = api::decode::from_value(&json!({"spec": node})).unwrap();

            let result = ensure_replaceable_on(&node, &api::decode::from_value(&pod).unwrap());
            let error = result.err().map(|error| error.to_string());
            assert_eq!(error.is_some(), expected.is_some(), "{pod}: {error:?}");
            assert!(error.unwrap_or_default().contains(expected.unwrap_or_default()), "{pod}");
        }
    }
}
