//! The state behind its lock, shared by the watches, the scheduling loop and the tasks that call the API server.

use std::fmt::Debug;
use std::hash::Hash;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use client::{Change, DeviceTaintRule, Object};
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceSlice};
use parking_lot::{Mutex, MutexGuard};
use process::ObjectFailure;
use tokio::sync::Notify;

use super::state::State;
use crate::devices::extended::is_generated;
use crate::devices::{Devices, allocation_of, consumers};
use crate::framework::ClusterEvent;
use crate::plugins::dynamic_resources::names_claim;

pub(super) struct Shared {
    state: Mutex<State>,
    /// Wakes the scheduling loop when the queue has changed.
    pub(super) queue_changed: Notify,
    /// The devices have a lock of their own, which is taken last.
    devices: Arc<Devices>,
}

/// A guard that, when dropped, wakes the scheduling loop if pods were queued.
pub(super) struct StateGuard<'a> {
    state: MutexGuard<'a, State>,
    queue_changed: &'a Notify,
}

impl StateGuard<'_> {
    /// Hands the lock to a waiting thread, if there is one, and takes it again.
    pub(super) fn yield_to_waiters(&mut self) {
        MutexGuard::bump(&mut self.state);
    }
}

impl Shared {
    pub(super) fn new(state: State) -> Self {
        Self {
            devices: state.cluster.view().devices.clone(),
            state: Mutex::new(state),
            queue_changed: Notify::new(),
        }
    }

    pub(super) fn lock(&self) -> StateGuard<'_> {
        StateGuard { state: self.state.lock(), queue_changed: &self.queue_changed }
    }

    /// Applies a watch's change of one object. After a panic the counts are rebuilt.
    pub(super) fn change(&self, object: &(impl Hash + Debug), change: impl FnOnce(&mut State)) {
        let mut state = self.lock();
        if let Err(ObjectFailure::Panicked(_)) = process::contain_object(object, || change(&mut state)) {
            state.cluster.rebuild();
        }
    }

    /// Requeues pods for an event that is about no node or pod.
    pub(super) fn requeue(&self, event: ClusterEvent) {
        self.lock().requeue(event, None, None);
    }

    pub(super) fn namespace_changed(&self, change: &Change<Namespace>) {
        let labels =
            change.new.as_ref().map(|namespace| namespace.metadata.labels.clone().unwrap_or_default());
        self.lock().namespace_changed(change.object().name(), labels);
    }

    pub(super) fn slice_changed(&self, change: &Change<ResourceSlice>) {
        self.devices.inventory.write().set_slice(change.old.as_deref(), change.new.clone());
        self.requeue(ClusterEvent::Device);
    }

    pub(super) fn taint_rule_changed(&self, change: &Change<DeviceTaintRule>) {
        self.devices.inventory.write().taint_rules.set(change.old.as_deref(), change.new.clone());

        // Neither a new rule nor a rule's status frees a device.
        let new_spec = change.new.as_ref().map(|new| &new.spec);
        if change.old.as_ref().is_some_and(|old| Some(&old.spec) != new_spec) {
            self.requeue(ClusterEvent::Device);
        }
    }

    pub(super) fn claim_changed(&self, change: &Change<ResourceClaim>) {
        let has_landed = self.devices.inventory.write().set_claim(change.object(), change.new.is_none());
        let may_help = change.old.as_ref().zip(change.new.as_ref()).is_none_or(|(old, new)| {
            // After a missed deletion, a list shows a recreated claim as a change.
            old.uid() != new.uid()
                || allocation_of(old) != allocation_of(new)
                || consumers(old).len() > consumers(new).len()
                || old.metadata.owner_references != new.metadata.owner_references
        });
        let frees_devices = change
            .old
            .as_deref()
            .and_then(allocation_of)
            .is_some_and(|old| change.new.as_deref().and_then(allocation_of) != Some(old));

        if has_landed || frees_devices || may_help && is_generated(change.object()) {
            self.requeue(ClusterEvent::Device);
        } else if may_help {
            let key = change.object().key();
            self.lock().queue.requeue_if(|pod| names_claim(pod, &key));
        }
    }
}

impl Deref for StateGuard<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

impl DerefMut for StateGuard<'_> {
    fn deref_mut(&mut self) -> &mut State {
        &mut self.state
    }
}

impl Drop for StateGuard<'_> {
    fn drop(&mut self) {
        if self.state.queue.take_changed() {
            self.queue_changed.notify_one();
        }
    }
}
