//! One request, from its headers to the beginning of its response.

use std::convert::Infallible;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use http::header::{SET_COOKIE, STRICT_TRANSPORT_SECURITY, UPGRADE};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, Version};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;

use super::backend::{Attempts, BackendRequest, BackendResponse};
use super::client_auth::{self, Passage};
use super::exchange::{Client, Exchange, Tunnel};
use super::failure::Failure;
use super::guard::Guard;
use super::gzip::Gzip;
use super::policy::{Effects, RequestContext};
use super::pool::Lease;
use super::response::{Content, ResponseBody, empty, redirect};
use super::route::Route;
use super::snippet::Rewriter;
use super::upload::Upload;
use super::{balance, forwarded, headers, mirror, response_policy};
use crate::table::{AuthResponse, Listener, Policy, Protocol};

/// Host, and the forwarding headers.
const ADDED_HEADERS: usize = 7;
/// ingress-nginx's default.
const HSTS: &str = "max-age=31536000; includeSubDomains";

/// Responds to a request. It counts as in flight from this call, not from the first poll.
pub(super) fn respond(
    client: Arc<Client>,
    request: Request<Incoming>,
) -> impl Future<Output = Result<Response<ResponseBody>, Infallible>> {
    let (mut request, body) = request.into_parts();
    let mut exchange = Exchange::begin(client, &request);
    async move {
        let is_grpc = headers::is_grpc(&request);
        let mut response = match proxy(&mut exchange, &mut request, body).await {
            Ok(response) => {
                exchange.status = Some(response.status());
                response
            }
            Err(failure) => {
                (exchange.status, exchange.failure) = (Some(failure.status()), Some(failure));
                let detail = match failure {
                    Failure::InvalidCertificate(defect) => Some(defect.text()),
                    _ => exchange.route.as_ref().and_then(Route::rejection),
                };
                let has_title = match &exchange.route {
                    Some(route) => route.has_nginx_defaults(),
                    None => exchange.client.listener.load().routes.has_nginx_defaults,
                };
                let title = has_title.then(|| failure.nginx_title());
                let parts = [title.as_deref(), Some(failure.reason()), detail];
                let text = Vec::from_iter(parts.into_iter().flatten()).join(": ") + "\n";
                reject(failure, text, is_grpc, request.method == Method::HEAD)
            }
        };
        exchange.record_outcome(&request, response.headers());
        exchange.effects.change_headers(response.headers_mut());
        Ok(response.map(|content| ResponseBody::new(content, exchange)))
    }
}

