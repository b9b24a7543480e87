//! The unbound claims by what they wait for, so that a change wakes only those that it concerns. Upstream resyncs all
//! claims every 15 s instead.

use std::sync::Arc;

use api::volume::{self, selected_node};
use client::{Change, Index, Key, Object, WorkQueue};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;

use super::{plan, volume_of};
use crate::setup::Setup;

#[derive(Clone)]
pub(super) struct WaitingClaims {
    /// The claims that name a volume.
    by_volume: Index<PersistentVolumeClaim>,
    /// The claims that name no volume; those without a class under the empty key.
    by_class: Index<PersistentVolumeClaim>,
    by_selected_node: Index<PersistentVolumeClaim>,
}

impl WaitingClaims {
    /// Enqueues a claim when the volume that it names, its class or its selected node changes. A free volume may suit
    /// thousands of claims and serves one, so its own sync looks for that one.
    pub(super) fn watch(setup: &mut Setup, queue: &WorkQueue<Key>) -> Self {
        let claims = &setup.caches.claims;
        let waiting = Self {
            by_volume: claims.index(|claim| {
                claim.spec.as_ref()?.volume_name.as_deref().filter(|_| !plan::is_bound(claim))
            }),
            by_class: claims
                .index(|claim| needs_volume(claim).then(|| volume::class(claim).unwrap_or_default())),
            by_selected_node: claims.index(|claim| selected_node(claim).filter(|_| needs_volume(claim))),
        };

        let claims = waiting.clone();
        setup.watch(queue, move |change: &Change<PersistentVolume>, queue, _| {
            enqueue(queue, &claims.by_volume.get(change.object().name()));
        });

        let claims = waiting.clone();
        setup.watch(queue, move |change: &Change<StorageClass>, queue, _| {
            enqueue(queue, &claims.of_class(change.object().name()));
            if change.new.as_deref().is_some_and(plan::is_default) {
                let mut classless = claims.of_class("");
                classless.retain(|claim| plan::wants_default_class(claim));
                enqueue(queue, &classless);
            }
        });

        let claims = waiting.clone();
        setup.watch(queue, move |change: &Change<Node>, queue, _| {
            let [old, new] =
                [&change.old, &change.new].map(|node| node.as_ref().map(|node| &node.metadata.labels));
            if old != new {
                enqueue(queue, &claims.by_selected_node.get(change.object().name()));
            }
        });
        waiting
    }

    /// The claims of a class that name no volume.
    pub(super) fn of_class(&self, class: &str) -> Vec<Arc<PersistentVolumeClaim>> {
        self.by_class.get(class)
    }
}

fn needs_volume(claim: &PersistentVolumeClaim) -> bool {
    !plan::is_bound(claim) && volume_of(claim).is_none()
}

fn enqueue(queue: &WorkQueue<Key>, claims: &[Arc<PersistentVolumeClaim>]) {
    claims.iter().for_each(|claim| queue.add(claim.key()));
}
