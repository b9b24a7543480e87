//! The Kubernetes REST API.

mod compression;
mod discovery;
mod encode;
mod lists;
mod negotiation;
mod openapi;
mod peer_pods;
mod protobuf;
mod resource_metrics;
mod routes;
mod watch;
mod websocket;

pub(super) use negotiation::ranges;

pub(crate) use routes::Routes;

use std::borrow::Cow;
use std::sync::Arc;

use api::Resource;
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, header};
use http_body_util::BodyExt;
use process::features::{Feature, Gate};
use tracing::Instrument;

use self::negotiation::{Offer, View, negotiate};
use self::websocket::WebSocketUpgrade;
use super::has_wrong_scope;
use crate::aggregator;
use crate::egress::tunnel::Proxied;
use crate::egress::{self, Egress};
use crate::error::Error;
use crate::filters::{Chain, Context, Head};
use crate::handlers::{
    self, BODY_TIMEOUT, Handlers, LARGE_BODY_BYTES, MAX_BODY_BYTES, Permit, Reply, connect, enter_large_body,
};
use crate::request::query::is_encoded;
use crate::request::{Access, Query, Request, RequestInfo, User, Verb, Warnings};
use crate::resource_metrics::Collector;
use crate::revocation::Subscription;
use crate::scheme::Scheme;
use crate::storage::is_custom;
use crate::{network_report, offload};

/// A request with this header gets its source address back in it. wladm finds NAT with that.
const CLIENT_ADDRESS: &str = "windlass-client-address";

/// What serves REST.
pub(crate) struct Rest {
    pub(crate) filters: Arc<Chain>,
    pub(crate) handlers: Arc<Handlers>,
    pub(crate) scheme: Arc<Scheme>,
    /// Reaches aggregated servers.
    pub(crate) egress: Arc<Egress>,
    pub(crate) routes: Routes,
    pub(crate) resource_metrics: Arc<Collector>,
}

