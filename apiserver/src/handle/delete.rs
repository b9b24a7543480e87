//! Deleting objects: at once, after a grace period, or when the last finalizer is gone.

use std::sync::Arc;

use api::{Cause, FieldError, Resource};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, Preconditions};
use serde_json::{Value, json};

use super::create::attributes;
use super::read::select;
use super::{Answer, meta};
use crate::admission::Operation;
use crate::custom;
use crate::error::{Error, Qualified};
use crate::registry;
use crate::request::Request;
use crate::state::State;
use crate::storage::{Object, Write};
use crate::versions;

/// How often a delete is tried that writes keep overtaking.
const TRIES: usize = 100;
const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";

/// What is to be done about an object.
#[derive(Debug, PartialEq)]
enum Verdict {
    /// It goes now.
    Remove,
    /// It stays for a while in this state.
    Mark(Value),
    /// Watchers see it in this state, then it goes.
    Pass(Value),
    /// It is going already and stays as it is.
    Pending,
}

/// DELETE of one object.
pub(super) async fn delete(state: &Arc<State>, request: &Request) -> Result<Answer, Error> {
    check_options(&request.options.delete)?;
    warn_of_orphans(request);
    let (last, gone) = remove(state, request, &request.name).await?;
    let resource = &request.resource;
    if !gone || resource.returns_deleted() {
        return Ok(Answer::object(versions::serve(state, resource, last).await?.json()));
    }
    let mut details =
        json!({"name": request.name, "kind": resource.plural, "uid": last.value()["metadata"]["uid"]});
    if !resource.group.is_empty() {
        details["group"] = resource.group.as_str().into();
    }
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details});
    Ok(Answer::value(&status, false))
}

