//! Garbage collection invariants: no live object is deleted.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::DeleteOptions;
use serde_json::Value;

use super::CheckResult;
use crate::daemon::Component;
use crate::object::Fields;
use crate::server::{Actor, Change, Store};

pub(super) fn precondition(change: &Change, options: &DeleteOptions) -> CheckResult {
    let has_uid = options.preconditions.as_ref().is_some_and(|expected| expected.uid.is_some());
    require!(has_uid, "{} was deleted by name alone", change.new.value.title());
    Ok(())
}

/// A daemon deletes only what it manages, what has lost its owners, or what is in a terminating namespace.
pub(super) fn deletion(store: &Store, actor: Actor, change: &Change, options: &DeleteOptions) -> CheckResult {
    let object = &change.new.value;
    if matches!(actor, Actor::Daemon(Component::Scheduler, _)) {
        let outranks = |pod: &Value| {
            pod.status("nominatedNodeName") == object.spec("nodeName")
                && pod.spec("priority").number() > object.spec("priority").number()
        };
        require!(store.count_ever("Pod", outranks) > 0, "{} was preempted for nobody", object.title());
        return Ok(());
    }
    if matches!(actor, Actor::Hub(_)) {
        // The federation invariants check the hub's deletions.
        return Ok(());
    }
    // The garbage collector and the namespace controller name a policy; a workload's own controller does not.
    let is_managed = options.propagation_policy.is_none()
        && match object.kind() {
            "Pod" => !object.meta("generateName").is_null(),
            kind => matches!(kind, "ReplicaSet" | "ControllerRevision" | "EndpointSlice" | "Placement"),
        };
    let is_gone_or_deleting = |reference: &Value| {
        store.by_uid(&reference["uid"]).is_none_or(|owner| owner.has_finalizer("foregroundDeletion"))
    };
    let is_garbage = !object.owners().is_empty() && object.owners().iter().all(is_gone_or_deleting);
    let is_swept = store.get("Namespace", "", object.namespace()).is_some_and(Fields::is_terminating);
    require!(is_managed || is_garbage || is_swept, "{} was deleted while alive", object.title());
    Ok(())
}

/// A volume is not released while its claim exists.
pub(super) fn volume(store: &Store, change: &Change) -> CheckResult {
    let volume = &change.new.value;
    if volume.status("phase") == "Released" {
        let claim = store.by_uid(&volume.spec("claimRef")["uid"]);
        require!(claim.is_none(), "{} was released while its claim exists", volume.title());
    }
    Ok(())
}

/// A StatefulSet that reports the policy `Retain` as observed can be deleted without losing a claim.
pub(super) fn retention(store: &Store, change: &Change) -> CheckResult {
    let set = &change.new.value;
    if set.spec("persistentVolumeClaimRetentionPolicy")["whenDeleted"] == "Retain"
        && set.status("observedGeneration") == set.meta("generation")
    {
        for claim in store.all("PersistentVolumeClaim") {
            require!(!claim.is_owned_by(set), "{} still owns {}", set.title(), claim.title());
        }
    }
    Ok(())
}

/// By owner's UID, the dependents that it had when it was deleted with the policy `Orphan`.
#[derive(Default)]
pub(super) struct Orphans(BTreeMap<String, Vec<Value>>);

impl Orphans {
    /// No dependent may still refer to the owner when that is removed, since it would be collected next.
    pub(super) fn check(&mut self, store: &Store, actor: Actor, change: &Change) -> CheckResult {
        // A reference that the user adds again races with the owner's removal, as any new one does.
        if let Some(old) = change.old.as_ref().filter(|_| matches!(actor, Actor::User)) {
            for (owner, promised) in &mut self.0 {
                let refers = |object: &Value| object.owners().iter().any(|it| it["uid"] == *owner);
                if !refers(&old.value) && refers(&change.new.value) {
                    promised.retain(|uid| uid != old.value.meta("uid"));
                }
            }
        }
        let owner = &change.new.value;
        if !owner.has_finalizer("orphan") {
            return Ok(());
        }
        let dependents = || store.everything().filter(|one| one.is_owned_by(owner) && !one.is_terminating());
        let promised = self.0.entry(owner.uid().to_owned());
        let promised = promised.or_insert_with(|| dependents().map(|one| one.meta("uid").clone()).collect());
        for left in dependents().filter(|_| change.is_removal) {
            require!(
                !promised.contains(left.meta("uid")),
                "{} went without orphaning {}",
                owner.title(),
                left.title()
            );
        }
        Ok(())
    }
}
