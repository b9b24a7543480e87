//! Deletion: preconditions, propagation policies, grace periods and finalizers.

use client::{Error, Raw, Target};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::DeleteOptions;
use serde_json::Value;

use super::{Actor, Server, precondition, resource, success};
use crate::clock::Clock;
use crate::object::{Fields, set};

impl Server {
    pub(crate) fn delete(
        &mut self,
        actor: Actor,
        target: &Target,
        options: &DeleteOptions,
    ) -> Result<Raw, Error> {
        let old = self.get(target)?;
        if let Some(expected) = &options.preconditions {
            precondition(&old.value, "uid", expected.uid.as_deref())?;
            precondition(&old.value, "resourceVersion", expected.resource_version.as_deref())?;
        }
        let new = marked(&old.value, options, self.clock);
        if new == old.value {
            return Ok(old.json.clone());
        }
        let change = match is_free(&new) {
            true if new.kind() == "Pod" => self.store.remove(new),
            true => self.store.remove(old.value.clone()),
            false => self.store.put(new),
        };
        let json = self.check(actor, &change, Some(options));
        Ok(if change.is_removal && !resource(target).returns_deleted() { success() } else { json })
    }
}

/// Whether the object was deleted and nothing holds it any longer.
pub(super) fn is_free(object: &Value) -> bool {
    object.is_terminating()
        && object.meta("deletionGracePeriodSeconds").number() == 0
        && object.meta("finalizers").items().is_empty()
        && object.spec("finalizers").items().is_empty()
}

fn marked(old: &Value, options: &DeleteOptions, clock: Clock) -> Value {
    let mut new = old.clone();
    let is_running = old.kind() == "Pod" && !old.spec("nodeName").is_null() && !old.is_finished();
    let grace = match (old.meta("deletionGracePeriodSeconds").as_i64(), options.grace_period_seconds) {
        (Some(0), _) => None,
        (Some(known), Some(requested)) if requested < known => Some(requested),
        (Some(_), _) => return new,
        (None, requested) if is_running => requested.or(old.spec("terminationGracePeriodSeconds").as_i64()),
        (None, _) => Some(0),
    };
    let metadata = &mut new["metadata"];
    if let Some(grace) = grace {
        metadata["deletionTimestamp"] = clock.time_in(grace);
        metadata["deletionGracePeriodSeconds"] = grace.into();
    }
    if let Some(generation) = old.meta("generation").as_i64().filter(|_| !old.is_terminating()) {
        metadata["generation"] = (generation + 1).into();
    }
    let default = (old.kind() == "Job" && !old.is_terminating()).then_some("Orphan");
    if old.kind() == "Namespace" {
        new["status"]["phase"] = "Terminating".into();
    } else if let Some(policy) = options.propagation_policy.as_deref().or(default) {
        let mut finalizers = old.meta("finalizers").items().to_vec();
        finalizers.retain(|one| one != "orphan" && one != "foregroundDeletion");
        finalizers.extend((policy == "Orphan").then(|| "orphan".into()));
        finalizers.extend((policy == "Foreground").then(|| "foregroundDeletion".into()));
        set(metadata, "finalizers", finalizers.into());
    }
    new
}