/// Serves one HTTP request.
pub(super) async fn serve(rest: Arc<Rest>, mut request: http::Request<Body>) -> Response {
    let has_good_token = websocket::take_token(request.headers_mut());
    let query = Query::parse(request.uri().query().unwrap_or_default());
    let route = RequestInfo::parse(request.method(), request.uri().path(), &query);
    let accepts_gzip = compression::is_accepted(request.headers());
    let for_watch = route.is_watch;
    let negotiated = negotiate(request.headers(), &query, Offer::ANY).unwrap_or_default();
    let context =
        Context::new(request.headers().get("audit-id").and_then(|id| id.to_str().ok()), &route.access);
    let client_address = requested_client_address(&request);
    let socket = WebSocketUpgrade::requested(&mut request, &route);
    let revocation = rest.filters.authenticator.revocations.subscribe(request.extensions().get());
    if let Some(revocation) = revocation.as_ref().filter(|_| request.headers().contains_key(header::UPGRADE))
    {
        // For the tunnel, which outlives the response.
        request.extensions_mut().insert(revocation.clone());
    }
    let result = match has_good_token {
        true => {
            context
                .trace
                .scope(dispatch(&rest, request, &route, &query, &context))
                .instrument(context.span.clone())
                .await
        }
        false => Err(Error::Unauthorized),
    };
    context.finish(result.as_ref().err());
    let result = result.map(|response| Subscription::guard(revocation, response));
    let response = match (result, socket) {
        (Ok(response), Some(socket)) if response.status().is_success() => {
            socket.upgrade(&rest.egress.drain, response)
        }
        (Err(error @ Error::Timeout { .. }), _) if context.warnings.is_terminated() => {
            encode::timeout(&error)
        }
        (result, _) => result.unwrap_or_else(|error| encode::rejection(&error, &negotiated)),
    };
    let is_stream = for_watch || connect::STREAMS.contains(&route.access.subresource.as_str());
    let mut response = context.audit.finish(response, is_stream).await;
    let is_proxied = response.extensions().get::<Proxied>().is_some();
    if accepts_gzip && !is_proxied {
        if !is_stream && Feature::APIResponseCompression.is_enabled() {
            response = compression::compress(response);
        } else if for_watch && is_watch_list(&query) && Gate::WatchListCompression.is_enabled() {
            response = compression::compress_watch(response);
        }
    }
    rest.filters.observe(&route.access, for_watch, response.status().as_u16(), &context);
    let headers = response.headers_mut();
    context.warnings.set_headers(headers);
    // Also beside a backend's own value: no shared cache may keep a response that needed authorization.
    if is_proxied || !headers.contains_key(header::CACHE_CONTROL) {
        headers.append(header::CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    }
    if let Ok(id) = HeaderValue::from_str(&context.id) {
        headers.insert("audit-id", id);
    }
    if let Some(flow) = context.flow.get() {
        flow.set_headers(headers);
    }
    if let Some(address) = client_address {
        headers.insert(CLIENT_ADDRESS, address);
    }
    response
}

/// Whether a watch takes the place of a list.
fn is_watch_list(query: &Query) -> bool {
    ["sendInitialEvents", "allowWatchBookmarks"].into_iter().all(|name| query.boolean(name) == Some(true))
}

fn requested_client_address(request: &http::Request<Body>) -> Option<HeaderValue> {
    request.headers().get(CLIENT_ADDRESS)?;
    let peer = request.extensions().get::<process::server::Peer>()?;
    HeaderValue::from_str(&peer.address.ip().to_canonical().to_string()).ok()
}

async fn dispatch(
    rest: &Rest,
    request: http::Request<Body>,
    route: &RequestInfo,
    query: &Query,
    context: &Context,
) -> Result<Response, Error> {
    if !is_encoded(request.uri().path()) {
        return Err(Error::BadRequest("the path has an invalid escape".to_owned()));
    }
    let (parts, body) = request.into_parts();
    let access = &route.access;
    let is_stream = connect::STREAMS.contains(&access.subresource.as_str());
    let (peer, uri, headers) = (parts.extensions.get(), Some(&parts.uri), &parts.headers);
    let head = Head { peer, uri, method: Some(&parts.method), headers, access, query, is_stream };
    let (user, _seat) = rest.filters.enter(head, context).await?;
    offload::identify(&user, access).await;
    let mut request = http::Request::from_parts(parts, body);
    if super::peer_pods::is_requested(access) {
        let connection = request.extensions_mut().remove();
        return Box::pin(peer_pods::respond(rest, route, user, query, &context.warnings, connection)).await;
    }
    if let Some(delegate) = rest.scheme.delegate(access) {
        prepare_for_backend(rest, &mut request, context);
        if let Ok(id) = HeaderValue::from_str(&context.id) {
            request.headers_mut().insert("audit-id", id);
        }
        return offload::io(Box::pin(aggregator::forward(&rest.egress, request, &user, &delegate))).await;
    }
    if !route.access.is_resource() {
        if access.path == "/metrics" {
            Box::pin(routes::measure_stores(&rest.routes.caches)).await;
        }
        offload::charge(routes::cost(&rest.scheme, &access.path)).await;
        return routes::serve(&rest.routes, request.method(), &route.access.path, query, request.headers());
    }
    if rest.scheme.is_resource_metrics(&access.group, &access.version) {
        let headers = request.into_parts().0.headers;
        let (collector, warnings) = (&rest.resource_metrics, &context.warnings);
        let response = resource_metrics::respond(collector, &rest.egress, route, query, &headers, warnings);
        return Box::pin(response).await;
    }
    let Some(resource) = locate(&rest.scheme, route, request.method())? else {
        return Ok(routes::page_not_found());
    };
    if connect::is_stream(&resource, &access.subresource) {
        prepare_for_backend(rest, &mut request, context);
        return connect::connect(&rest.handlers, request, access, &resource, user, query, &context.warnings)
            .await;
    }
    let verb = Verb::parse(&access.verb).ok_or(Error::MethodNotAllowed)?;
    let mut offer = Offer::objects(is_custom(&resource), verb == Verb::List, route.is_watch);
    offer.has_table = resource.has_table(&access.subresource);
    let negotiated = negotiate(request.headers(), query, offer)?;
    let wants_report = verb == Verb::Get
        && access.subresource.is_empty()
        && network_report::is_offered(&resource)
        && negotiation::prefers(request.headers(), network_report::GROUP, network_report::KIND);
    let (parts, body) = request.into_parts();
    let (body, _large) = match verb {
        Verb::Get | Verb::List | Verb::Watch => (Bytes::new(), None),
        _ => offload::io(tokio::time::timeout(BODY_TIMEOUT, read_body(body, &user)))
            .await
            .map_err(|_| Error::timed_out())??,
    };
    let content_type = media_type(&parts.headers);
    handlers::reserve(&rest.handlers, &resource, access, &content_type, &body).await?;
    let body = if content_type.ends_with("json") { lossy_utf8(body) } else { body };
    let agent = egress::headers::text(&parts.headers, header::USER_AGENT);
    // Upstream accepts a POST of a custom resource to an object's path, and takes the name from the body.
    let is_new = verb == Verb::Create && access.subresource.is_empty() && is_custom(&resource);
    let names_object = route.on_object && !is_new;
    let work = Request {
        verb,
        namespace: if resource.namespaced { access.namespace.clone() } else { String::new() },
        name: if names_object { access.name.clone() } else { String::new() },
        subresource: access.subresource.clone(),
        user: Arc::new(user),
        query: query.clone(),
        as_stored: negotiated.view != View::Whole && !is_custom(&resource),
        is_metadata_only: matches!(verb, Verb::List | Verb::Watch)
            && matches!(negotiated.view, View::Metadata(_)),
        options: query.options(verb, agent, &content_type, &body)?,
        content_type,
        body,
        blanks: Default::default(),
        warnings: Warnings::default(),
        resource,
    };
    context.record(&work);
    let reply = handlers::run_limited(&rest.handlers, &work, &context.warnings).await?;
    if wants_report && let Reply::Object { json, .. } = &reply {
        let object = serde_json::from_slice(json).map_err(Error::internal)?;
        let report = Box::pin(network_report::of(&rest.routes.caches, &object)).await?;
        return Ok(encode::value_response(http::StatusCode::OK, &report, &Default::default()));
    }
    let reply = reply.until_drain(parts.extensions.get());
    encode::encode(&rest.scheme, &work.resource, reply, &negotiated, query, &context.audit).await
}

/// Removes the headers that were meant for this server, and passes on the trace context.
fn prepare_for_backend(rest: &Rest, request: &mut http::Request<Body>, context: &Context) {
    context.trace.inject(request.headers_mut());
    rest.filters.authenticator.certificates.strip(request.headers_mut());
    egress::headers::prepare_request(request);
}

/// The resource of a path. `None` means the plain-text 404 that upstream gives outside built-in groups.
fn locate(scheme: &Scheme, route: &RequestInfo, method: &Method) -> Result<Option<Arc<Resource>>, Error> {
    let access = &route.access;
    let Some(resource) = scheme.find(&access.group, &access.version, &access.resource) else {
        return if scheme.is_builtin(&access.group) { Err(Error::NoSuchPath) } else { Ok(None) };
    };
    // The legacy `/proxy/` prefix is not served.
    if access.verb == "proxy" || route.rest.is_some() && access.subresource != "proxy" {
        return Err(Error::NoSuchPath);
    }
    if has_wrong_scope(&resource, access) {
        let is_collection = resource.namespaced && !route.on_object;
        return match () {
            () if is_custom(&resource) => Ok(None),
            // The path exists, for lists across all namespaces.
            () if is_collection && resource.verbs.iter().any(|verb| verb == "list") => {
                Err(Error::MethodNotAllowed)
            }
            () => Err(Error::NoSuchPath),
        };
    }
    // Subresources cannot be watched.
    let is_part = resource.subresource(&access.subresource).is_some() && access.verb != "watch";
    if !access.subresource.is_empty() && !is_part {
        return Err(if is_custom(&resource) {
            Error::not_found(&*resource, &access.name)
        } else {
            Error::NoSuchPath
        });
    }
    if route.is_watch && access.verb != "watch" {
        return Err(Error::MethodNotAllowed);
    }
    let changes_one = matches!(&*access.verb, "update" | "patch");
    if is_custom(&resource) && changes_one && !route.on_object {
        return Err(Error::BadRequest("name must be provided".to_owned()));
    }
    if allows_method(&resource, access, method) {
        return Ok(Some(resource));
    }
    // A create-only resource has no path per object.
    let has_no_object_path = route.on_object
        && access.subresource.is_empty()
        && !resource.verbs.iter().any(|verb| matches!(&**verb, "get" | "update" | "patch" | "delete"));
    Err(if has_no_object_path { Error::NoSuchPath } else { Error::MethodNotAllowed })
}

/// Whether the path supports the method. A proxy leaves that to its backend.
fn allows_method(resource: &Resource, access: &Access, method: &Method) -> bool {
    let verbs = resource.subresource(&access.subresource).map_or(&resource.verbs, |part| &part.verbs);
    access.subresource == "proxy"
        || (method != Method::HEAD || is_custom(resource)) && verbs.iter().any(|verb| *verb == *access.verb)
}

fn media_type(headers: &HeaderMap) -> String {
    let value = egress::headers::text(headers, header::CONTENT_TYPE);
    value.split(';').next().unwrap_or_default().trim().to_owned()
}

/// Reads a body within its size limit. A large one also takes one of the user's permits.
async fn read_body(mut body: Body, user: &User) -> Result<(Bytes, Option<Permit>), Error> {
    let (mut text, mut permit) = (Vec::new(), None);
    while let Some(frame) = body.frame().await {
        let frame =
            frame.map_err(|error| Error::BadRequest(format!("the body could not be read: {error}")))?;
        let Some(data) = frame.data_ref() else { continue };
        let length = text.len() + data.len();
        if length > MAX_BODY_BYTES {
            return Err(Error::TooLarge(format!("limit is {MAX_BODY_BYTES}")));
        }
        if length > LARGE_BODY_BYTES && permit.is_none() {
            permit = Some(enter_large_body(user)?);
        }
        text.extend_from_slice(data);
    }
    Ok((text.into(), permit))
}

/// Replaces invalid UTF-8 with U+FFFD, as Go's JSON decoder does.
fn lossy_utf8(body: Bytes) -> Bytes {
    match String::from_utf8_lossy(&body) {
        Cow::Borrowed(_) => body,
        Cow::Owned(text) => text.into(),
    }
}
