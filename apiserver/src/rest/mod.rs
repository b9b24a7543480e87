//! The Kubernetes REST API.
//!
//! A request passes: route, authentication, impersonation, authorization, then the handlers that gRPC
//! shares, then encoding in the form that the client wants.

mod accept;
pub(crate) mod discovery;
mod encode;
mod events;
mod info;
mod kubelet;
mod links;
mod lists;
mod openapi;
mod path;
mod proxy;
mod resource_metrics;
mod socket;
mod tunnel;

pub(crate) use encode::protobuf_schema;
pub(crate) use openapi::Documents;
pub(crate) use tunnel::{Target, pass, unverified};

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use api::Resource;
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, header};
use http_body_util::{BodyExt, Limited};
use process::server::Peer;

use self::accept::{Offer, View, negotiate};
use self::path::Route;
use self::socket::Socket;
use crate::admission::Warnings;
use crate::aggregate;
use crate::audit::{Asked, Trail};
use crate::auth::{Access, User, impersonate};
use crate::error::Error;
use crate::flow::{self, Flow};
use crate::handle::{self, BODY_MAX, BODY_TIMEOUT};
use crate::metrics::{self, End};
use crate::query::{Query, is_encoded};
use crate::request::{Request, Verb};
use crate::start;
use crate::state::State;
use crate::storage::is_custom;

/// What is gathered on a request's way besides its answer.
#[derive(Default)]
struct Notes {
    /// Names the request in the audit log.
    id: String,
    warnings: Warnings,
    trail: Trail,
    /// Where priority and fairness put it.
    flow: OnceLock<Flow>,
}

/// Answers one HTTP request.
pub(crate) async fn serve(state: Arc<State>, mut request: http::Request<Body>) -> Response {
    let started = Instant::now();
    let has_good_token = socket::take_token(request.headers_mut());
    let given = request.headers().get("audit-id").and_then(|id| id.to_str().ok());
    let id = given.map_or_else(|| uuid::Uuid::new_v4().to_string(), str::to_owned);
    let query = Query::parse(request.uri().query().unwrap_or_default());
    let route = Route::parse(request.method(), request.uri().path(), &query);
    let for_watch = route.is_watch;
    let wanted = negotiate(request.headers(), &query, Offer::ANY).unwrap_or_default();
    let notes = Notes { id, ..Notes::default() };
    let socket = Socket::wanted(&mut request, &route);
    let result = match has_good_token {
        true => answer(&state, request, &route, &query, &notes).await,
        false => Err(Error::Unauthorized),
    };
    let response = match (result, socket) {
        (Ok(response), Some(socket)) if response.status().is_success() => socket.carry(&state, response),
        (result, _) => result.unwrap_or_else(|error| encode::refusal(&error, &wanted)),
    };
    for (key, value) in notes.warnings.take_annotations() {
        notes.trail.annotate(&key, value);
    }
    let is_stream = for_watch || kubelet::STREAMS.contains(&route.access.subresource.as_str());
    let mut response = notes.trail.finish(response, is_stream).await;
    let end = End::new(response.status().as_u16(), started.elapsed(), &notes.warnings);
    metrics::request(&state.served, &route.access, for_watch, end);
    let headers = response.headers_mut();
    notes.warnings.show(headers);
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-cache, private"));
    if let Ok(id) = HeaderValue::from_str(&notes.id) {
        headers.insert("audit-id", id);
    }
    if let Some(flow) = notes.flow.get() {
        flow.show(headers);
    }
    response
}

