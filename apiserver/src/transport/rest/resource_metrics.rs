//! `metrics.k8s.io` over REST: its paths, its representations, and the connection to a kubelet.

use std::sync::Arc;
use std::time::Instant;

use axum::body::Body;
use axum::response::Response;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use serde_json::{Value, json};

use super::encode::{Include, partial, value_response};
use super::negotiation::{Format, Negotiated, Offer, View, negotiate};
use crate::egress::{Egress, tunnel};
use crate::error::Error;
use crate::offload;
use crate::request::{Query, RequestInfo, Warnings};
use crate::resource_metrics::documents::{self, Kind};
use crate::resource_metrics::{Collector, Fetch, ITEM_COST, Reader};

/// The largest response of a kubelet: some thousand containers.
const MAX_SCRAPE_BYTES: usize = 4 << 20;

/// Responds to an authorized request for a resource of the group.
pub(super) async fn respond(
    collector: &Arc<Collector>,
    egress: &Arc<Egress>,
    route: &RequestInfo,
    query: &Query,
    headers: &HeaderMap,
    warnings: &Warnings,
) -> Result<Response, Error> {
    let (kind, access) = (locate(route)?, &route.access);
    let negotiated = negotiate(headers, query, Offer::objects(false, !route.on_object, false))?;
    let objects = egress.caches.of("", kind.plural()).await?;
    let own = egress.clone();
    let fetch: Fetch = Arc::new(move |node| Box::pin(scrape(own.clone(), node)));
    let reader = Reader { kind, objects: &objects, collector, fetch };
    let start = Instant::now();
    let items = match route.on_object {
        true => reader.get(&access.namespace, &access.name).await.map(|item| vec![item]),
        false => reader.list(&access.namespace, query).await,
    };
    // The time of kubelets is not this server's latency.
    warnings.add_wait_time(start.elapsed());
    let items = items?;
    offload::charge(items.len() * ITEM_COST).await;
    let document = represent(kind, &access.version, items, route.on_object, &negotiated, query)?;
    Ok(value_response(StatusCode::OK, &document, &negotiated))
}

fn locate(route: &RequestInfo) -> Result<Kind, Error> {
    let access = &route.access;
    let kind =
        Kind::ALL.into_iter().find(|kind| kind.plural() == access.resource).ok_or(Error::NoSuchPath)?;
    let has_wrong_scope = match kind {
        Kind::Node => !access.namespace.is_empty(),
        Kind::Pod => access.namespace.is_empty() && route.on_object,
    };
    if has_wrong_scope || !access.subresource.is_empty() || route.rest.is_some() {
        return Err(Error::NoSuchPath);
    }
    if matches!(&*access.verb, "get" | "list") { Ok(kind) } else { Err(Error::MethodNotAllowed) }
}

fn represent(
    kind: Kind,
    group_version: &str,
    mut items: Vec<Value>,
    is_single: bool,
    negotiated: &Negotiated,
    query: &Query,
) -> Result<Value, Error> {
    let version = &negotiated.version;
    match &negotiated.view {
        View::Table => {
            let include = Include::parse(query)?;
            let row = |item: Value| {
                let cells = documents::cells(&item);
                let object = match include {
                    Include::Nothing => Value::Null,
                    Include::Metadata => partial(item, version),
                    Include::Object => documents::object(kind, group_version, item),
                };
                json!({"cells": cells, "object": object})
            };
            let rows: Value = items.into_iter().map(row).collect();
            let columns = documents::columns();
            Ok(
                json!({"kind": "Table", "apiVersion": version, "metadata": {}, "columnDefinitions": columns, "rows": rows}),
            )
        }
        View::Metadata(view) if view.ends_with("List") == is_single => {
            let is = if is_single { "is not" } else { "is" };
            Err(Error::NotAcceptable(format!("you requested {view}, but the requested object {is} a list")))
        }
        View::Metadata(_) if is_single => Ok(partial(items.remove(0), version)),
        View::Metadata(view) => {
            let items: Value = items.into_iter().map(|item| partial(item, version)).collect();
            Ok(json!({"kind": view, "apiVersion": version, "metadata": {}, "items": items}))
        }
        View::Whole => {
            if negotiated.format == Format::Protobuf {
                items = items.into_iter().map(documents::for_protobuf).collect();
            }
            Ok(if is_single {
                documents::object(kind, group_version, items.remove(0))
            } else {
                documents::list(kind, group_version, items)
            })
        }
    }
}

async fn scrape(egress: Arc<Egress>, node: String) -> Result<String, Error> {
    let target = egress.kubelet(&node, "/metrics/resource".to_owned()).await?;
    let response = tunnel::proxy(&egress.drain, Request::new(Body::empty()), &target).await?;
    if !response.status().is_success() {
        return Err(Error::Unavailable(format!("the kubelet responds with {}", response.status())));
    }
    let body = Limited::new(response.into_body(), MAX_SCRAPE_BYTES).collect().await;
    let body = body.map_err(|error| Error::Unavailable(process::error_chain(&*error)))?.to_bytes();
    Ok(String::from_utf8_lossy(&body).into_owned())
}
