//! The wire: REST and gRPC on one TLS port. Both parse a request, pass it through the filters, call the handlers and
//! encode the response.

mod grpc;
mod handshake;
mod peer_pods;
mod rest;
pub(crate) mod serving;

pub(crate) use rest::{Rest, Routes};

use std::sync::Arc;

use api::Resource;
use axum::Router;
use axum::extract::Request;

use crate::offload;
use crate::request::Access;

/// gRPC calls have their own paths; everything else is REST.
pub(crate) fn router(rest: Rest) -> Router {
    let (calls, rest) =
        (grpc::routes(rest.filters.clone(), rest.handlers.clone(), rest.scheme.clone()), Arc::new(rest));
    calls.fallback(move |request: Request| offload::serve(rest::serve(rest.clone(), request)))
}

/// Whether a request has a namespace for a cluster-scoped resource, where that namespace's permissions must not apply,
/// or lacks one that is required.
fn has_wrong_scope(resource: &Resource, access: &Access) -> bool {
    let is_namespace_itself = access.resource == "namespaces" && access.namespace == access.name;
    if resource.namespaced {
        access.namespace.is_empty() && !matches!(&*access.verb, "list" | "watch")
    } else {
        !access.namespace.is_empty() && !is_namespace_itself
    }
}
