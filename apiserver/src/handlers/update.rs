//! The update and patch handlers (upstream's `Store.Update` and `GuaranteedUpdate`).
//!
//! The new object is computed from the current one, checked, and stored if that is still current; otherwise all is
//! retried. The first attempt starts from the watch cache, so a request costs one round trip to the store. An error
//! based on a cached object is retried once with the live one.

use std::sync::Arc;

use api::unknown::UnknownFields;
use api::{apply, defaults, validation};
use bytes::Bytes;
use serde_json::Value;

use super::body::{self, Expected};
use super::change::{self, Change};
use super::create::{attributes, manager, store_new, track_managed_fields};
use super::preconditions::{check_versions, version_conflict};
use super::{Handlers, Reply, scale};
use crate::admission::{Attributes, Operation};
use crate::clock;
use crate::error::Error;
use crate::offload;
use crate::registry::{self, bounds, deletion, meta, subresources};
use crate::request::{Access, Request};
use crate::scheme::versions::{self, OwnerVersions, unlisted};
use crate::storage::{Object, Write, is_custom};

/// Attempts of an update that conflicts with other writes.
const MAX_ATTEMPTS: usize = 100;

/// Serves a PUT.
pub(super) async fn replace(handlers: &Handlers, request: &Request) -> Result<Reply, Error> {
    change(handlers, request, &mut change::read(request)?).await
}

/// Serves a PATCH.
pub(super) async fn patch(handlers: &Handlers, request: &Request) -> Result<Reply, Error> {
    let parsed = change::read(request);
    // For a missing object, upstream returns 404 before it reports a malformed patch.
    let needs_object = request.content_type != "application/apply-patch+yaml";
    if needs_object && matches!(parsed, Err(Error::BadRequest(_))) {
        let stored = handlers.scheme.stored(&request.resource);
        if handlers.store.get(&stored, &request.namespace, &request.name).await?.is_none() {
            return Err(Error::not_found(&*request.resource, &request.name));
        }
    }
    change(handlers, request, &mut parsed?).await
}

/// Applies a change, retrying on conflicts. Returns the stored object.
async fn change(handlers: &Handlers, request: &Request, change: &mut Change) -> Result<Reply, Error> {
    let stored = handlers.scheme.stored(&request.resource);
    // Only a write would show that the cache is behind.
    let mut is_live = request.options.dry_run;
    let mut current = match is_live {
        true => handlers.store.get(&stored, &request.namespace, &request.name).await?.map(Arc::new),
        false => handlers.caches.get_or_live(&stored, &request.namespace, &request.name).await?,
    };
    for _ in 0..MAX_ATTEMPTS {
        match attempt(handlers, request, change, current.clone()).await {
            Ok(Attempt::Done(json, created)) => {
                let is_scale = request.subresource == "scale";
                let paths = || request.resource.schema.scale_paths();
                let json =
                    if is_scale { scale::view_json(&request.resource, &paths(), &json)? } else { json };
                return Ok(Reply::Object { json, created, source: None });
            }
            Ok(Attempt::Conflict(live)) => (current, is_live) = (live, true),
            // The newer object may be this very write, and a patch must not be applied twice.
            Err(error) if error.is_uncertain() => return Err(error),
            Err(error) if is_live && !matches!(error, Error::AlreadyExists { .. }) => return Err(error),
            Err(error) => {
                let live = handlers.store.get(&stored, &request.namespace, &request.name).await?;
                let revision = |object: Option<&Object>| object.map(|object| object.revision);
                if revision(live.as_ref()) == revision(current.as_deref()) {
                    return Err(error);
                }
                (current, is_live) = (live.map(Arc::new), true);
            }
        }
        if change.is_single_use() {
            offload::charge(request.body.len()).await;
            *change = change::read(request)?;
        }
    }
    Err(version_conflict(&request.resource, &request.name))
}

enum Attempt {
    /// The object's new JSON, and whether it was created.
    Done(Bytes, bool),
    /// Another write came first; this is the live object.
    Conflict(Option<Arc<Object>>),
}

