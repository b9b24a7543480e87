//! Plans a Deployment's next rollout step as a pure function of its ReplicaSets.

use std::collections::HashMap;
use std::sync::Arc;

use client::{Next, Object};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, DeploymentStatus, ReplicaSet};

use super::limits::{Limits, recreates};
use super::{proportion, revision, status};
use crate::int_or_percent::total;
use crate::{annotations, pods};

/// One write. A plan's actions are executed in order.
#[derive(Clone, Debug)]
pub(super) enum Action {
    /// Create a ReplicaSet.
    Create(ReplicaSet),
    /// Update a ReplicaSet.
    Update {
        /// The updated ReplicaSet.
        set: ReplicaSet,
        /// The ReplicaSet's replicas before the update, for the scaling event.
        from: i32,
    },
    /// Delete a ReplicaSet of an old revision.
    Delete(Arc<ReplicaSet>),
    /// Write the Deployment's status and annotations.
    Status(Deployment),
}

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) actions: Vec<Action>,
    pub(super) next: Next,
}

/// Plans one sync. `sets` are the Deployment's ReplicaSets, and `running` counts unfinished pods by ReplicaSet UID.
pub(super) fn plan(
    deployment: &Deployment,
    mut sets: Vec<Arc<ReplicaSet>>,
    running: &HashMap<String, usize>,
    now: Timestamp,
) -> Plan {
    sets.sort_by(|a, b| pods::created(&**a).cmp(&pods::created(&**b)).then_with(|| a.name().cmp(b.name())));
    let current = revision::find(deployment, &sets);
    let limits = Limits::of(deployment);
    let mut rollout =
        Rollout { deployment: deployment.clone(), sets, current, limits, now, actions: Vec::new() };
    rollout.decide(running);
    let next = status::requeue(&rollout.deployment, rollout.actions.is_empty(), now);
    Plan { actions: rollout.actions, next }
}

pub(super) fn replicas(set: &ReplicaSet) -> i32 {
    set.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1)
}

pub(super) fn available(set: &ReplicaSet) -> i32 {
    set.status.as_ref().and_then(|status| status.available_replicas).unwrap_or(0)
}

/// Available pods that the set's controller is not about to delete.
pub(super) fn retained_available(set: &ReplicaSet) -> i32 {
    available(set).min(replicas(set))
}

/// Whether the set's status is about its current spec.
fn is_observed(set: &ReplicaSet) -> bool {
    set.status.as_ref().and_then(|status| status.observed_generation) >= set.metadata.generation
}

/// Makes a status from the Deployment, its ReplicaSets, which of them is current, and the time.
type MakeStatus = fn(&Deployment, &[Arc<ReplicaSet>], Option<usize>, Timestamp) -> DeploymentStatus;

/// The state as it will be when the actions so far are carried out.
struct Rollout {
    deployment: Deployment,
    /// The ReplicaSets, oldest first.
    sets: Vec<Arc<ReplicaSet>>,
    /// The index in `sets` of the ReplicaSet with the Deployment's template: upstream's "new ReplicaSet".
    current: Option<usize>,
    limits: Limits,
    now: Timestamp,
    actions: Vec<Action>,
}

impl Rollout {
    fn decide(&mut self, running: &HashMap<String, usize>) {
        let spec = self.deployment.spec.clone().unwrap_or_default();
        if self.deployment.is_terminating() {
            return self.write_status(status::calculate);
        }
        let paused = spec.paused == Some(true);
        if let Some(status) = status::paused_or_resumed(&self.deployment, paused, self.now) {
            self.put_status(status);
        }
        self.sync_revision();
        if paused || self.is_scaling_event() {
            self.resize();
            if paused {
                self.prune_old_revisions();
            }
            return self.write_status(status::calculate);
        }
        if recreates(&spec) {
            self.recreate(running)
        } else {
            self.rolling_update()
        }
        self.write_status(status::calculate_with_progress);
    }

    fn old(&self) -> Vec<usize> {
        (0..self.sets.len()).filter(|at| Some(*at) != self.current).collect()
    }

    fn total(&self) -> i32 {
        total(self.sets.iter().map(|set| replicas(set)))
    }

    /// How many more pods `maxSurge` allows. Those that a shrunk set has not deleted yet still count.
    fn surge_capacity(&self) -> i32 {
        let pods = |set: &Arc<ReplicaSet>| replicas(set).max(set.status.as_ref().map_or(0, |it| it.replicas));
        (self.limits.max_total() - total(self.sets.iter().map(pods))).max(0)
    }

