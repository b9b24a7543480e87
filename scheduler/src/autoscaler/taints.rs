//! The autoscaler's two taints. Each scan makes them what its state says, so none outlives its reason or a restart.

use client::{Client, Error, Key, Object, PatchKind};
use cloud::instances::UNINITIALIZED_TAINT;
use cloud::node_groups::TO_BE_DELETED_TAINT;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Taint};
use serde_json::json;

use crate::live::{Live, items};

const CANDIDATE: &str = "DeletionCandidateOfClusterAutoscaler";

/// What a node's taints say of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TaintState {
    None,
    /// The node is unneeded: pods prefer other nodes.
    Candidate,
    /// The node is being removed.
    ToBeDeleted,
}

fn of(node: &Node) -> &[Taint] {
    node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default()
}

pub(super) fn mark(node: &Node) -> TaintState {
    let has = |key: &str| of(node).iter().any(|taint| taint.key == key);
    match (has(TO_BE_DELETED_TAINT), has(CANDIDATE)) {
        (true, _) => TaintState::ToBeDeleted,
        (false, true) => TaintState::Candidate,
        (false, false) => TaintState::None,
    }
}

fn is_autoscaler_taint(taint: &Taint) -> bool {
    taint.key == TO_BE_DELETED_TAINT || taint.key == CANDIDATE
}

fn is_for_startup(taint: &Taint) -> bool {
    let prefixes =
        ["startup-taint.cluster-autoscaler.kubernetes.io/", "ignore-taint.cluster-autoscaler.kubernetes.io/"];
    [UNINITIALIZED_TAINT, "node.kubernetes.io/not-ready", "node.kubernetes.io/network-unavailable"]
        .contains(&&*taint.key)
        || prefixes.iter().any(|prefix| taint.key.starts_with(prefix))
}

/// Whether the taint reflects one node's state, and so does not apply to the next node of its group.
pub(super) fn is_temporary(taint: &Taint) -> bool {
    let prefixes = [
        "node.kubernetes.io/",
        "node.cloudprovider.kubernetes.io/",
        "status-taint.cluster-autoscaler.kubernetes.io/",
    ];
    is_autoscaler_taint(taint)
        || is_for_startup(taint)
        || prefixes.iter().any(|prefix| taint.key.starts_with(prefix))
}

/// Whether the node is Ready and has lost the taints that a node starts with.
pub(super) fn is_usable(node: &Node) -> bool {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    conditions.iter().any(|one| one.type_ == "Ready" && one.status == "True")
        && !of(node).iter().any(is_for_startup)
}

/// Whether the node still waits for a cloud controller manager, and so has had no workload.
pub(super) fn is_uninitialized(node: &Node) -> bool {
    of(node).iter().any(|taint| taint.key == UNINITIALIZED_TAINT)
}

/// Gives the node of this name and UID the mark, unless it is gone.
pub(super) async fn set(client: &Client, name: &str, uid: &str, wanted: TaintState) -> Result<(), Error> {
    let key = Key::new("", name);
    let live = Live::<Node>::get(client, &key).await?;
    let Some(Live { object: node, mut json }) =
        live.filter(|live| live.object.uid() == uid && mark(&live.object) != wanted)
    else {
        return Ok(());
    };

    let own = match wanted {
        TaintState::None => None,
        TaintState::Candidate => Some((CANDIDATE, "PreferNoSchedule")),
        TaintState::ToBeDeleted => Some((TO_BE_DELETED_TAINT, "NoSchedule")),
    };
    let value = Timestamp::now().as_second().to_string();
    let own = own.map(|(key, effect)| json!({"key": key, "value": value, "effect": effect}));
    let all = items(&mut json["spec"]["taints"]);
    all.retain(|taint| taint["key"] != TO_BE_DELETED_TAINT && taint["key"] != CANDIDATE);
    all.extend(own);

    let metadata = json!({"uid": uid, "resourceVersion": node.metadata.resource_version});
    client
        .api::<Node>()
        .patch(&key, PatchKind::Merge, &json!({"metadata": metadata, "spec": {"taints": all}}))
        .await
        .map(drop)
}