async fn proxy(
    exchange: &mut Exchange,
    request: &mut Parts,
    body: Incoming,
) -> Result<Response<Content>, Failure> {
    let client = &*exchange.client;
    let options = &client.worker.shared.options;
    if request.headers.len() > usize::from(options.max_headers) {
        return Err(Failure::TooManyHeaders);
    }
    if request.method == Method::CONNECT {
        return Err(Failure::UnsupportedMethod);
    }
    request.headers.reserve(ADDED_HEADERS);
    let authority = headers::normalize_host(request)?;
    let host = authority.as_ref().map(headers::host_name).transpose()?.unwrap_or_default();
    // Before matching, so that rules see the headers that the backend will see.
    let upgrade = headers::clean_request(request)?;
    let listener = client.listener.load();
    let claims = listener.routes.has_nginx_defaults.then(|| forwarded::Claims::of(&request.headers));
    let address = client.origin.set_forwarding_headers(
        &mut request.headers,
        authority.as_ref(),
        &options.trusted_proxies,
    );
    let origin = &client.origin;
    let forwarder = listener.routes.published_ports.find(authority.as_ref(), origin.scheme, origin.port);
    if let Some(forwarder) = &forwarder {
        forwarder.set_forwarded_port(&mut request.headers);
    }
    if let Some(line) = &mut exchange.line {
        line.client = Some(address);
    }
    // Before a snippet can remove `Via`.
    let hops = forwarded::hops(&request.headers);
    let route = exchange.route.insert(find_route(client, &listener, &host, request)?);
    // A long request must not keep its table alive.
    drop(listener);
    if let Some(claims) = claims.filter(|_| route.has_nginx_defaults()) {
        origin.set_nginx_headers(&mut request.headers, claims);
    }
    let publish = |mut response: Response<Content>| {
        if let Some(forwarder) = &forwarder {
            let is_served = |name: &str| name == host || client.listener.load().routes.has_host(name);
            forwarder.set_redirect_port(response.headers_mut(), is_served);
        }
        response
    };

    let body = match client_auth::admit(client, &host, route, request, &mut exchange.effects)? {
        Passage::Admitted => Some(body),
        Passage::Redirected(status, location) => return Ok(publish(redirect(status, location))),
        Passage::ErrorPage => None,
    };

    let guard = Guard::find(client, &host, address, route, request)?;
    let admitted = route.policy.is_some().then(|| route.rule.clone());
    Rewriter { client, host: &host, address, locations: None, route, request }.run()?;

    // A snippet's rewrite can lead to a rule with other checks. Its `location` may be the error page.
    let is_rerouted = admitted.is_some_and(|rule| !Arc::ptr_eq(&rule, &route.rule));
    if is_rerouted && (body.is_some() || route.may_forward()) {
        match client_auth::admit(client, &host, route, request, &mut exchange.effects)? {
            Passage::Admitted => {}
            Passage::Redirected(status, location) => return Ok(publish(redirect(status, location))),
            Passage::ErrorPage => return Err(Failure::Forbidden),
        }
    }
    let upgrade = upgrade.filter(|_| body.is_some());

    let mut withheld = None;
    if let Some(guard) = guard.filter(|guard| guard.adds_to(route)) {
        let context = RequestContext { client, route, host: &host, address, hops };
        let outcome = Box::pin(guard.check(context, request, &mut exchange.effects)).await;
        withheld = outcome.transpose().map(Box::new);
        // The response gets the guard's error pages and headers, and is logged under its Ingress.
        if withheld.is_some() {
            *route = guard.route;
            *request = guard.request;
        }
    }

    let context = RequestContext { client, route, host: &host, address, hops };
    let (policy, effects) = (route.policy.as_deref(), &mut exchange.effects);
    if client.origin.scheme == "https" && policy.is_some_and(|policy| policy.has_hsts) {
        effects.set_headers.push((STRICT_TRANSPORT_SECURITY, HeaderValue::from_static(HSTS)));
    }
    let original = response_policy::applies(route).then(|| Box::new(request.clone()));
    let own = match withheld {
        Some(outcome) => Some(*outcome),
        None => own_response(context, request, effects).await.transpose(),
    };
    let outcome = match own {
        Some(outcome) => outcome.map(publish),
        None => forward(context, request, body, upgrade, effects, &mut exchange.attempts).await.map(
            |(response, lease)| {
                exchange.lease = Some(lease);
                response
            },
        ),
    };
    let mut response = match original {
        Some(mut original) => {
            if let Some(granted) = request.extensions.remove::<AuthResponse>() {
                original.extensions.insert(granted);
            }
            Box::pin(response_policy::apply(context, &original, outcome, effects, &mut exchange.lease))
                .await?
        }
        None => outcome?,
    };
    route.apply_to_response(response.headers_mut());
    Ok(response)
}

/// Applies the route's filters and policy. Returns a response if the request is not to be forwarded.
pub(super) async fn own_response(
    context: RequestContext<'_>,
    request: &mut Parts,
    effects: &mut Effects,
) -> Result<Option<Response<Content>>, Failure> {
    let RequestContext { client, route, host, .. } = context;
    let policy = route.policy.as_deref();
    let cors = policy.and_then(|policy| policy.cors.as_ref());
    let is_preflight = cors.is_some_and(|cors| cors.evaluate(request, &mut effects.response_headers));
    if is_preflight {
        return Ok(Some(empty(StatusCode::NO_CONTENT)));
    }
    let is_relative = policy.is_some_and(|policy| policy.has_relative_redirects);
    if let Some(response) =
        route.snippets.as_ref().and_then(|snippets| snippets.response(request, is_relative))
    {
        return response.map(Some);
    }
    match (route.apply(request, host, &client.origin)?, policy) {
        (Some((status, location)), _) => Ok(Some(redirect(status, location))),
        (None, Some(policy)) => Box::pin(context.apply(policy, request, effects)).await,
        (None, None) => Ok(None),
    }
}

