//! Creating an object.

use std::sync::Arc;

use api::apply::Manager;
use api::{apply, defaults, validation};
use bytes::Bytes;
use serde_json::{Value, json};

use super::body::{self, Expected};
use super::{Answer, meta, parts};
use crate::admission::{Attributes, Operation, privileged};
use crate::auth::{User, check_escalation};
use crate::error::Error;
use crate::registry::{self, Call};
use crate::request::Request;
use crate::state::State;
use crate::storage::{Object, Write};
use crate::versions;

/// How often another suffix is tried when a generated name is taken.
const NAME_TRIES: usize = 8;

/// Creates the object in the body.
pub(super) async fn create(state: &Arc<State>, request: &Request) -> Result<Answer, Error> {
    let resource = &request.resource;
    let mut object = body::read(request, Expected::resource(resource))?;
    defaults::apply(resource, &mut object);
    meta::wipe(&mut object);
    meta::match_namespace(resource, request, &mut object)?;
    meta::dedup_owners(request, &mut object, false);
    parts::keep_apart(resource, "", &mut object, None);
    track(request, Expected::resource(resource), None, &mut object);
    Ok(Answer::Object { json: store_new(state, request, object).await?, created: true })
}

/// Notes in managedFields what the request changes.
pub(super) fn track(request: &Request, of: Expected<'_>, old: Option<&Value>, new: &mut Value) {
    let (api_version, now) = (of.api_version(), meta::now());
    apply::track_update(of.schema, old, new, &manager(request, &api_version, &now));
}

/// Admits, validates and stores a new object, however it came about. Answers it in the request's version.
pub(super) async fn store_new(
    state: &Arc<State>,
    request: &Request,
    mut object: Value,
) -> Result<Bytes, Error> {
    let name = meta::text(&object, "name").to_owned();
    let attributes = attributes(request, Operation::Create, &name);
    check_defined(state, request, &name)?;
    state.admission.mutate(state, &attributes, &mut object, None).await?;
    meta::dedup_owners(request, &mut object, true);
    let has_prefix = !meta::text(&object, "generateName").is_empty();
    let mut tries = 1;
    loop {
        let result = attempt(state, request, object.clone()).await;
        match result {
            Err(Error::AlreadyExists { .. }) if has_prefix && name.is_empty() && tries < NAME_TRIES => {
                tries += 1;
            }
            Err(taken @ Error::AlreadyExists { .. }) if has_prefix => return Err(taken.for_want_of_names()),
            result => return result,
        }
    }
}

async fn attempt(state: &Arc<State>, request: &Request, mut object: Value) -> Result<Bytes, Error> {
    let resource = &request.resource;
    let dry_run = request.options.dry_run;
    meta::fill(&mut object);
    check_escalation(state, &request.user, resource, &object, None).await?;
    match resource.builtin_kind() {
        "CertificateSigningRequest" => name_requester(&request.user, &mut object),
        "LimitRange" if meta::text(&object, "name").is_empty() => {
            meta::of(&mut object).insert("name".to_owned(), uuid::Uuid::new_v4().to_string().into());
        }
        _ => {}
    }
    if resource.strategy.has_generation {
        meta::of(&mut object).insert("generation".to_owned(), 1.into());
    }
    let claim = match registry::hook(resource) {
        Some(hook) => hook.create(state, Call { resource, subresource: "", dry_run }, &mut object).await?,
        None => registry::Claim::none(),
    };
    let result = check_and_put(state, request, object).await;
    claim.settle(result.as_ref().map(|_| !dry_run)).await;
    result
}

/// A signing request says who made it, whatever the writer says.
fn name_requester(user: &User, object: &mut Value) {
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return };
    for (field, value, is_empty) in [
        ("username", json!(user.name), user.name.is_empty()),
        ("uid", json!(user.uid), user.uid.is_empty()),
        ("groups", json!(user.groups), user.groups.is_empty()),
        ("extra", json!(user.extra), user.extra.is_empty()),
    ] {
        if is_empty {
            spec.remove(field);
        } else {
            spec.insert(field.to_owned(), value);
        }
    }
}