async fn answer(
    state: &Arc<State>,
    request: http::Request<Body>,
    route: &Route,
    query: &Query,
    notes: &Notes,
) -> Result<Response, Error> {
    if !is_encoded(request.uri().path()) {
        return Err(Error::BadRequest("the path has an invalid escape".to_owned()));
    }
    let (parts, body) = request.into_parts();
    let user = caller(state, &parts, &route.access, notes).await?;
    let _served = take_turn(state, &user, route, query, notes).await?;
    authorize(state, &user, &route.access, &notes.trail).await?;
    start::check_known(state, &route.access)?;
    let request = http::Request::from_parts(parts, body);
    if let Some(delegate) = aggregate::responsible(&state.served, &route.access) {
        return aggregate::forward(state, request, &user, &delegate).await;
    }
    if !route.access.is_resource() {
        return info::answer(state, request.method(), &route.access.path, query, request.headers());
    }
    let access = &route.access;
    if state.served.is_resource_metrics(&access.group, &access.version) {
        let headers = request.into_parts().0.headers;
        return Box::pin(resource_metrics::respond(state, route, query, &headers, &notes.warnings)).await;
    }
    let resource = match locate(state, route, request.method())? {
        Some(resource) => resource,
        None => return Ok(info::no_page()),
    };
    if kubelet::is_stream(&resource, &access.subresource) {
        return kubelet::connect(state, request, route, &resource, user, query, &notes.warnings).await;
    }
    let verb = verb(&access.verb).ok_or(Error::MethodNotAllowed)?;
    let mut offer = Offer::objects(is_custom(&resource), verb == Verb::List, route.is_watch);
    offer.has_table = resource.has_table(&access.subresource);
    let wanted = negotiate(request.headers(), query, offer)?;
    let (parts, body) = request.into_parts();
    let body = if matches!(verb, Verb::Get | Verb::List | Verb::Watch) {
        Bytes::new()
    } else {
        read_body(body).await?
    };
    let content_type = media_type(&parts.headers);
    let body = if content_type.ends_with("json") { legible(body) } else { body };
    let agent = text(&parts.headers, header::USER_AGENT);
    // A custom object may be sent to its own path; its name is what it says itself.
    let is_new = verb == Verb::Create && access.subresource.is_empty() && is_custom(&resource);
    let names_object = route.on_object && !is_new;
    let work = Request {
        verb,
        namespace: if resource.namespaced { access.namespace.clone() } else { String::new() },
        name: if names_object { access.name.clone() } else { String::new() },
        subresource: access.subresource.clone(),
        user: Arc::new(user),
        query: query.clone(),
        as_stored: wanted.view != View::Whole && !is_custom(&resource),
        options: query.options(verb, agent, &content_type, &body)?,
        content_type,
        body,
        blanks: Default::default(),
        warnings: Warnings::default(),
        resource,
    };
    notes.trail.send(&work.body, &work.content_type);
    let answer = handle::run_limited(state, &work, &notes.warnings).await?;
    encode::answer(state, &work.resource, answer, &wanted, query)
}

/// The resource that a path is about. `None` stands for the plain answer where custom kinds could be.
fn locate(state: &State, route: &Route, method: &Method) -> Result<Option<Arc<Resource>>, Error> {
    let access = &route.access;
    let Some(resource) = state.served.find(&access.group, &access.version, &access.resource) else {
        return if state.served.is_builtin(&access.group) { Err(Error::NoSuchPath) } else { Ok(None) };
    };
    // Proxies once had paths of their own.
    if access.verb == "proxy" || route.rest.is_some() && access.subresource != "proxy" {
        return Err(Error::NoSuchPath);
    }
    if is_misplaced(&resource, access) {
        let is_collection = resource.namespaced && !route.on_object;
        return match () {
            () if is_custom(&resource) => Ok(None),
            // The path is there to read the objects of all namespaces.
            () if is_collection && resource.verbs.iter().any(|verb| verb == "list") => {
                Err(Error::MethodNotAllowed)
            }
            () => Err(Error::NoSuchPath),
        };
    }
    // No path watches a part of an object.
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
    if takes_method(&resource, access, method) {
        return Ok(Some(resource));
    }
    // What can only be created has no path for each object.
    let is_nowhere = route.on_object
        && access.subresource.is_empty()
        && !resource.verbs.iter().any(|verb| matches!(&**verb, "get" | "update" | "patch" | "delete"));
    Err(if is_nowhere { Error::NoSuchPath } else { Error::MethodNotAllowed })
}

/// Whether the caller names a namespace for what is in none, in which rights must not count, or names none where
/// there has to be one.
pub(crate) fn is_misplaced(resource: &Resource, access: &Access) -> bool {
    let is_namespace_itself = access.resource == "namespaces" && access.namespace == access.name;
    if resource.namespaced {
        access.namespace.is_empty() && !matches!(&*access.verb, "list" | "watch")
    } else {
        !access.namespace.is_empty() && !is_namespace_itself
    }
}