/// Sends the request to its backend. `upgrade` is the protocol that the client asked for.
async fn forward(
    context: RequestContext<'_>,
    request: &mut Parts,
    body: Option<Incoming>,
    upgrade: Option<HeaderValue>,
    effects: &mut Effects,
    attempts: &mut Attempts,
) -> Result<(Response<Content>, Lease), Failure> {
    static NO_POLICY: LazyLock<Policy> = LazyLock::new(Policy::default);
    let RequestContext { client, route, hops, .. } = context;
    let (options, upstream) = (&client.worker.shared.options, route.upstream()?);
    let (policy, is_http2) =
        (route.policy.as_deref().unwrap_or(&NO_POLICY), upstream.protocol() == Protocol::H2c);
    // A gRPC stream may be silent for hours, and has deadlines of its own.
    let (is_timed, timeouts) = (!(is_http2 && headers::is_grpc(request)), route.rule.timeouts);
    let is_replayable = is_http2 || policy.retry.is_some();
    let max_body_bytes = policy.max_body_bytes.into_iter().chain(effects.max_body_bytes).min();
    let upload = match body {
        Some(body) => {
            Upload::new(body, is_timed.then_some(options.body_timeout), is_replayable, max_body_bytes)?
        }
        None => Upload::default(),
    };
    mirror::start(context, &policy.mirrors, request, &upload);
    let upgrade = upgrade.filter(|_| !is_http2).and_then(|protocol| {
        headers::set_upgrade(&mut request.headers, protocol);
        request.extensions.remove::<OnUpgrade>()
    });
    let send_timeout = policy.send_timeout.filter(|_| !upload.is_empty()).unwrap_or_default();
    let response_timeout = policy.read_timeout.unwrap_or(options.backend_timeout).max(send_timeout);
    let has_timeouts = timeouts.request.or(timeouts.backend_request).is_some();
    let awaits_headers = is_timed || policy.has_nginx_defaults && policy.read_timeout.is_some();
    let call = BackendRequest {
        timeouts,
        response_timeout: (awaits_headers && !has_timeouts).then_some(response_timeout),
        connect_timeout: policy.connect_timeout.unwrap_or(options.connect_timeout),
        preferred_endpoint: effects.preferred_endpoint,
        retry: policy.retry.as_deref(),
        ..BackendRequest::new(&client.worker, upstream, request, upload, hops)
    };
    let BackendResponse { mut response, lease, deadline } = call.send(attempts).await?;
    let idle_timeout = options.upgrade_idle_timeout.max(policy.read_timeout.unwrap_or_default());
    clean_response(&mut response, upgrade, idle_timeout, client)?;
    if let Some(affinity) = &policy.affinity
        && let Some(endpoint) = attempts.endpoint.filter(|used| Some(*used) != effects.preferred_endpoint)
    {
        let is_https = forwarded::is_https(&request.headers);
        let cookie = balance::session_cookie(affinity, upstream, endpoint, is_https, jiff::Timestamp::now());
        effects.response_headers.extend(cookie.map(|cookie| (SET_COOKIE, cookie)));
    }
    let gzip = client.worker.shared.options.gzip.then(|| Gzip::negotiate(request, &mut response)).flatten();
    Ok((response.map(|incoming| Content::Backend(incoming, deadline, gzip)), lease))
}

fn find_route(
    client: &Client,
    listener: &Listener,
    host: &str,
    request: &mut Parts,
) -> Result<Route, Failure> {
    if client.server_name.as_ref().is_some_and(|name| listener.routes.is_misdirected(name, host)) {
        return Err(Failure::Misdirected);
    }
    Route::find(&listener.routes, host, request, |total| rand::random_range(0..total))
}

pub(super) fn clean_response(
    response: &mut Response<Incoming>,
    upgrade: Option<OnUpgrade>,
    idle_timeout: Duration,
    client: &Client,
) -> Result<(), Failure> {
    *response.version_mut() = Version::HTTP_11;
    // Transfer-Encoding is not forwarded, so the client would take the coded bytes for the content.
    if headers::has_unknown_coding(response.headers()) {
        return Err(Failure::BackendFailed);
    }
    let is_switching = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let protocol = if is_switching { response.headers().get(UPGRADE).cloned() } else { None };
    headers::remove_hop_by_hop(response.headers_mut());
    if is_switching {
        let (protocol, upgrade) = protocol.zip(upgrade).ok_or(Failure::BackendFailed)?;
        headers::set_upgrade(response.headers_mut(), protocol);
        *client.tunnel.lock() =
            Some(Tunnel { client_side: upgrade, backend_side: hyper::upgrade::on(response), idle_timeout });
    }
    Ok(())
}

fn reject(failure: Failure, text: String, is_grpc: bool, is_head: bool) -> Response<Content> {
    let text = if is_grpc || is_head { Bytes::new() } else { text.into() };
    let mut response = Response::new(Content::Text(text));
    let mut set =
        |name: &'static str, value| response.headers_mut().insert(name, HeaderValue::from_static(value));
    if is_grpc {
        set("content-type", "application/grpc");
        set("grpc-status", failure.grpc_status());
        set("grpc-message", failure.reason());
    } else {
        set("content-type", "text/plain; charset=utf-8");
        *response.status_mut() = failure.status();
    }
    response
}
