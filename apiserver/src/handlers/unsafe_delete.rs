//! Deletes an object that cannot be decrypted or decoded (KEP-3926). Nothing is known of such an object, so no admission
//! plugin, finalizer or grace period applies.

use api::{Cause, FieldError, Gate};
use serde_json::json;

use super::{Handlers, Reply};
use crate::error::Error;
use crate::request::{Access, Request};

const OPTION: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";
/// The permission that is needed besides `delete`.
const VERB: &str = "unsafe-delete-ignore-read-errors";

/// Whether a delete asks to ignore that the object is unreadable.
pub(super) fn is_requested(request: &Request) -> bool {
    request.options.delete.ignore_store_read_error_with_cluster_breaking_potential == Some(true)
        && Gate::AllowUnsafeMalformedObjectDeletion.is_enabled()
}

/// DELETE of one unreadable object.
pub(super) async fn delete(handlers: &Handlers, request: &Request) -> Result<Reply, Error> {
    check_options(request)?;
    request.warnings.annotate("apiserver.k8s.io/unsafe-delete-ignore-read-error", "");

    let (resource, name) = (&request.resource, &request.name);
    let access = Access {
        namespace: request.namespace.clone(),
        name: name.clone(),
        ..Access::new(VERB, &resource.group, &resource.version, &resource.plural)
    };
    let decision = handlers.authorizer.authorize(&request.user, &access).await?;
    if !decision.allowed {
        let why = format!("not permitted to do {VERB:?}, reason: {}", decision.reason);
        return Err(Error::forbidden(&**resource, name, why));
    }

    let stored = handlers.scheme.stored(resource);
    handlers.store.delete_unreadable(&stored, &request.namespace, name, request.options.dry_run).await?;
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 200,
        "details": {"name": name, "kind": resource.kind}});
    Ok(Reply::value(&status, false))
}

/// The rejection of the option in a DELETE of a collection.
pub(super) fn collection_error() -> Error {
    let error = option_error("is not allowed with DELETECOLLECTION, try again after removing the option");
    Error::invalid_options("DeleteOptions", vec![error])
}

/// Rejects the options that could not be honoured without the object.
fn check_options(request: &Request) -> Result<(), Error> {
    let options = &request.options.delete;
    let others = [
        ("propagationPolicy", options.propagation_policy.is_some()),
        ("orphanDependents", options.orphan_dependents.is_some()),
        ("gracePeriodSeconds", options.grace_period_seconds.is_some()),
        ("preconditions", options.preconditions.is_some()),
    ];
    let given = others.into_iter().filter(|(_, is_set)| *is_set);
    let errors: Vec<_> =
        given.map(|(name, _)| option_error(&format!("cannot be set together with .{name}"))).collect();
    if errors.is_empty() { Ok(()) } else { Err(Error::invalid_options("DeleteOptions", errors)) }
}

fn option_error(why: &str) -> FieldError {
    FieldError::new(Cause::Invalid, OPTION, Some(&true.into()), why)
}
