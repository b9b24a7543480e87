//! Graceful deletion and finalizers (upstream's `rest.BeforeDelete`).

use api::{Cause, FieldError, Resource};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::DeleteOptions;
use serde_json::Value;

use super::meta;
use super::strategy::{GarbageCollection, strategy};
use crate::clock;
use crate::error::{Error, GroupResource};
use crate::request::query::check_dry_run;

const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";

/// What a delete does to an object.
#[derive(Debug, PartialEq)]
pub(crate) enum Deletion {
    /// Remove it from the store now.
    Remove,
    /// Store this state with a deletion timestamp; finalizers or the grace period keep the object.
    Mark(Value),
    /// Store this state so that watchers see it, then remove the object.
    MarkAndRemove(Value),
    /// The object is already terminating, and does not change.
    Pending,
}

/// Whether an update removes the last finalizer of a deleted object (upstream's `ShouldDeleteDuringUpdate`).
pub(crate) fn should_delete_during_update(resource: &Resource, new: &Value, old: &Value) -> bool {
    let metadata = &old["metadata"];
    !has_finalizers(resource, new)
        && !metadata["deletionTimestamp"].is_null()
        && metadata["deletionGracePeriodSeconds"].as_i64().unwrap_or_default() == 0
}

pub(super) fn has_finalizers(resource: &Resource, object: &Value) -> bool {
    let some = |list: &Value| list.as_array().is_some_and(|list| !list.is_empty());
    some(&object["metadata"]["finalizers"])
        || (strategy(resource).is_namespace && some(&object["spec"]["finalizers"]))
}

/// Decides what a delete does to the object.
pub(crate) fn plan_deletion(
    resource: &Resource,
    old: &Value,
    options: &DeleteOptions,
    now: Timestamp,
) -> Result<Deletion, Error> {
    check_preconditions(resource, old, options)?;
    let strategy = strategy(resource);
    if let Some(mut deletion) = (strategy.check_delete)(resource, old, now)? {
        if let Deletion::Mark(namespace) = &mut deletion
            && strategy.is_namespace
        {
            set_list(namespace, "finalizers", finalizers(resource, old, options));
        }
        return Ok(deletion);
    }
    let (mut object, metadata) = (old.clone(), &old["metadata"]);
    let grace = match (strategy.grace)(old, options, now) {
        Some(Grace::Pending) => return Ok(Deletion::Pending),
        Some(Grace::Seconds(seconds, until)) => Some((seconds, until)),
        None => None,
    };
    let finalizers = finalizers(resource, old, options);
    let waits = !finalizers.is_empty();
    set_list(&mut object, "finalizers", finalizers);
    let seconds = grace.map_or(0, |(seconds, _)| seconds);
    if !waits && grace.is_none() {
        return Ok(Deletion::Remove);
    }
    if metadata["deletionTimestamp"].is_null() {
        meta::bump_generation(&mut object);
    }
    let until = grace.map_or(now, |(_, until)| until);
    let known = metadata["deletionTimestamp"].as_str().and_then(api::time::parse);
    let until = known.filter(|known| *known < until).unwrap_or(until);
    let metadata = meta::of(&mut object);
    metadata.insert("deletionTimestamp".to_owned(), clock::format(until).into());
    metadata.insert("deletionGracePeriodSeconds".to_owned(), seconds.into());
    Ok(match () {
        () if object == *old => Deletion::Pending,
        () if waits || seconds > 0 => Deletion::Mark(object),
        () => Deletion::MarkAndRemove(object),
    })
}

/// The grace period that a delete results in.
pub(super) enum Grace {
    /// A deletion with the same or a shorter grace period is in progress.
    Pending,
    /// The grace period, and the deletion timestamp.
    Seconds(i64, Timestamp),
}

/// The finalizers after the garbage collector's own are set as the options say.
fn finalizers(resource: &Resource, old: &Value, options: &DeleteOptions) -> Vec<Value> {
    let all = old["metadata"]["finalizers"].as_array().cloned().unwrap_or_default();
    let policy = strategy(resource).garbage_collection;
    if policy == GarbageCollection::Unsupported {
        return all;
    }
    let has = |name: &str| all.iter().any(|finalizer| finalizer == name);
    let (orphan, foreground) = match (options.orphan_dependents, options.propagation_policy.as_deref()) {
        (Some(orphan), _) => (orphan, false),
        (_, Some("Orphan")) => (true, false),
        (_, Some("Foreground")) => (false, true),
        (_, Some(_)) => (false, false),
        _ if has(ORPHAN) => (true, false),
        _ if has(FOREGROUND) => (false, true),
        _ => (policy == GarbageCollection::OrphanDependents, false),
    };
    let mut kept: Vec<_> =
        all.into_iter().filter(|finalizer| finalizer != ORPHAN && finalizer != FOREGROUND).collect();
    kept.extend(orphan.then(|| ORPHAN.into()));
    kept.extend(foreground.then(|| FOREGROUND.into()));
    kept
}

fn set_list(object: &mut Value, field: &str, list: Vec<Value>) {
    let metadata = meta::of(object);
    if list.is_empty() {
        metadata.remove(field);
    } else {
        metadata.insert(field.to_owned(), list.into());
    }
}

