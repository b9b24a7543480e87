//! The create handler (upstream's `Store.Create` and `rest.BeforeCreate`).

use api::apply::Manager;
use api::{apply, defaults, validation};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde_json::{Value, json};

use super::body::{self, Expected};
use super::{Handlers, Reply};
use crate::admission::{Attributes, Operation};
use crate::clock;
use crate::error::Error;
use crate::registry::{bounds, meta, strategy, subresources};
use crate::request::{Request, Verb};
use crate::scheme::{Scheme, versions};
use crate::storage::{Object, Write};

/// How often another suffix is tried when a generated name is taken.
const MAX_NAME_ATTEMPTS: usize = 8;

/// Creates the object in the body.
pub(super) async fn create(handlers: &Handlers, request: &Request) -> Result<Reply, Error> {
    let resource = &request.resource;
    let mut object = body::read(request, Expected::resource(resource))?;
    defaults::apply(resource, &mut object);
    meta::wipe_system_fields(&mut object);
    meta::match_namespace(resource, request, &mut object)?;
    meta::dedup_owners(request, &mut object, false);
    subresources::reset_fields(resource, "", &mut object, None);
    track_managed_fields(request, Expected::resource(resource), None, &mut object);
    Ok(Reply::Object { json: store_new(handlers, request, object).await?, created: true, source: None })
}

/// Records the request's changes in the managedFields of a new object or a `Scale`, which need no conversion.
pub(super) fn track_managed_fields(
    request: &Request,
    of: Expected<'_>,
    old: Option<&Value>,
    new: &mut Value,
) {
    let (api_version, now) = (of.api_version(), clock::now());
    apply::track_update(of.schema, old, new, &manager(request, &api_version, &now));
}

/// Admits, validates and stores a new object, from a POST, a PUT or an apply. Returns it in the request's version.
pub(super) async fn store_new(
    handlers: &Handlers,
    request: &Request,
    mut object: Value,
) -> Result<Bytes, Error> {
    let name = meta::text(&object, "name").to_owned();
    let attributes = attributes(request, Operation::Create, &name);
    check_crd_not_terminating(&handlers.scheme, request, &name)?;
    if crate::storage::is_custom(&request.resource) {
        // So that a watch can start from the new object's resourceVersion.
        handlers.caches.main().started(&handlers.scheme.stored(&request.resource));
    }
    bounds::check(&object, None)?;
    if handlers.admission.needs_namespace(&attributes).await? {
        let provisioned = provision_namespace(handlers, &request.namespace).await;
        provisioned.map_err(|why| Error::forbidden(&*request.resource, &name, why.to_string()))?;
    }
    handlers.admission.mutate(&attributes, &mut object).await?;
    body::check_admitted(&request.resource, &object)?;
    bounds::check(&object, None)?;
    meta::dedup_owners(request, &mut object, true);
    let has_prefix = !meta::text(&object, "generateName").is_empty();
    // Kept as text for the rare retry, which is several times cheaper than a copy of the tree.
    let admitted = (has_prefix && name.is_empty())
        .then(|| serde_json::to_vec(&object).expect("memory takes every value"));
    let mut tries = 1;
    loop {
        match (attempt(handlers, request, object).await, &admitted) {
            (Err(Error::AlreadyExists { .. }), Some(admitted)) if tries < MAX_NAME_ATTEMPTS => {
                object = serde_json::from_slice(admitted).map_err(Error::internal)?;
                tries += 1;
            }
            (Err(taken @ Error::AlreadyExists { .. }), _) if has_prefix => {
                return Err(taken.generate_name_conflict());
            }
            (result, _) => return result,
        }
    }
}

/// Creates a namespace as the server itself, unless it exists. Boxed, because it recurses into [`create`].
fn provision_namespace<'a>(handlers: &'a Handlers, name: &'a str) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        let namespaces = api::resource::find("", "v1", "namespaces").expect("namespaces are built in");
        let request =
            Request::loopback(Verb::Create, namespaces, "", "", &json!({"metadata": {"name": name}}));
        match create(handlers, &request).await {
            Ok(_) | Err(Error::AlreadyExists { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    })
}

