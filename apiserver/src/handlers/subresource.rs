//! Dispatches subresource requests, and implements `pods/binding`.

use api::json::JsonExt;
use api::{Cause, FieldError, Resource, schema, validation};
use bytes::Bytes;
use process::features::Feature;
use serde_json::{Value, json};

use super::body::{self, Expected};
use super::create::attributes;
use super::{Handlers, Reply, eviction, preconditions, read, scale, token, update};
use crate::admission::Operation;
use crate::clock;
use crate::error::{Error, GroupResource, aggregate};
use crate::offload;
use crate::registry::meta;
use crate::request::{Request, Verb};
use crate::storage::Write;

/// Subresources that read and write the parent object. `registry::subresources` limits what each may change.
const PARENT_SUBRESOURCES: [&str; 6] =
    ["status", "scale", "finalize", "approval", "ephemeralcontainers", "resize"];

/// Serves a subresource that is not a stream.
pub(super) async fn run(handlers: &Handlers, request: &Request) -> Result<Reply, Error> {
    match (request.subresource.as_str(), request.verb) {
        ("binding", _) => bind(handlers, request, &request.name).await,
        ("eviction", _) => eviction::evict(handlers, request).await,
        ("token", _) => token::create(handlers, request).await,
        ("scale", Verb::Get) => match read::get(&handlers.scheme, &handlers.caches, request).await? {
            Reply::Object { json, .. } => {
                offload::charge(json.len()).await;
                scale::view_json(&request.resource, &request.resource.schema.scale_paths(), &json)
                    .map(Reply::object)
            }
            other => Ok(other),
        },
        (part, _) if !PARENT_SUBRESOURCES.contains(&part) => {
            Err(Error::BadRequest("streams need HTTP: use the REST API".to_owned()))
        }
        (_, Verb::Get) => read::get(&handlers.scheme, &handlers.caches, request).await,
        (_, Verb::Update) => update::replace(handlers, request).await,
        (_, Verb::Patch) => update::patch(handlers, request).await,
        _ => Err(Error::MethodNotAllowed),
    }
}

/// Reads a body that is not of the resource's own kind.
pub(super) fn read_as(request: &Request, group: &str, version: &str, kind: &str) -> Result<Value, Error> {
    let schema = schema::builtin(group, version, kind)
        .ok_or_else(|| Error::internal(format!("{kind} has no schema")))?;
    let mut object = body::read(request, Expected { group, version, kind, schema: &schema })?;
    api::defaults::apply_to(&schema, &mut object);
    meta::match_namespace(&request.resource, request, &mut object)?;
    meta::dedup_owners(request, &mut object, false);
    Ok(object)
}

/// A 201 response with a `Success` status.
pub(super) fn success() -> Reply {
    let status = br#"{"kind":"Status","apiVersion":"v1","metadata":{},"status":"Success","code":201}"#;
    Reply::Object { json: Bytes::from_static(status), created: true, source: None }
}