/// A job that got its labels from its template gets those that the server adds there as well.
fn shares_labels(job: &Value) -> bool {
    let labels = &job["metadata"]["labels"];
    !labels.is_null() && *labels == job["spec"]["template"]["metadata"]["labels"]
}

async fn check_and_put(state: &Arc<State>, request: &Request, mut object: Value) -> Result<Bytes, Error> {
    let resource = &request.resource;
    defaults::drop_disabled(&resource.schema, &mut object);
    let shares = resource.builtin_kind() == "Job" && request.lacks_labels() && shares_labels(&object);
    (resource.strategy.prepare)("", &mut object, None);
    if shares {
        object["metadata"]["labels"] = object["spec"]["template"]["metadata"]["labels"].clone();
    }
    if resource.builtin_kind() == "Pod" {
        let outdated = api::resource::app_armor::fill_in(&mut object);
        outdated.into_iter().for_each(|warning| request.warnings.add(warning));
    }
    let mut faults = request.check(&mut object, |object| validation::validate(resource, "", object, None));
    let warn = &mut |warning| request.warnings.add(warning);
    faults.extend(validation::custom::check(resource, "", &object, None, warn));
    faults.extend(privileged::faults(state, resource, "", &object));
    if !faults.is_empty() {
        // As upstream, by the group that the kind is stored in.
        return Err(Error::invalid(&state.served.stored(resource), meta::text(&object, "name"), faults));
    }
    (resource.strategy.warnings)(&object, None).into_iter().for_each(|warning| request.warnings.add(warning));
    // What the server has set may have defaults in turn.
    defaults::apply(resource, &mut object);
    let name = meta::text(&object, "name").to_owned();
    let attributes = attributes(request, Operation::Create, &name);
    state.admission.validate(state, &attributes, &object, None).await?;
    let stored = state.served.stored(resource);
    let object = versions::store(state, resource, object).await?;
    let exists = |old: &Object| {
        let is_going = !old.value()["metadata"]["deletionTimestamp"].is_null();
        let taken = Error::AlreadyExists { on: (&**resource).into(), name: name.clone() };
        if is_going { taken.being_deleted() } else { taken }
    };
    // Once more: the definition may have been deleted while webhooks were asked.
    check_defined(state, request, &name)?;
    if request.options.dry_run {
        return match state.store.get(&stored, meta::text(&object, "namespace"), &name).await? {
            Some(old) => Err(exists(&old)),
            // Upstream gives back even a resourceVersion.
            None => {
                let object = versions::read(state, resource, object).await?;
                Ok(serde_json::to_vec(&object).expect("memory takes every value").into())
            }
        };
    }
    if !matches!(meta::text(&object, "resourceVersion"), "" | "0") && request.name.is_empty() {
        return Err(Error::Opaque("resourceVersion should not be set on objects to be created".to_owned()));
    }
    match state.admission.commit(state, &attributes, &stored, &object, None).await? {
        Write::Done(object) => Ok(versions::serve(state, resource, Arc::new(object)).await?.json()),
        Write::Stale(Some(old)) => Err(exists(&old)),
        Write::Stale(None) => {
            Err(Error::Unavailable("the store refused to create an object that it does not have".to_owned()))
        }
    }
}

fn check_defined(state: &State, request: &Request, name: &str) -> Result<(), Error> {
    if state.served.is_terminating(&request.resource) {
        let why = "create not allowed while custom resource definition is terminating";
        return Err(Error::forbidden(&*request.resource, name, why));
    }
    Ok(())
}

/// A write as admission sees it.
pub(super) fn attributes<'a>(request: &'a Request, operation: Operation, name: &'a str) -> Attributes<'a> {
    let is_namespace = request.resource.builtin_kind() == "Namespace";
    Attributes {
        resource: &request.resource,
        subresource: &request.subresource,
        operation,
        namespace: if is_namespace { name } else { &request.namespace },
        name,
        user: &request.user,
        dry_run: request.options.dry_run,
        options: &request.options,
        warnings: &request.warnings,
    }
}

/// Who writes, for managedFields.
pub(super) fn manager<'a>(request: &'a Request, api_version: &'a str, now: &'a str) -> Manager<'a> {
    Manager {
        name: &request.options.field_manager,
        api_version,
        subresource: &request.subresource,
        time: now,
    }
}