async fn attempt(
    handlers: &Handlers,
    request: &Request,
    change: &mut Change,
    current: Option<Arc<Object>>,
) -> Result<Attempt, Error> {
    let resource = &request.resource;
    let Some(current) = current else {
        return Ok(Attempt::Done(create_on_update(handlers, request, change).await?, true));
    };
    offload::charge(current.size()).await;
    let mut old = versions::serve_value(&handlers.scheme, resource, &current).await?;
    let unknown = UnknownFields::take(&resource.schema, &mut old);
    // The finalizers of a terminating object must be removable.
    if let Some(version) = unlisted::version(&handlers.scheme, resource, &current)
        && old["metadata"]["deletionTimestamp"].is_null()
    {
        let retained = change::retained(request, change, &old)?;
        unlisted::check_lossless(&handlers.scheme, resource, &request.name, &version, retained)?;
    }

    let owners = OwnerVersions::new(&handlers.scheme, resource, current.size() + request.body.len());
    let mut new = change::compute(request, change, Some(&old), &owners).await?;
    meta::match_namespace(resource, request, &mut new)?;
    meta::match_name(request, &new)?;
    // As upstream, these subresources track ownership before other fields are reset.
    let tracks_all = matches!(request.subresource.as_str(), "resize" | "ephemeralcontainers");
    if !tracks_all {
        subresources::reset_fields(resource, &request.subresource, &mut new, Some(&old));
    }
    if !matches!(change, Change::Apply(..)) && request.subresource != "scale" {
        let api_version = resource.api_version();
        let now = clock::now();
        let manager = manager(request, &api_version, &now);
        apply::track_update_across_versions(&resource.schema, Some(&old), &mut new, &manager, &owners).await;
        versions::drop_incompatible_managed_fields(&handlers.scheme, resource, &mut new);
    }
    if tracks_all {
        subresources::reset_fields(resource, &request.subresource, &mut new, Some(&old));
    }

    bounds::check(&new, Some(&old))?;
    let attributes = attributes(request, Operation::Update, &request.name);
    if request.subresource == "scale" {
        let [mut wanted, before] = [&new, &old].map(|object| scale::admitted(resource, object));
        handlers.admission.mutate(&Attributes { old: Some(&before), ..attributes }, &mut wanted).await?;
        scale::take_replicas(resource, &mut new, &wanted);
    } else {
        handlers.admission.mutate(&Attributes { old: Some(&old), ..attributes }, &mut new).await?;
        body::check_admitted(resource, &new)?;
    }
    bounds::check(&new, Some(&old))?;
    meta::dedup_owners(request, &mut new, true);
    check_versions(&handlers.store, request, &mut new, &old)?;
    let transaction = handlers.registry.begin(request, &mut new, Some(&old)).await?;
    let result = check_and_put(handlers, request, new, old, unknown, &current).await;
    transaction
        .finish(result.as_ref().map(|tried| matches!(tried, Attempt::Done(..)) && !request.options.dry_run))
        .await;
    result
}

