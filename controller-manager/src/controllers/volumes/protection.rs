//! Storage object in use protection: finalizers on claims that pods use, on bound volumes, and on
//! VolumeAttributesClasses that claims or volumes name. Upstream: `pvcprotection` (`processPVC`), `pvprotection`
//! (`processPV`) and `vacprotection` (`processVAC`).

use std::sync::Arc;

use api::Gate;
use api::quota::attributes_classes;
use client::{Change, Client, Error, Index, Key, ListOptions, Next, Object};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::VolumeAttributesClass;

use super::RESYNC_PERIOD;
use crate::context::Context;
use crate::controllers::queue_of;
use crate::live;
use crate::object_meta::CachedObject;
use crate::pods::{self, Pod};
use crate::setup::Setup;

const CLAIM: &str = "kubernetes.io/pvc-protection";
const VOLUME: &str = "kubernetes.io/pv-protection";
const ATTRIBUTES: &str = "kubernetes.io/vac-protection";

/// Whether the finalizer must be added (`Some(true)`) or removed (`Some(false)`).
fn plan<K: Object>(object: &K, finalizer: &str, is_used: bool) -> Option<bool> {
    let has = object.metadata().finalizers.iter().flatten().any(|one| one == finalizer);
    match (object.is_terminating(), has) {
        (false, false) => Some(true),
        (true, true) if !is_used => Some(false),
        _ => None,
    }
}

/// Whether a live object of the namespace, or of any (`""`), matches.
async fn any_live<K: CachedObject>(
    client: &Client,
    namespace: &str,
    matches: impl Fn(&K) -> bool + Sync,
) -> Result<bool, Error> {
    Ok(!live::list(client, namespace, ListOptions::default(), matches).await?.is_empty())
}

/// Whether the kubelet is done with the pod, so that only finalizers keep it.
fn is_shut_down(pod: &Pod) -> bool {
    pod.deletion.as_ref().is_some_and(|deletion| deletion.grace_seconds == Some(0))
}

/// Whether a kubelet may have the claim's volume mounted for this pod.
fn uses(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    let is_owner = claim.controller().is_some_and(|owner| owner.uid == pod.uid());
    // In a foreground deletion the pod waits for the claims that it owns.
    let waits_for_claim = is_owner && is_shut_down(pod);
    !pods::node_name(pod).is_empty()
        && !waits_for_claim
        && pods::volume_claims(pod).any(|key| key.name == claim.name())
}

pub(in crate::controllers) fn register_claim_protection(setup: &mut Setup) {
    let queue = queue_of(&mut setup.informers.claims);
    setup.watch(&queue, move |change: &Change<Pod>, queue, _| {
        let pod = change.old.as_ref().unwrap_or(change.object());
        if change.new.as_ref().is_none_or(|new| new.uid() != pod.uid() || is_shut_down(new)) {
            pods::volume_claims(pod).for_each(|key| queue.add(key));
        }
    });
    let name = "persistentvolumeclaim-protection-controller";
    let ctx = Arc::new(setup.context(name));
    if Gate::PersistentVolumeClaimUnusedSinceTime.is_enabled() {
        super::unused::register(setup, ctx.clone());
    }
    setup.workers(name, 2, &queue).sync_objects(ctx, sync_claim);
}

async fn sync_claim(ctx: Arc<Context>, claim: Arc<PersistentVolumeClaim>) -> Result<Next, Error> {
    let key = claim.key();
    let is_used = ctx.caches.pods_by_volume_claim.get(&key.to_string()).iter().any(|pod| uses(pod, &claim));
    let Some(add_finalizer) = plan(&*claim, CLAIM, is_used) else { return Ok(Next::Wait) };
    // A stale cache could lose data, so a live list precedes removing the finalizer.
    if !add_finalizer && any_live(&ctx.client, &key.namespace, |pod: &Pod| uses(pod, &claim)).await? {
        return Ok(Next::After(RESYNC_PERIOD));
    }
    ctx.set_finalizer(&*claim, CLAIM, add_finalizer).await.map(|()| Next::Wait)
}

pub(in crate::controllers) fn register_volume_protection(setup: &mut Setup) {
    let queue = queue_of(&mut setup.informers.volumes);
    let name = "persistentvolume-protection-controller";
    let state = (setup.context(name), setup.shared_client.clone());
    setup.workers(name, 1, &queue).sync_objects(state, sync_volume);
}

