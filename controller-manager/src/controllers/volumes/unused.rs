//! Keeps the condition `Unused` of bound claims (KEP-5541). Upstream: `pvcprotection` (`updateUnusedCondition`).
//!
//! Reads claims and the pods that name them.

use std::sync::Arc;

use client::{Change, Error, Next, Object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimCondition};

use crate::context::Context;
use crate::controllers::queue_where;
use crate::live;
use crate::pods::{self, Pod};
use crate::setup::Setup;

const UNUSED: &str = "Unused";

pub(super) fn register(setup: &mut Setup, ctx: Arc<Context>) {
    let queue = queue_where(&mut setup.informers.claims, is_tracked);
    setup.watch(&queue, |change: &Change<Pod>, queue, _| {
        let [old, new] = [&change.old, &change.new]
            .map(|pod| pod.as_deref().filter(|pod| !pods::is_terminated(pod)).map(Pod::uid));
        if old != new {
            let pods = [&change.old, &change.new].into_iter().flatten();
            pods.flat_map(|pod| pods::volume_claims(pod)).for_each(|key| queue.add(key));
        }
    });

    // A template's claim has the status of its copies, and its pods are in the members.
    setup.workers("persistentvolumeclaim-unused", 2, &queue).skip_templates().sync_objects(ctx, sync);
}

async fn sync(ctx: Arc<Context>, claim: Arc<PersistentVolumeClaim>) -> Result<Next, Error> {
    let pods = ctx.caches.pods_by_volume_claim.get(&claim.key().to_string());
    if let Some(updated) = plan(&claim, &pods, Timestamp::now()) {
        live::ignore_not_found(ctx.update_status(&updated).await)?;
    }
    Ok(Next::Wait)
}

/// Until a claim is bound, a write would conflict with the binder's.
fn is_tracked(claim: &PersistentVolumeClaim) -> bool {
    !claim.is_terminating()
        && claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound")
}

/// Whether a pod that has a volume of the claim's name uses it, or will once it is scheduled.
fn uses(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    let is_named = pod.volumes.iter().any(|volume| volume.claim.as_deref() == Some(claim.name()));
    !pods::is_terminated(pod) && (is_named || claim.controller().is_some_and(|owner| owner.uid == pod.uid()))
}

/// The claim with the right condition; `None` if it has that, or needs none.
fn plan(claim: &PersistentVolumeClaim, pods: &[Arc<Pod>], now: Timestamp) -> Option<PersistentVolumeClaim> {
    let (status, reason, message) = match pods.iter().any(|pod| uses(pod, claim)) {
        true => ("False", "PodUsingPVC", "A pod is currently referencing this PVC"),
        false => ("True", "NoPodsUsingPVC", "No pods are currently referencing this PVC"),
    };
    let mut known = claim.status.as_ref()?.conditions.iter().flatten();
    if !is_tracked(claim) || known.any(|condition| condition.type_ == UNUSED && condition.status == status) {
        return None;
    }

    let mut claim = claim.clone();
    let conditions = claim.status.as_mut()?.conditions.get_or_insert_default();
    conditions.retain(|condition| condition.type_ != UNUSED);
    conditions.push(PersistentVolumeClaimCondition {
        type_: UNUSED.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_transition_time: Some(now.into()),
        last_probe_time: None,
    });
    Some(claim)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::tests::fixtures::parse;

    #[test]
    fn a_bound_claim_is_unused_while_no_unfinished_pod_names_it() {
        let pod = |phase: &str, volume: &Value| json!({"metadata": {"name": "p", "uid": "p"}, "spec": {"volumes": [volume]}, "status": {"phase": phase}});
        let named = json!({"name": "v", "persistentVolumeClaim": {"claimName": "p-v"}});
        let ephemeral = json!({"name": "v", "ephemeral": {}});

        for (phase, before, pods, expected) in [
            ("Pending", "", vec![], None),
            ("Bound", "", vec![], Some("NoPodsUsingPVC")),
            ("Bound", "True", vec![], None),
            ("Bound", "True", vec![pod("Pending", &named)], Some("PodUsingPVC")),
            ("Bound", "False", vec![pod("Running", &named)], None),
            ("Bound", "False", vec![pod("Succeeded", &named)], Some("NoPodsUsingPVC")),
            ("Bound", "False", vec![pod("Running", &ephemeral)], Some("NoPodsUsingPVC")),
        ] {
            let status = json!({"phase": phase, "conditions": [{"type": "Unused", "status": before}]});
            let claim = parse(&json!({"metadata": {"name": "p-v"}, "status": status}));
            let pods: Vec<_> = pods.iter().map(parse).collect();

            let planned = json!(plan(&claim, &pods, Timestamp::UNIX_EPOCH));
            assert_eq!(planned["status"]["conditions"][0]["reason"].as_str(), expected, "{phase} {before}");
        }
    }
}