pub(crate) fn check_preconditions(
    resource: &Resource,
    old: &Value,
    options: &DeleteOptions,
) -> Result<(), Error> {
    let Some(conditions) = &options.preconditions else { return Ok(()) };
    let checks = [
        ("UID", "uid", &conditions.uid, "deleted and then recreated"),
        ("ResourceVersion", "resourceVersion", &conditions.resource_version, "modified"),
    ];
    for (title, field, wanted, why) in checks {
        let own = meta::text(old, field);
        if let Some(wanted) = wanted.as_deref().filter(|wanted| *wanted != own) {
            if strategy(resource).has_storage_preconditions {
                let text = format!(
                    "Precondition failed: {title} in precondition: {wanted}, {title} in object meta: {own}"
                );
                return Err(Error::conflict(resource, meta::text(old, "name"), text));
            }
            let text = format!(
                "the {title} in the precondition ({wanted}) does not match the {title} in record ({own}). The object might have been {why}"
            );
            let on = GroupResource::new(&resource.group, &resource.kind);
            return Err(Error::Conflict { on, name: meta::text(old, "name").to_owned(), why: text });
        }
    }
    Ok(())
}

pub(crate) fn check_options(options: &DeleteOptions) -> Result<(), Error> {
    let mut errors = Vec::new();
    let policy_error = |cause, message| FieldError { cause, field: "propagationPolicy".to_owned(), message };
    if let Some(policy) = options.propagation_policy.as_deref() {
        if options.orphan_dependents.is_some() {
            let why = "orphanDependents and deletionPropagation cannot be both set";
            errors.push(policy_error(Cause::Invalid, format!("Invalid value: {policy:?}: {why}")));
        } else if !matches!(policy, "Foreground" | "Background" | "Orphan") {
            let known = r#"supported values: "Foreground", "Background", "Orphan", "nil""#;
            errors.push(policy_error(Cause::NotSupported, format!("Unsupported value: {policy:?}: {known}")));
        }
    }
    errors.extend(options.dry_run.as_deref().and_then(check_dry_run));
    if errors.is_empty() { Ok(()) } else { Err(Error::invalid_options("DeleteOptions", errors)) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn deletion(kind: &str, object: &Value, options: Value, now: &str) -> Deletion {
        let resource = api::builtin().iter().find(|resource| resource.kind == kind).unwrap();
        plan_deletion(resource, object, &serde_json::from_value(options).unwrap(), now.parse().unwrap())
            .unwrap()
    }

    fn marked(deletion: Deletion) -> Value {
        let Deletion::Mark(object) = deletion else { panic!("{deletion:?}") };
        object["metadata"].clone()
    }

    #[test]
    fn a_running_pod_gets_its_grace_which_may_only_become_shorter() {
        let pod = json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n", "terminationGracePeriodSeconds": 30}});
        let first = marked(deletion("Pod", &pod, json!({}), "2026-01-01T00:00:00Z"));
        assert_eq!(first["deletionTimestamp"], "2026-01-01T00:00:30Z");
        assert_eq!(first["deletionGracePeriodSeconds"], 30);

        let terminating = json!({"metadata": first, "spec": pod["spec"]});
        assert_eq!(
            deletion("Pod", &terminating, json!({"gracePeriodSeconds": 60}), "2026-01-01T00:00:01Z"),
            Deletion::Pending
        );
        let sooner =
            marked(deletion("Pod", &terminating, json!({"gracePeriodSeconds": 5}), "2026-01-01T00:00:01Z"));
        assert_eq!(sooner["deletionTimestamp"], "2026-01-01T00:00:05Z");

        // The kubelet is done with it.
        assert!(matches!(
            deletion("Pod", &terminating, json!({"gracePeriodSeconds": 0}), "2026-01-01T00:00:02Z"),
            Deletion::MarkAndRemove(_)
        ));
        let unscheduled = json!({"metadata": {"name": "p"}, "spec": {"terminationGracePeriodSeconds": 30}});
        assert!(matches!(
            deletion("Pod", &unscheduled, json!({}), "2026-01-01T00:00:00Z"),
            Deletion::MarkAndRemove(_)
        ));
    }

    #[test]
    fn finalizers_hold_an_object_and_the_policy_sets_those_of_the_garbage_collector() {
        let now = "2026-01-01T00:00:00Z";
        let plain = json!({"metadata": {"name": "a"}});
        assert_eq!(deletion("ConfigMap", &plain, json!({}), now), Deletion::Remove);
        let held = json!({"metadata": {"name": "a", "finalizers": ["example.com/own", "orphan"]}});
        for (options, finalizers) in [
            (json!({}), json!(["example.com/own", "orphan"])),
            (json!({"propagationPolicy": "Background"}), json!(["example.com/own"])),
            (json!({"propagationPolicy": "Foreground"}), json!(["example.com/own", "foregroundDeletion"])),
            (json!({"orphanDependents": false}), json!(["example.com/own"])),
        ] {
            let metadata = marked(deletion("Deployment", &held, options, now));
            assert_eq!(metadata["finalizers"], finalizers);
            assert_eq!(
                (&metadata["deletionTimestamp"], &metadata["deletionGracePeriodSeconds"]),
                (&json!(now), &json!(0))
            );
        }
        assert_eq!(marked(deletion("Job", &plain, json!({}), now))["finalizers"], json!(["orphan"]));
        assert_eq!(
            deletion("Job", &plain, json!({"propagationPolicy": "Background"}), now),
            Deletion::Remove
        );
    }

    #[test]
    fn a_namespace_takes_a_propagation_policy() {
        let namespace = json!({"metadata": {"name": "a"}, "spec": {"finalizers": ["kubernetes"]}});
        for (policy, finalizers) in [
            ("Orphan", json!(["orphan"])),
            ("Foreground", json!(["foregroundDeletion"])),
            ("Background", Value::Null),
        ] {
            let options = json!({"propagationPolicy": policy});
            let metadata = marked(deletion("Namespace", &namespace, options, "2026-01-01T00:00:00Z"));
            assert_eq!(metadata["finalizers"], finalizers);
        }
    }
}
