//! The event handlers of storage objects. Each requeues only the pods whose claims the object can serve, as the
//! QueueingHints of upstream's VolumeBinding plugin do.

use std::slice;

use api::volume;
use client::{Change, Key, Object};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSIStorageCapacity, StorageClass};

use super::shared::Shared;
use super::state::State;
use crate::framework::ClusterEvent;
use crate::plugins::volumes::volume_name;

pub(super) fn claim_changed(shared: &Shared, change: &Change<PersistentVolumeClaim>) {
    requeue_users(&mut shared.lock(), &change.object().key());
}

pub(super) fn volume_changed(shared: &Shared, change: &Change<PersistentVolume>) {
    let mut state = shared.lock();
    let claims = [&change.old, &change.new].map(|side| claim_of(side.as_ref()?));
    claims.iter().flatten().for_each(|claim| requeue_users(&mut state, claim));

    match &change.new {
        // Its attachment no longer counts against a node's limit.
        None => state.requeue(ClusterEvent::Attachment, None, None),
        Some(free) if claims[1].is_none() => requeue_by_claim(&mut state, |claim| match volume_name(claim) {
            Some(name) => name == free.name(),
            None => !volume::candidates(claim, slice::from_ref(free)).is_empty(),
        }),
        Some(_) => {}
    }
}

pub(super) fn class_changed(shared: &Shared, change: &Change<StorageClass>) {
    match change.old {
        None => requeue_by_class(&mut shared.lock(), change.object().name()),
        // Other pods' claims of the class may count against a node's limit.
        Some(_) => shared.requeue(ClusterEvent::Volume),
    }
}

pub(super) fn capacity_changed(shared: &Shared, change: &Change<CSIStorageCapacity>) {
    requeue_by_class(&mut shared.lock(), &change.object().storage_class_name);
}

fn claim_of(volume: &PersistentVolume) -> Option<Key> {
    let claim = volume.spec.as_ref()?.claim_ref.as_ref()?;
    let name = claim.name.as_deref().filter(|name| !name.is_empty())?;
    Some(Key::new(claim.namespace.as_deref().unwrap_or_default(), name))
}

fn requeue_users(state: &mut State, claim: &Key) {
    state.queue.requeue_if(|pod| pod.claims.binary_search(claim).is_ok());

    // A placed pod's volume counts against its node's limit.
    if state.cluster.view().users_of_claim(claim) > 0 {
        state.requeue(ClusterEvent::Attachment, None, None);
    }
}

fn requeue_by_class(state: &mut State, class: &str) {
    requeue_by_claim(state, |claim| volume::class(claim) == Some(class));
}

fn requeue_by_claim(state: &mut State, concerns: impl Fn(&PersistentVolumeClaim) -> bool) {
    let claims = &state.cluster.view().volumes.claims;
    state
        .queue
        .requeue_if(|pod| pod.claims.iter().filter_map(|key| claims.get(key)).any(|claim| concerns(&claim)));
}