/// Whether a path is for a method at all. Whatever a proxy leads to decides for itself.
fn takes_method(resource: &Resource, access: &Access, method: &Method) -> bool {
    let verbs = resource.subresource(&access.subresource).map_or(&resource.verbs, |part| &part.verbs);
    access.subresource == "proxy"
        || (method != Method::HEAD || is_custom(resource)) && verbs.iter().any(|verb| *verb == *access.verb)
}

/// Who calls, after impersonation.
async fn caller(state: &Arc<State>, parts: &Parts, access: &Access, notes: &Notes) -> Result<User, Error> {
    let (peer, headers) = (parts.extensions.get::<Peer>(), &parts.headers);
    let peer = peer.ok_or_else(|| Error::Internal("a request without a connection".to_owned()))?;
    let warnings = &notes.warnings;
    let path = parts.uri.path();
    let user = state.authenticator.user(&state.store, &state.caches, peer, path, headers, warnings).await;
    if let Some(audit) = &state.audit {
        let uri = parts.uri.path_and_query().map_or_else(String::new, ToString::to_string);
        let asked = Asked { id: &notes.id, uri, access, headers, address: Some(peer.address.ip()) };
        notes.trail.begin(audit, user.as_ref().unwrap_or(&User::default()), &asked).await;
    }
    impersonate(state, user?, headers, access, &notes.trail).await
}

/// Waits until priority and fairness let the request in. Streams take no seat, as they last.
async fn take_turn(
    state: &Arc<State>,
    user: &User,
    route: &Route,
    query: &Query,
    notes: &Notes,
) -> Result<Option<flow::Served>, Error> {
    if kubelet::STREAMS.contains(&route.access.subresource.as_str()) {
        return Ok(None);
    }
    let Some(flow) = state.flows.classify(user, &route.access) else { return Ok(None) };
    let flow = notes.flow.get_or_init(|| flow);
    let weight = flow::weight(state, &route.access, query);
    state.flows.enter(flow, &route.access, weight, &notes.warnings).await.map(Some)
}

/// Asks whether the user may do that, and notes the answer.
pub(crate) async fn authorize(
    state: &Arc<State>,
    user: &User,
    access: &Access,
    trail: &Trail,
) -> Result<(), Error> {
    let decision = state.authorizer.authorize(&state.caches, user, access).await?;
    trail.annotate("authorization.k8s.io/decision", if decision.allowed { "allow" } else { "forbid" });
    trail.annotate("authorization.k8s.io/reason", decision.reason.as_str());
    if decision.allowed { Ok(()) } else { Err(access.refusal(user, &decision.reason)) }
}

fn verb(name: &str) -> Option<Verb> {
    [
        Verb::Get,
        Verb::List,
        Verb::Watch,
        Verb::Create,
        Verb::Update,
        Verb::Patch,
        Verb::Delete,
        Verb::DeleteCollection,
    ]
    .into_iter()
    .find(|verb| verb.name() == name)
}

fn text(headers: &HeaderMap, name: header::HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn media_type(headers: &HeaderMap) -> String {
    let value = text(headers, header::CONTENT_TYPE);
    value.split(';').next().unwrap_or_default().trim().to_owned()
}

async fn read_body(body: Body) -> Result<Bytes, Error> {
    let collected = tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, BODY_MAX).collect())
        .await
        .map_err(|_| Error::timed_out())?;
    match collected {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) if error.is::<http_body_util::LengthLimitError>() => {
            Err(Error::TooLarge(format!("limit is {BODY_MAX}")))
        }
        Err(error) => Err(Error::BadRequest(format!("the body could not be read: {error}"))),
    }
}

/// Upstream puts replacement characters where JSON is no UTF-8.
fn legible(body: Bytes) -> Bytes {
    match String::from_utf8_lossy(&body) {
        Cow::Borrowed(_) => body,
        Cow::Owned(text) => text.into(),
    }
}