async fn attempt(handlers: &Handlers, request: &Request, mut object: Value) -> Result<Bytes, Error> {
    let resource = &request.resource;
    let dry_run = request.options.dry_run;
    meta::fill_system_fields(&mut object);
    if resource.strategy.has_generation {
        meta::of(&mut object).insert("generation".to_owned(), 1.into());
    }
    let transaction = handlers.registry.begin(request, &mut object, None).await?;
    let result = check_and_put(handlers, request, object).await;
    transaction.finish(result.as_ref().map(|_| !dry_run)).await;
    result
}

async fn check_and_put(handlers: &Handlers, request: &Request, mut object: Value) -> Result<Bytes, Error> {
    let resource = &request.resource;
    defaults::drop_disabled(&resource.schema, &mut object);
    (strategy(resource).prepare_for_create)(request, &mut object);
    let mut errors = request.check(&mut object, |object| validation::validate(resource, "", object, None));
    let warn = &mut |warning| request.warnings.add(warning);
    errors.extend(validation::custom::check(resource, "", &object, None, warn));
    errors.extend(handlers.admission.check_privileged(resource, "", &object));
    if errors.is_empty() {
        errors = versions::check_annotations(resource, &object, None);
    }
    if !errors.is_empty() {
        // As upstream, by the group that the kind is stored in.
        return Err(Error::invalid(&handlers.scheme.stored(resource), meta::text(&object, "name"), errors));
    }
    (resource.strategy.warnings)(&object, None).into_iter().for_each(|warning| request.warnings.add(warning));
    // Fields that the strategy set may have defaults too.
    defaults::apply(resource, &mut object);
    let name = meta::text(&object, "name").to_owned();
    let attributes = attributes(request, Operation::Create, &name);
    handlers.admission.validate(&attributes, &object).await?;
    let stored = handlers.scheme.stored(resource);
    let object = versions::store(&handlers.scheme, resource, object).await?;
    let exists = |old: &Object| {
        let is_terminating = !old.value()["metadata"]["deletionTimestamp"].is_null();
        let taken = Error::AlreadyExists { on: (&**resource).into(), name: name.clone() };
        if is_terminating { taken.being_deleted() } else { taken }
    };
    // Checked again: the CRD may have been deleted while webhooks ran.
    check_crd_not_terminating(&handlers.scheme, request, &name)?;
    if request.options.dry_run {
        return match handlers.store.get(&stored, meta::text(&object, "namespace"), &name).await? {
            Some(old) => Err(exists(&old)),
            // Like upstream, a dry run echoes the client's resourceVersion.
            None => {
                let object = versions::read(&handlers.scheme, resource, object).await?;
                Ok(serde_json::to_vec(&object).expect("memory takes every value").into())
            }
        };
    }
    // Like upstream, a create ignores a resourceVersion that is not a number.
    if matches!(meta::text(&object, "resourceVersion").parse::<u64>(), Ok(1..)) && request.name.is_empty() {
        return Err(Error::Opaque("resourceVersion should not be set on objects to be created".to_owned()));
    }
    match handlers.admission.commit(&attributes, &stored, object, None).await? {
        Write::Done(object) => versions::serve_written(&handlers.scheme, resource, object).await,
        Write::Stale(Some(old)) => Err(exists(&old)),
        Write::Stale(None) => {
            Err(Error::Unavailable("the store declined to create an object that it does not have".to_owned()))
        }
    }
}

fn check_crd_not_terminating(scheme: &Scheme, request: &Request, name: &str) -> Result<(), Error> {
    if scheme.is_terminating(&request.resource) {
        let why = "create not allowed while custom resource definition is terminating";
        return Err(Error::forbidden(&*request.resource, name, why));
    }
    Ok(())
}

/// The admission attributes of a request.
pub(super) fn attributes<'a>(request: &'a Request, operation: Operation, name: &'a str) -> Attributes<'a> {
    Attributes {
        resource: &request.resource,
        subresource: &request.subresource,
        operation,
        namespace: if strategy(&request.resource).is_namespace { name } else { &request.namespace },
        name,
        old: None,
        user: &request.user,
        dry_run: request.options.dry_run,
        options: &request.options,
        warnings: &request.warnings,
    }
}

/// The request's field manager.
pub(super) fn manager<'a>(request: &'a Request, api_version: &'a str, now: &'a str) -> Manager<'a> {
    Manager {
        name: &request.options.field_manager,
        api_version,
        subresource: &request.subresource,
        time: now,
    }
}