/// DELETE of a collection: everything that a list with the same selectors shows.
pub(super) async fn delete_collection(state: &Arc<State>, request: &Request) -> Result<Answer, Error> {
    check_options(&request.options.delete)?;
    let list = select(state, request).await?;
    warn_of_orphans(request);
    for object in &list.objects {
        let one = Request { namespace: object.namespace.to_string(), ..request.for_object(&object.name) };
        match remove(state, &one, &object.name).await {
            Ok(_) | Err(Error::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Answer::List(list))
}

/// The pods of jobs stay unless told, which surprises people.
fn warn_of_orphans(request: &Request) {
    let options = &request.options.delete;
    if request.resource.builtin_kind() == "Job"
        && options.propagation_policy.is_none()
        && options.orphan_dependents.is_none()
    {
        let text = "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to \
                    remove them or set propagationPolicy=Orphan to suppress this warning";
        request.warnings.add(text.to_owned());
    }
}

/// Deletes one object as far as it may go now. Answers its last or present state, and whether it is gone.
pub(super) async fn remove(
    state: &Arc<State>,
    request: &Request,
    name: &str,
) -> Result<(Arc<Object>, bool), Error> {
    let resource = &request.resource;
    let stored = state.served.stored(resource);
    let absent = || Error::not_found(&**resource, name);
    let mut present = Arc::new(state.store.get(&stored, &request.namespace, name).await?.ok_or_else(absent)?);
    let mut options = request.options.delete.clone();
    for _ in 0..TRIES {
        let old = versions::read(state, resource, present.value()).await?;
        let verdict = judge(resource, &old, &options, Timestamp::now())?;
        let attributes = attributes(request, Operation::Delete, name);
        if !request.options.goes_with_kind {
            state.admission.mutate(state, &attributes, &mut Value::Null, Some(&old)).await?;
            state.admission.validate(state, &attributes, &Value::Null, Some(&old)).await?;
        }
        let dry_run = request.options.dry_run;
        let outcome = match verdict {
            Verdict::Pending => return Ok((present, false)),
            Verdict::Remove if dry_run => return Ok((present, true)),
            Verdict::Remove => {
                let gone = match state.store.delete(&stored, &present).await? {
                    Write::Done(object) => Arc::new(object),
                    Write::Stale(None) => present,
                    Write::Stale(Some(newest)) => {
                        present = Arc::new(newest);
                        continue;
                    }
                };
                after(state, resource, &old).await;
                return Ok((gone, true));
            }
            Verdict::Mark(marked) | Verdict::Pass(marked) if dry_run => {
                let marked = versions::store(state, resource, marked).await?;
                return Ok((Object::from_value(&marked, present.revision).map(Arc::new)?, false));
            }
            Verdict::Mark(marked) => {
                state
                    .store
                    .write(&stored, &versions::store(state, resource, marked).await?, present.revision)
                    .await?
            }
            Verdict::Pass(marked) => {
                match state
                    .store
                    .write(&stored, &versions::store(state, resource, marked).await?, present.revision)
                    .await?
                {
                    // The next round finds it at the end of its grace and removes it.
                    Write::Done(object) => {
                        // Another of that name may take its place meanwhile.
                        let uid = old["metadata"]["uid"].as_str().map(str::to_owned);
                        options.preconditions = Some(Preconditions { uid, resource_version: None });
                        Write::Stale(Some(object))
                    }
                    overtaken => overtaken,
                }
            }
        };
        match outcome {
            Write::Done(object) => return Ok((Arc::new(object), false)),
            Write::Stale(newest) => present = Arc::new(newest.ok_or_else(absent)?),
        }
    }
    Err(Error::conflict(&**resource, name, "the object is being changed all the time"))
}

/// What the hooks of the kind do about an object that is gone.
pub(super) async fn after(state: &Arc<State>, resource: &Resource, old: &Value) {
    if let Some(hook) = registry::hook(resource) {
        hook.deleted(state, old).await;
    }
}

/// Whether an update sets the object free: a delete waited for the finalizers, and the last one is gone.
pub(super) fn is_freed(resource: &Resource, new: &Value, old: &Value) -> bool {
    let metadata = &old["metadata"];
    !has_finalizers(resource, new)
        && !metadata["deletionTimestamp"].is_null()
        && metadata["deletionGracePeriodSeconds"].as_i64().unwrap_or_default() == 0
}

fn has_finalizers(resource: &Resource, object: &Value) -> bool {
    let some = |list: &Value| list.as_array().is_some_and(|list| !list.is_empty());
    some(&object["metadata"]["finalizers"]) || (is_namespace(resource) && some(&object["spec"]["finalizers"]))
}

fn is_namespace(resource: &Resource) -> bool {
    resource.builtin_kind() == "Namespace"
}

fn judge(
    resource: &Resource,
    old: &Value,
    options: &DeleteOptions,
    now: Timestamp,
) -> Result<Verdict, Error> {
    check_preconditions(resource, old, options)?;
    let name = meta::text(old, "name");
    if resource.builtin_kind() == "PriorityClass"
        && matches!(name, "system-node-critical" | "system-cluster-critical")
    {
        return Err(Error::forbidden(
            resource,
            name,
            "this is a system priority class and cannot be deleted",
        ));
    }
    let mut object = old.clone();
    let metadata = &old["metadata"];
    if is_namespace(resource) && has_finalizers(resource, old) {
        if !metadata["deletionTimestamp"].is_null() {
            return Ok(Verdict::Pending);
        }
        meta::of(&mut object).insert("deletionTimestamp".to_owned(), meta::time(now).into());
        object["status"]["phase"] = "Terminating".into();
        return Ok(Verdict::Mark(object));
    }
    if resource.builtin_kind() == "CustomResourceDefinition" && metadata["deletionTimestamp"].is_null() {
        custom::mark_deleted(&mut object, &meta::time(now));
        return Ok(Verdict::Mark(object));
    }
    let grace = match grace(resource, old, options, now) {
        Some(Grace::Pending) => return Ok(Verdict::Pending),
        Some(Grace::Seconds(seconds, until)) => Some((seconds, until)),
        None => None,
    };
    let finalizers = finalizers(resource, old, options);
    let waits = !finalizers.is_empty();
    set_list(&mut object, "finalizers", finalizers);
    let seconds = grace.map_or(0, |(seconds, _)| seconds);
    if !waits && grace.is_none() {
        return Ok(Verdict::Remove);
    }
    if metadata["deletionTimestamp"].is_null() {
        meta::bump_generation(&mut object);
    }
    let until = grace.map_or(now, |(_, until)| until);
    let known = metadata["deletionTimestamp"].as_str().and_then(|at| at.parse::<Timestamp>().ok());
    let until = known.filter(|known| *known < until).unwrap_or(until);
    let metadata = meta::of(&mut object);
    metadata.insert("deletionTimestamp".to_owned(), meta::time(until).into());
    metadata.insert("deletionGracePeriodSeconds".to_owned(), seconds.into());
    Ok(match () {
        () if object == *old => Verdict::Pending,
        () if waits || seconds > 0 => Verdict::Mark(object),
        () => Verdict::Pass(object),
    })
}

enum Grace {
    /// A delete with no longer grace is under way.
    Pending,
    /// The seconds, and when they end.
    Seconds(i64, Timestamp),
}

/// The grace period of a pod; other kinds have none, and a pod whose grace is over has none left.
fn grace(resource: &Resource, old: &Value, options: &DeleteOptions, now: Timestamp) -> Option<Grace> {
    if resource.builtin_kind() != "Pod" {
        return None;
    }
    let bounded = |seconds: i64| seconds.min(i32::MAX.into());
    let asked = options.grace_period_seconds.map(|seconds| if seconds < 0 { 1 } else { bounded(seconds) });
    let metadata = &old["metadata"];
    let Some(deleted) = metadata["deletionTimestamp"].as_str().and_then(|at| at.parse::<Timestamp>().ok())
    else {
        let own = || bounded(old["spec"]["terminationGracePeriodSeconds"].as_i64().unwrap_or_default());
        let seconds = if is_running(old) { asked.unwrap_or_else(own) } else { 0 };
        return Some(Grace::Seconds(seconds, now + SignedDuration::from_secs(seconds)));
    };
    let known = metadata["deletionGracePeriodSeconds"].as_i64().filter(|known| *known != 0)?;
    let Some(seconds) = asked.filter(|seconds| *seconds < known) else { return Some(Grace::Pending) };
    let until = deleted - SignedDuration::from_secs(known) + SignedDuration::from_secs(seconds);
    Some(if until < now { Grace::Seconds(seconds.min(1), now) } else { Grace::Seconds(seconds, until) })
}

fn is_running(pod: &Value) -> bool {
    let is_bound = pod["spec"]["nodeName"].as_str().is_some_and(|node| !node.is_empty());
    is_bound && !matches!(pod["status"]["phase"].as_str(), Some("Failed" | "Succeeded"))
}

/// The finalizers after the garbage collector's own are set as the options say.
fn finalizers(resource: &Resource, old: &Value, options: &DeleteOptions) -> Vec<Value> {
    let all = old["metadata"]["finalizers"].as_array().cloned().unwrap_or_default();
    if resource.builtin_kind() == "Event" {
        return all;
    }
    let has = |name: &str| all.iter().any(|finalizer| finalizer == name);
    let orphans_by_default = matches!(
        (resource.group.as_str(), resource.kind.as_str()),
        ("batch", "Job") | ("", "ReplicationController")
    );
    let (orphan, foreground) = match (options.orphan_dependents, options.propagation_policy.as_deref()) {
        (Some(orphan), _) => (orphan, false),
        (_, Some("Orphan")) => (true, false),
        (_, Some("Foreground")) => (false, true),
        (_, Some(_)) => (false, false),
        _ if has(ORPHAN) => (true, false),
        _ if has(FOREGROUND) => (false, true),
        _ => (orphans_by_default, false),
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

pub(super) fn check_preconditions(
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
            if matches!(resource.builtin_kind(), "Namespace" | "CustomResourceDefinition") {
                let text = format!(
                    "Precondition failed: {title} in precondition: {wanted}, {title} in object meta: {own}"
                );
                return Err(Error::conflict(resource, meta::text(old, "name"), text));
            }
            let text = format!(
                "the {title} in the precondition ({wanted}) does not match the {title} in record ({own}). The object might have been {why}"
            );
            let on = Qualified { group: resource.group.clone(), resource: resource.kind.clone() };
            return Err(Error::Conflict { on, name: meta::text(old, "name").to_owned(), why: text });
        }
    }
    Ok(())
}

pub(super) fn check_options(options: &DeleteOptions) -> Result<(), Error> {
    let mut faults = Vec::new();
    let mut fault = |cause, message: String| {
        faults.push(FieldError { cause, field: "propagationPolicy".to_owned(), message })
    };
    if let Some(policy) = options.propagation_policy.as_deref() {
        if options.orphan_dependents.is_some() {
            fault(
                Cause::Invalid,
                format!(
                    "Invalid value: {policy:?}: orphanDependents and deletionPropagation cannot be both set"
                ),
            );
        } else if !matches!(policy, "Foreground" | "Background" | "Orphan") {
            let known = "\"Foreground\", \"Background\", \"Orphan\", \"nil\"";
            fault(Cause::NotSupported, format!("Unsupported value: {policy:?}: supported values: {known}"));
        }
    }
    if let Some(dry_run) = options.dry_run.as_ref().filter(|list| list.iter().any(|value| value != "All")) {
        let list = serde_json::to_string(dry_run).unwrap_or_default();
        let message = format!("Unsupported value: {list}: supported values: \"All\"");
        faults.push(FieldError { cause: Cause::NotSupported, field: "dryRun".to_owned(), message });
    }
    if faults.is_empty() { Ok(()) } else { Err(Error::invalid_options("DeleteOptions", faults)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(kind: &str, object: &Value, options: Value, now: &str) -> Verdict {
        let resource = api::builtin().iter().find(|resource| resource.kind == kind).unwrap();
        judge(resource, object, &serde_json::from_value(options).unwrap(), now.parse().unwrap()).unwrap()
    }

    fn marked(verdict: Verdict) -> Value {
        let Verdict::Mark(object) = verdict else { panic!("{verdict:?}") };
        object["metadata"].clone()
    }

    #[test]
    fn a_running_pod_gets_its_grace_which_may_only_become_shorter() {
        let pod = json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n", "terminationGracePeriodSeconds": 30}});
        let first = marked(verdict("Pod", &pod, json!({}), "2026-01-01T00:00:00Z"));
        assert_eq!(first["deletionTimestamp"], "2026-01-01T00:00:30Z");
        assert_eq!(first["deletionGracePeriodSeconds"], 30);

        let going = json!({"metadata": first, "spec": pod["spec"]});
        assert_eq!(
            verdict("Pod", &going, json!({"gracePeriodSeconds": 60}), "2026-01-01T00:00:01Z"),
            Verdict::Pending
        );
        let sooner = marked(verdict("Pod", &going, json!({"gracePeriodSeconds": 5}), "2026-01-01T00:00:01Z"));
        assert_eq!(sooner["deletionTimestamp"], "2026-01-01T00:00:05Z");

        // The kubelet is done with it.
        assert!(matches!(
            verdict("Pod", &going, json!({"gracePeriodSeconds": 0}), "2026-01-01T00:00:02Z"),
            Verdict::Pass(_)
        ));
        let unscheduled = json!({"metadata": {"name": "p"}, "spec": {"terminationGracePeriodSeconds": 30}});
        assert!(matches!(verdict("Pod", &unscheduled, json!({}), "2026-01-01T00:00:00Z"), Verdict::Pass(_)));
    }

    #[test]
    fn finalizers_hold_an_object_and_the_policy_sets_those_of_the_garbage_collector() {
        let now = "2026-01-01T00:00:00Z";
        let plain = json!({"metadata": {"name": "a"}});
        assert_eq!(verdict("ConfigMap", &plain, json!({}), now), Verdict::Remove);
        let held = json!({"metadata": {"name": "a", "finalizers": ["example.com/own", "orphan"]}});
        for (options, finalizers) in [
            (json!({}), json!(["example.com/own", "orphan"])),
            (json!({"propagationPolicy": "Background"}), json!(["example.com/own"])),
            (json!({"propagationPolicy": "Foreground"}), json!(["example.com/own", "foregroundDeletion"])),
            (json!({"orphanDependents": false}), json!(["example.com/own"])),
        ] {
            let metadata = marked(verdict("Deployment", &held, options, now));
            assert_eq!(metadata["finalizers"], finalizers);
            assert_eq!(
                (&metadata["deletionTimestamp"], &metadata["deletionGracePeriodSeconds"]),
                (&json!(now), &json!(0))
            );
        }
        assert_eq!(marked(verdict("Job", &plain, json!({}), now))["finalizers"], json!(["orphan"]));
        assert_eq!(verdict("Job", &plain, json!({"propagationPolicy": "Background"}), now), Verdict::Remove);
    }
}
