//! Records the ExternalExpanding event for a claim that requests more storage. A CSI resizer or the local
//! provisioner does the expansion. Upstream: `expandController` (`syncHandler`).
//!
//! Reads claims and their volumes.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::quantity::Quantity;
use client::{Change, Error, Next, Object, WorkQueue};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;

use super::{local, plan, volume_of};
use crate::context::Context;
use crate::setup::Setup;

fn storage(amounts: Option<&BTreeMap<String, Text>>) -> Option<Quantity> {
    api::pod::parsed(amounts).remove("storage")
}

pub(super) fn requests(claim: &PersistentVolumeClaim) -> Option<&BTreeMap<String, Text>> {
    claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()
}

pub(super) fn requested(claim: &PersistentVolumeClaim) -> Option<Quantity> {
    storage(requests(claim))
}

pub(super) fn capacity(volume: &PersistentVolume) -> Option<Quantity> {
    storage(volume.spec.as_ref()?.capacity.as_ref())
}

/// Whether the claim is bound, and requests more than it has.
fn has_grown(claim: &PersistentVolumeClaim) -> bool {
    let bound = claim.status.as_ref().filter(|status| status.phase.as_deref() == Some("Bound"));
    bound.is_some_and(|status| requested(claim) > storage(status.capacity.as_ref()))
}

/// Whether the claim waits for the expansion of this volume.
pub(super) fn is_pending(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> bool {
    has_grown(claim) && volume_of(claim) == Some(volume.key()) && plan::phase(volume, Some(claim)) == "Bound"
}

pub(in crate::controllers) fn register(setup: &mut Setup) {
    let queue = WorkQueue::new();
    setup.watch(&queue, move |change: &Change<PersistentVolumeClaim>, queue, _| {
        let size = |claim: &PersistentVolumeClaim| has_grown(claim).then(|| requested(claim));
        let new = change.new.as_deref().and_then(size);
        if new.is_some() && new != change.old.as_deref().and_then(size) {
            queue.add(change.object().key());
        }
    });
    let ctx = setup.context("volume_expand");
    setup.workers("persistentvolume-expander-controller", 2, &queue).skip_templates().sync_objects(ctx, sync);
}

async fn sync(ctx: Arc<Context>, claim: Arc<PersistentVolumeClaim>) -> Result<Next, Error> {
    let volume = volume_of(&claim).and_then(|key| ctx.caches.volumes.get(&key));
    if volume.is_some_and(|volume| is_pending(&claim, &volume) && local::volume::node(&volume).is_none()) {
        ctx.normal(&*claim, "ExternalExpanding", "waiting for an external controller to expand this PVC");
    }
    Ok(Next::Wait)
}