    /// Updates the revision, annotations and `minReadySeconds` of the current ReplicaSet, if it exists.
    fn sync_revision(&mut self) {
        let Some(current) = self.current else { return };
        let revision = self.next_revision();
        let mut set = ReplicaSet::clone(&self.sets[current]);
        let mut changed = revision::sync_revision(&self.deployment, &mut set, revision);
        let min_ready_seconds = self.deployment.spec.as_ref().and_then(|spec| spec.min_ready_seconds);
        if let Some(spec) = set.spec.as_mut().filter(|spec| spec.min_ready_seconds != min_ready_seconds) {
            spec.min_ready_seconds = min_ready_seconds;
            changed = true;
        }
        let number = revision::number(&set);
        let name = set.name().to_owned();
        if changed {
            self.update(current, set);
        }
        let status = status::found_set(&self.deployment, &name, self.now);
        self.set_revision(number, status);
    }

    fn next_revision(&self) -> i64 {
        let revisions = self.old().into_iter().map(|at| revision::number(&*self.sets[at]));
        revisions.max().unwrap_or(0).saturating_add(1)
    }

    /// Sets the Deployment's revision annotation, together with a new status if there is one.
    fn set_revision(&mut self, number: i64, status: Option<DeploymentStatus>) {
        let changed = revision::annotate(&mut self.deployment, revision::REVISION, &number.to_string());
        if changed || status.is_some() {
            self.put_status(status.unwrap_or_else(|| self.deployment.status.clone().unwrap_or_default()));
        }
    }

    /// Makes sure that the Deployment's template has a ReplicaSet.
    fn create_current(&mut self) {
        if self.current.is_some() {
            return;
        }
        let revision = self.next_revision();
        let mut set = revision::new_set(&self.deployment, revision);
        let surge_capacity = if self.recreates() { self.limits.replicas } else { self.surge_capacity() };
        let size = surge_capacity.clamp(0, self.limits.replicas);
        set.spec.get_or_insert_default().replicas = Some(size);
        let name = set.name().to_owned();
        self.actions.push(Action::Create(set.clone()));
        self.current = Some(self.sets.len());
        self.sets.push(Arc::new(set));
        let status = status::created_set(&self.deployment, &name, self.now);
        self.set_revision(revision, status);
    }

    fn recreates(&self) -> bool {
        self.deployment.spec.as_ref().is_some_and(recreates)
    }

    /// Whether `spec.replicas` has changed since the ReplicaSets were last scaled. Upstream: `isScalingEvent`.
    fn is_scaling_event(&self) -> bool {
        self.sets.iter().filter(|set| replicas(set) > 0).any(|set| {
            let annotated = annotations::get(&**set, revision::DESIRED_REPLICAS)
                .and_then(|text| text.parse::<i32>().ok());
            annotated.is_some_and(|annotated| annotated != self.limits.replicas)
        })
    }

    /// Scales the existing ReplicaSets to the new size without advancing the rollout.
    fn resize(&mut self) {
        let active: Vec<_> = (0..self.sets.len()).filter(|at| replicas(&self.sets[*at]) > 0).collect();
        let newest = self.current.or_else(|| self.sets.len().checked_sub(1));
        let only = match active[..] {
            [] => newest,
            [one] => Some(one),
            _ => None,
        };
        if let Some(only) = only {
            self.scale(only, self.limits.replicas);
        } else if self.current.is_some_and(|current| self.is_saturated(current)) {
            let current = self.current;
            for old in active.into_iter().filter(|at| Some(*at) != current) {
                self.scale(old, 0);
            }
        } else if !self.recreates() {
            let sets: Vec<_> = active.iter().map(|at| self.sets[*at].clone()).collect();
            for (at, size) in active.into_iter().zip(proportion::spread(&self.deployment, &sets, self.limits))
            {
                self.resize_one(at, size);
            }
        }
    }

    fn is_saturated(&self, at: usize) -> bool {
        let set = &self.sets[at];
        let annotated =
            annotations::get(&**set, revision::DESIRED_REPLICAS).and_then(|text| text.parse().ok());
        let desired = self.limits.replicas;
        replicas(set) == desired && annotated == Some(desired) && available(set) == desired
    }

    /// Sets a ReplicaSet's replicas. Returns true if they changed.
    fn scale(&mut self, at: usize, size: i32) -> bool {
        let changes = replicas(&self.sets[at]) != size;
        if changes {
            self.resize_one(at, size);
        }
        changes
    }

    fn resize_one(&mut self, at: usize, size: i32) {
        let mut set = ReplicaSet::clone(&self.sets[at]);
        let changes = replicas(&set) != size;
        set.spec.get_or_insert_default().replicas = Some(size);
        if revision::set_replica_annotations(&mut set, self.limits) || changes {
            self.update(at, set);
        }
    }