/// POST of a `Binding`: assigns a pod to a node. `name` is empty for the old path `/bindings`.
pub(super) async fn bind(handlers: &Handlers, request: &Request, name: &str) -> Result<Reply, Error> {
    let binding = read_as(request, "", "v1", "Binding")?;
    let pod = meta::text(&binding, "name");
    if !name.is_empty() && name != pod {
        return Err(Error::BadRequest("name in URL does not match name in Binding object".to_owned()));
    }
    let node = target_node(&binding["target"])?;
    if pod.is_empty() {
        return Err(Error::BadRequest("Name parameter required.".to_owned()));
    }
    let errors = validation::path_segment(pod);
    if !errors.is_empty() {
        return Err(Error::BadRequest(format!("Name parameter invalid: {pod:?}: {}", errors.join(";"))));
    }
    let attributes = attributes(request, Operation::Create, pod);
    let mut admitted = binding.clone();
    handlers.admission.mutate(&attributes, &mut admitted).await?;
    check_valid(validation::binding_metadata(&admitted))?;
    handlers.admission.validate(&attributes, &admitted).await?;

    let pods = api::resource::find("", "v1", "pods").expect("pods are built in");
    let reject = |why: String| Err(Error::conflict(GroupResource::new("", "pods/binding"), pod, why));
    let assign = |object: &mut Value| {
        let uid = meta::text(&binding, "uid");
        let own = meta::text(object, "uid");
        if !uid.is_empty() && uid != own {
            return Err(preconditions::uid_conflict(&handlers.store, request, pods, pod, uid, own));
        }
        if !object["metadata"]["deletionTimestamp"].is_null() {
            return reject(format!("pod {pod} is being deleted, cannot be assigned to a host"));
        }
        if let Some(other) = object["spec"]["nodeName"].as_str().filter(|node| !node.is_empty()) {
            return reject(format!("pod {pod} is already assigned to node {other:?}"));
        }
        if object["spec"]["schedulingGates"].as_array().is_some_and(|gates| !gates.is_empty()) {
            return reject(format!("pod {pod} has non-empty .spec.schedulingGates"));
        }
        merge_metadata(pods, object, &admitted)?;
        object["spec"]["nodeName"] = node.into();
        if Feature::ClearingNominatedNodeNameAfterBinding.is_enabled()
            && let Some(status) = object["status"].as_object_mut()
        {
            status.remove("nominatedNodeName");
        }
        set_condition(object, json!({"type": "PodScheduled", "status": "True"}));
        Ok(())
    };
    if request.options.dry_run {
        let current = handlers.store.get(pods, &request.namespace, pod).await?;
        assign(&mut current.ok_or_else(|| Error::not_found(&**pods, pod))?.value())?;
        return Ok(success());
    }
    // The cached pod saves a read. Only a write proves it current, so a rejection is left to the newest state.
    if let Some(cached) = handlers.caches.peek(pods, &request.namespace, pod) {
        offload::charge(cached.size()).await;
        let mut object = cached.value();
        if assign(&mut object).is_ok()
            && let Write::Done(_) = handlers.store.write(pods, object, cached.revision).await?
        {
            return Ok(success());
        }
    }
    let written = handlers.store.guaranteed_update(pods, &request.namespace, pod, &assign).await?;
    written.map(|_| success()).ok_or_else(|| Error::not_found(&**pods, pod))
}

/// Adds a binding's labels and annotations to its pod. Some annotations have rules of their own, and all share a limit.
fn merge_metadata(pods: &Resource, pod: &mut Value, binding: &Value) -> Result<(), Error> {
    let has_annotations = binding["metadata"]["annotations"].members().next().is_some();
    let old = has_annotations.then(|| pod.clone());
    for field in ["annotations", "labels"] {
        for (key, value) in binding["metadata"][field].members() {
            pod["metadata"][field][key] = value.clone();
        }
    }

    let Some(old) = old else { return Ok(()) };
    let mut errors = validation::validate(pods, "", pod, Some(&old));
    errors.retain(|error| error.field.starts_with("metadata.annotations"));
    check_valid(errors)
}

fn check_valid(errors: Vec<FieldError>) -> Result<(), Error> {
    if errors.is_empty() { Ok(()) } else { Err(Error::invalid_kind("", "Binding", "", errors)) }
}

fn target_node(target: &Value) -> Result<&str, Error> {
    let kind = target["kind"].str();
    let node = target["name"].str();
    let mut errors = Vec::new();
    if !matches!(kind, "" | "Node") {
        errors.push(FieldError::not_supported("target.kind", &target["kind"], &["Node", "<empty>"]));
    }
    if node.is_empty() {
        errors.push(FieldError::new(Cause::Required, "target.name", None, ""));
    } else {
        let invalid =
            |why: String| FieldError::new(Cause::Invalid, "target.name", Some(&target["name"]), &why);
        errors.extend(validation::dns_subdomain(node).into_iter().map(invalid));
    }
    aggregate(errors).map_or(Ok(node), |why| Err(Error::Opaque(why)))
}

/// Sets a condition of a pod; its time moves only if its status changes.
pub(super) fn set_condition(pod: &mut Value, mut condition: Value) {
    condition["lastProbeTime"] = Value::Null;
    condition["lastTransitionTime"] = clock::now().into();
    meta::set_condition(&mut pod["status"], condition);
}