/// Validates and stores `new`. `replaced` is the `current` object as a reader gets it, without its `unknown` fields.
async fn check_and_put(
    handlers: &Handlers,
    request: &Request,
    mut new: Value,
    replaced: Value,
    unknown: Option<UnknownFields>,
    current: &Arc<Object>,
) -> Result<Attempt, Error> {
    let old = &replaced;
    let (resource, subresource) = (&request.resource, request.subresource.as_str());
    meta::keep_system_fields(&mut new, old);
    defaults::drop_unused_disabled(&resource.schema, &mut new, old);
    if resource.strategy.has_generation && subresource != "status" {
        meta::update_generation(resource, &mut new, old);
    }
    (resource.strategy.prepare)(subresource, &mut new, Some(old));
    let mut errors =
        request.check(&mut new, |new| validation::validate(resource, subresource, new, Some(old)));
    let warn = &mut |warning| request.warnings.add(warning);
    errors.extend(validation::custom::check(resource, subresource, &new, Some(old), warn));
    errors.extend(handlers.admission.check_privileged(resource, subresource, &new));
    if errors.is_empty() {
        errors = versions::check_annotations(resource, &new, Some(old));
    }
    if errors.is_empty() {
        errors = registry::check_pod_certificate(&handlers.authorizer, request, &new, old).await?;
    }
    errors.splice(..0, registry::check_claim_status(&handlers.authorizer, request, &new, old).await);
    if !errors.is_empty() {
        return Err(Error::invalid(&handlers.scheme.stored(resource), &request.name, errors));
    }
    if matches!(subresource, "" | "scale") {
        (resource.strategy.warnings)(&new, Some(old))
            .into_iter()
            .for_each(|warning| request.warnings.add(warning));
    }
    meta::keep_managed_fields_times(&mut new, old);
    let attributes = attributes(request, Operation::Update, &request.name);
    let scales =
        (subresource == "scale").then(|| [&new, old].map(|object| scale::admitted(resource, object)));
    let [wanted, before] = scales.as_ref().map_or([&new, old], |scales| scales.each_ref());
    handlers.admission.validate(&Attributes { old: Some(before), ..attributes }, wanted).await?;

    let serve = |object| versions::serve_written(&handlers.scheme, resource, object);
    let should_delete_during_update = deletion::should_delete_during_update(resource, &new, old);
    let stored = handlers.scheme.stored(resource);
    let looks_same = meta::is_same(&new, old);
    if let Some(unknown) = unknown {
        unknown.restore(&resource.schema, &mut new, old);
    }
    let object = versions::store(&handlers.scheme, resource, new).await?;
    // Writing a custom resource back unchanged is how it gets into a new storage version or schema.
    let is_recoded =
        is_custom(resource) && (resource.version != stored.version || looks_same && !current.fits(resource));
    let is_same = if is_recoded { meta::is_same(&object, &current.value()) } else { looks_same };

    if !should_delete_during_update && !current.is_stale && is_same {
        // A no-op update, provided that the compared object is the live one.
        let live = handlers.store.get(&stored, &request.namespace, &request.name).await?;
        // A KMS plugin may have changed its key since the cache read it.
        if live.as_ref().is_none_or(|live| live.revision != current.revision || live.is_stale) {
            return Ok(Attempt::Conflict(live.map(Arc::new)));
        }
        let json = if current.fits(resource) {
            current.json()
        } else {
            Object::from_value(old, current.revision)?.json()
        };
        return Ok(Attempt::Done(json, false));
    }
    if request.options.dry_run || should_delete_during_update {
        let json = serve(Object::from_value(&object, current.revision)?).await?;
        if !request.options.dry_run
            && let Write::Stale(live) = handlers.store.delete(&stored, current).await?
        {
            return Ok(Attempt::Conflict(live.map(Arc::new)));
        }
        if should_delete_during_update && !request.options.dry_run {
            handlers.registry.deleted(resource, old).await;
        }
        return Ok(Attempt::Done(json, false));
    }
    let replaced = Some((replaced, current.revision));
    Ok(match handlers.admission.commit(&attributes, &stored, object, replaced).await? {
        Write::Done(object) => Attempt::Done(serve(object).await?, false),
        Write::Stale(live) => Attempt::Conflict(live.map(Arc::new)),
    })
}

/// Creates a missing object, for an apply or a kind that allows create on update.
async fn create_on_update(
    handlers: &Handlers,
    request: &Request,
    change: &mut Change,
) -> Result<Bytes, Error> {
    let resource = &request.resource;
    let may = matches!(change, Change::Apply(..)) || resource.strategy.creates_on_update;
    if !may || !request.subresource.is_empty() {
        return Err(Error::not_found(&**resource, &request.name));
    }
    if !resource.verbs.iter().any(|verb| verb == "create") {
        return Err(Error::MethodNotAllowed);
    }
    let owners = OwnerVersions::new(&handlers.scheme, resource, request.body.len());
    let mut object = change::compute(request, change, None, &owners).await?;
    if let Change::Apply(config, _) = change {
        let blanks = &mut *request.blanks.lock();
        *blanks = std::mem::take(blanks).of(config);
    }
    let uid = meta::text(&object, "uid");
    if !uid.is_empty() {
        let why = format!(
            "uid mismatch: the provided object specified uid {uid}, and no existing object was found"
        );
        return Err(Error::conflict(&**resource, &request.name, why));
    }
    meta::wipe_system_fields(&mut object);
    meta::match_namespace(resource, request, &mut object)?;
    meta::match_name(request, &object)?;
    subresources::reset_fields(resource, "", &mut object, None);
    if !matches!(change, Change::Apply(..)) {
        track_managed_fields(request, Expected::resource(resource), None, &mut object);
    }
    let create = Access::new("create", &resource.group, &resource.version, &resource.plural);
    let access = Access { namespace: request.namespace.clone(), name: request.name.clone(), ..create };
    handlers.authorizer.require(&request.user, &access).await?;
    store_new(handlers, request, object).await
}