    /// Plans an update, merging it with one that is already planned for the same ReplicaSet.
    fn update(&mut self, at: usize, set: ReplicaSet) {
        let before = replicas(&self.sets[at]);
        let is_planned = |action: &Action| matches!(action, Action::Update { set: planned, .. } if planned.uid() == set.uid());
        // Only the current set can change twice.
        let planned = self
            .current
            .filter(|current| *current == at)
            .and_then(|_| self.actions.iter().position(is_planned));
        let from = match planned.map(|place| self.actions.remove(place)) {
            Some(Action::Update { from, .. }) => from,
            _ => before,
        };
        self.actions.push(Action::Update { set: set.clone(), from });
        self.sets[at] = Arc::new(set);
    }

    /// One step of a rolling update. Upstream: `rolloutRolling`.
    fn rolling_update(&mut self) {
        self.create_current();
        let current = self.current.expect("create_current sets it");
        let size = replicas(&self.sets[current]);
        let surge_capacity = self.surge_capacity();
        if self.scale(current, size.saturating_add(surge_capacity).min(self.limits.replicas)) {
            return;
        }
        if !self.scale_down_old(current) && status::is_complete(&self.deployment) {
            self.prune_old_revisions();
        }
    }

    /// Scales old ReplicaSets down: first by their unavailable pods, then as far as `maxUnavailable` allows. Returns
    /// true if any changed. Upstream: `reconcileOldReplicaSets`.
    fn scale_down_old(&mut self, current: usize) -> bool {
        let old: Vec<_> = self.old().into_iter().filter(|at| replicas(&self.sets[*at]) > 0).collect();
        let not_yet_available = replicas(&self.sets[current]) - retained_available(&self.sets[current]);
        let mut surplus = (self.total() - self.limits.min_available()).saturating_sub(not_yet_available);
        // A set that was scaled down and up again may still be deleting pods that its status counts.
        let is_unsure = self.sets.iter().any(|set| retained_available(set) > 0 && !is_observed(set));
        if old.is_empty() || surplus <= 0 || is_unsure {
            return false;
        }
        let mut sizes: Vec<_> = old.iter().map(|at| replicas(&self.sets[*at])).collect();
        for (size, at) in sizes.iter_mut().zip(&old) {
            let broken = (*size - available(&self.sets[*at])).clamp(0, surplus);
            *size -= broken;
            surplus -= broken;
        }
        let mut spare =
            total(self.sets.iter().map(|set| retained_available(set))) - self.limits.min_available();
        for size in &mut sizes {
            let fewer = (*size).min(spare.max(0));
            *size -= fewer;
            spare -= fewer;
        }
        old.into_iter().zip(sizes).filter(|(at, size)| self.scale(*at, *size)).count() > 0
    }

    /// One step of a Recreate rollout, in which all old pods end before a new one starts. Upstream: `rolloutRecreate`.
    fn recreate(&mut self, running: &HashMap<String, usize>) {
        let old = self.old();
        let scaled = old.iter().filter(|at| self.scale(**at, 0)).count() > 0;
        let still_there = old.iter().any(|at| {
            let set = &self.sets[*at];
            set.status.as_ref().is_some_and(|status| status.replicas > 0)
                || running.get(set.uid()).is_some_and(|pods| *pods > 0)
        });
        if scaled || still_there {
            return;
        }
        self.create_current();
        let current = self.current.expect("create_current sets it");
        self.scale(current, self.limits.replicas);
        if status::is_complete(&self.deployment) {
            self.prune_old_revisions();
        }
    }

    /// Deletes the oldest empty ReplicaSets beyond the history limit.
    fn prune_old_revisions(&mut self) {
        let limit = self.deployment.spec.as_ref().and_then(|spec| spec.revision_history_limit);
        let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok()) else { return };
        let mut old: Vec<_> = self.old().into_iter().map(|at| self.sets[at].clone()).collect();
        old.retain(|set| !set.is_terminating());
        old.sort_by_key(|set| revision::number(&**set));
        let surplus = old.len().saturating_sub(limit);
        let is_empty = |set: &ReplicaSet| {
            let status = set.status.clone().unwrap_or_default();
            replicas(set) == 0 && status.replicas == 0 && is_observed(set)
        };
        self.actions.extend(old.into_iter().take(surplus).filter(|set| is_empty(set)).map(Action::Delete));
    }

    fn write_status(&mut self, make: MakeStatus) {
        let status = make(&self.deployment, &self.sets, self.current, self.now);
        if self.deployment.status.as_ref().is_none_or(|known| *known != status) {
            self.put_status(status);
        }
    }

    fn put_status(&mut self, status: DeploymentStatus) {
        self.deployment.status = Some(status);
        self.actions.push(Action::Status(self.deployment.clone()));
    }
}