async fn sync_volume(state: Arc<(Context, Client)>, volume: Arc<PersistentVolume>) -> Result<Next, Error> {
    let (ctx, reader) = &*state;
    let is_used = volume.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound");
    let Some(add_finalizer) = plan(&*volume, VOLUME, is_used) else { return Ok(Next::Wait) };
    // The phase is written after the binding, and may not show it yet.
    let bound = volume.spec.as_ref().and_then(|spec| spec.claim_ref.clone()).unwrap_or_default();
    if let (false, Some(namespace), Some(name), Some(uid)) =
        (add_finalizer, bound.namespace, bound.name, bound.uid)
    {
        let claim = live::find::<PersistentVolumeClaim>(reader, &Key::new(namespace, name)).await?;
        if claim.is_some_and(|claim| claim.uid() == uid) {
            return Ok(Next::After(RESYNC_PERIOD));
        }
    }
    ctx.set_finalizer(&*volume, VOLUME, add_finalizer).await.map(|()| Next::Wait)
}

fn class_of_volume(volume: &PersistentVolume) -> Option<&String> {
    volume.spec.as_ref()?.volume_attributes_class_name.as_ref()
}

pub(in crate::controllers) fn register_class_protection(setup: &mut Setup) {
    let queue = queue_of(&mut setup.informers.volume_classes);
    setup.watch(&queue, move |change: &Change<PersistentVolumeClaim>, queue, _| {
        for name in change.old.iter().flat_map(|claim| attributes_classes(claim)) {
            queue.add(Key::new("", name));
        }
    });
    setup.watch(&queue, move |change: &Change<PersistentVolume>, queue, _| {
        if let Some(name) = change.old.as_deref().and_then(class_of_volume) {
            queue.add(Key::new("", name));
        }
    });
    let claims =
        setup.caches.claims.index_many(|claim| attributes_classes(claim).into_iter().cloned().collect());
    let volumes = setup.caches.volumes.index(|volume| class_of_volume(volume).map(String::as_str));
    let name = "volumeattributesclass-protection-controller";
    let state = (setup.context(name), claims, volumes);
    setup.workers(name, 1, &queue).sync_objects(state, sync_class);
}

async fn sync_class(
    state: Arc<(Context, Index<PersistentVolumeClaim>, Index<PersistentVolume>)>,
    class: Arc<VolumeAttributesClass>,
) -> Result<Next, Error> {
    let ((ctx, claims, volumes), key) = (&*state, class.key());
    let by_claim = |claim: &PersistentVolumeClaim| attributes_classes(claim).contains(&&key.name);
    let by_volume = |volume: &PersistentVolume| class_of_volume(volume) == Some(&key.name);
    let is_used = claims.count(&key.name) + volumes.count(&key.name) > 0;
    let Some(add_finalizer) = plan(&*class, ATTRIBUTES, is_used) else { return Ok(Next::Wait) };
    if !add_finalizer
        && (any_live(&ctx.client, "", by_claim).await? || any_live(&ctx.client, "", by_volume).await?)
    {
        return Ok(Next::After(RESYNC_PERIOD));
    }
    ctx.set_finalizer(&*class, ATTRIBUTES, add_finalizer).await.map(|()| Next::Wait)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_claim_is_protected_while_a_scheduled_pod_uses_it() {
        let mut claim = PersistentVolumeClaim::default();
        assert_eq!(plan(&claim, CLAIM, false), Some(true));
        claim.metadata.finalizers = Some(vec![CLAIM.to_owned()]);
        assert_eq!(plan(&claim, CLAIM, false), None);
        claim.metadata.deletion_timestamp = Some(jiff::Timestamp::UNIX_EPOCH.into());
        assert_eq!((plan(&claim, CLAIM, true), plan(&claim, CLAIM, false)), (None, Some(false)));
        let pod = |node: &str| {
            let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
            serde_json::from_value::<Pod>(
                json!({"spec": {"nodeName": node, "containers": [], "volumes": volumes}}),
            )
            .unwrap()
        };
        assert!(!uses(&pod("n1"), &claim), "another claim");
        claim.metadata.name = Some("data".to_owned());
        assert!(uses(&pod("n1"), &claim) && !uses(&pod(""), &claim));
    }

    #[test]
    fn a_pod_that_has_shut_down_does_not_hold_its_ephemeral_claim() {
        let mut pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "p", "uid": "p", "deletionTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"nodeName": "n1", "containers": [], "volumes": [{"name": "v", "ephemeral": {}}]},
        }))
        .unwrap();
        let claim = json!({"metadata": {"name": "p-v", "ownerReferences": [pod.controller_reference()]}});
        let claim = serde_json::from_value(claim).unwrap();
        for (grace, is_used) in [(30, true), (0, false)] {
            pod.deletion.as_mut().unwrap().grace_seconds = Some(grace);
            assert_eq!(uses(&pod, &claim), is_used);
        }
    }
}
