//! Non-resource paths: discovery, health, version, metrics and service account keys.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::response::{IntoResponse, Response};
use http::{HeaderMap, Method, StatusCode, header};
use process::Health;
use process::zpages::{self, Page};
use serde_json::{Value, json};

use super::discovery::{self, AGGREGATED};
use super::encode::{json_response, value_response};
use super::negotiation::{Format, Negotiated, Offer, Range, check_route, negotiate, ranges};
use super::openapi::Documents;
use crate::auth::Authenticator;
use crate::error::Error;
use crate::metrics;
use crate::offload::UNKNOWN_COST;
use crate::request::Query;
use crate::resource_metrics::GROUP;
use crate::scheme::Scheme;
use crate::storage::Caches;

/// Lets relying parties cache the service account issuer's documents.
const CACHE_PUBLIC: (&str, &str) = ("cache-control", "public, max-age=3600");

/// The dependencies of the non-resource paths.
pub(crate) struct Routes {
    pub(crate) scheme: Arc<Scheme>,
    pub(crate) caches: Arc<Caches>,
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) health: Health,
    pub(crate) documents: Documents,
    /// The advertise address.
    pub(crate) address: SocketAddr,
    /// `--service-account-jwks-uri`.
    pub(crate) jwks_uri: Option<String>,
}

/// The cost of [`serve`] for a path: discovery grows with the custom resources, and OpenAPI with their schemas.
pub(super) fn cost(scheme: &Scheme, path: &str) -> usize {
    const COST_PER_RESOURCE: usize = 256;
    match path.split('/').nth(1) {
        Some("openapi") => UNKNOWN_COST,
        Some("" | "api" | "apis") => scheme.custom_count() * COST_PER_RESOURCE,
        _ => 0,
    }
}

/// Updates the sizes of the stores for a scrape. A store that does not respond has no series.
pub(super) async fn measure_stores(caches: &Caches) {
    const TIMEOUT: Duration = Duration::from_secs(1);
    for (index, cacher) in caches.cachers().iter().enumerate() {
        let id = format!("etcd-{index}");
        match tokio::time::timeout(TIMEOUT, cacher.kv.size()).await {
            Ok(Some(size)) => metrics::STORAGE_SIZE.with_label_values(&[&id]).set(size),
            _ => drop(metrics::STORAGE_SIZE.remove_label_values(&[&id])),
        }
    }
}

/// Serves a non-resource path.
pub(super) fn serve(
    routes: &Routes,
    method: &Method,
    path: &str,
    query: &Query,
    headers: &HeaderMap,
) -> Result<Response, Error> {
    crate::handlers::requested_timeout(query)?;
    let parts: Vec<&str> = path.trim_end_matches('/').split('/').skip(1).collect();
    // The other paths accept any method.
    let is_strict =
        matches!(&parts[..], ["version"] | ["api", ..] | ["apis", _, _] | [".well-known" | "openid", ..]);
    if is_strict && method != Method::GET {
        return Err(Error::MethodNotAllowed);
    }
    let is_directory = path.len() > 1 && path.ends_with('/');
    if is_directory
        && matches!(parts[..], ["healthz" | "livez" | "readyz" | "metrics" | "statusz" | "flagz", ..])
    {
        return Ok(page_not_found());
    }
    let document = match &parts[..] {
        [] => json!({"paths": paths(&routes.scheme)}),
        ["version"] => version(),
        ["version", ..] => return Err(Error::NoSuchPath),
        ["api"] | ["apis"] => {
            let core = parts[0] == "api";
            if wants_aggregated(headers) {
                return Ok(aggregated(&routes.scheme, core));
            }
            if core {
                discovery::core_versions(&routes.address.to_string())
            } else {
                discovery::group_list(&routes.scheme)
            }
        }
        ["api", version] => discovery::resources(&routes.scheme, "", version).ok_or(Error::NoSuchPath)?,
        ["apis", group] => match discovery::group(&routes.scheme, group) {
            Some(group) => group,
            None => return Ok(page_not_found()),
        },
        ["apis", group, version] => match discovery::resources(&routes.scheme, group, version) {
            Some(resources) => resources,
            None if routes.scheme.is_builtin(group) => return Err(Error::NoSuchPath),
            None => return Ok(page_not_found()),
        },
        ["openapi", ..] => {
            let document_path = if is_directory { "" } else { &path["/openapi/".len().min(path.len())..] };
            let nothing = || match parts.get(1) {
                Some(&"v3") => StatusCode::NOT_FOUND.into_response(),
                _ => page_not_found(),
            };
            return Ok(routes
                .documents
                .serve(&routes.scheme, document_path, headers)?
                .unwrap_or_else(nothing));
        }
        ["healthz" | "livez" | "readyz", ..] => return Ok(health(&routes.health, &parts, query)),
        ["statusz"] => return Ok(Page::Statusz.respond(headers)),
        ["flagz"] => return Ok(Page::Flagz.respond(headers)),
        ["metrics"] => return Ok(metrics::all(|| routes.caches.counts())),
        ["metrics", "slis"] => return Ok(process::slis(&routes.health)),
        [".well-known", "openid-configuration"] => {
            return Ok((
                [CACHE_PUBLIC],
                value_response(StatusCode::OK, &openid(routes), &Negotiated::default()),
            )
                .into_response());
        }
        ["openid", "v1", "jwks"] => {
            check_route(headers, &["application/jwk-set+json"])?;
            let keys = routes.authenticator.tokens.public_keys();
            let body = json!({"keys": keys}).to_string();
            return Ok(([("content-type", "application/jwk-set+json"), CACHE_PUBLIC], body).into_response());
        }
        _ => return Ok(page_not_found()),
    };
    let negotiated = match &parts[..] {
        ["version"] => check_route(headers, &["application/json"]).map(|()| Negotiated::default())?,
        ["api", ..] | ["apis", _, _] => negotiate(headers, query, Offer::DISCOVERY)?,
        ["apis", ..] => negotiate(headers, query, Offer::ANY)?,
        _ => Negotiated::default(),
    };
    if matches!(parts[..], ["api" | "apis", ..]) && negotiated.format == Format::Json {
        return Ok(json_response(StatusCode::OK, discovery::to_json(&document, negotiated.pretty).into()));
    }
    Ok(value_response(StatusCode::OK, &document, &negotiated))
}

/// The plain-text 404 of Go's HTTP server.
pub(super) fn page_not_found() -> Response {
    (StatusCode::NOT_FOUND, [("x-content-type-options", "nosniff")], "404 page not found\n").into_response()
}

/// Whether the client accepts aggregated discovery, at any quality.
fn wants_aggregated(headers: &HeaderMap) -> bool {
    let is_wanted = |range: &Range<'_>| {
        matches!(range.media, "application/json" | "*/*")
            && [("as", AGGREGATED), ("g", "apidiscovery.k8s.io"), ("v", "v2")]
                .iter()
                .all(|(name, value)| range.parameter(name) == *value)
    };
    ranges(headers).iter().any(is_wanted)
}

fn aggregated(scheme: &Scheme, core: bool) -> Response {
    let body = serde_json::to_vec(&discovery::aggregated(scheme, core)).expect("a tree has string keys only");
    let media = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
    ([(header::CONTENT_TYPE, media), (header::VARY, "Accept")], body).into_response()
}

fn version() -> Value {
    let [major, minor] = process::version();
    let previous = minor.parse::<u32>().expect("a minor version is a number") - 1;
    json!({
        "major": major, "minor": minor, "emulationMajor": major, "emulationMinor": minor,
        "minCompatibilityMajor": major, "minCompatibilityMinor": previous.to_string(),
        "gitVersion": api::Release::served().git_version(), "gitCommit": "", "gitTreeState": "clean", "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": concat!("windlass-", env!("CARGO_PKG_VERSION")), "compiler": "rustc",
        "platform": process::PLATFORM,
    })
}

fn paths(scheme: &Scheme) -> Vec<String> {
    let fixed = [
        "/.well-known/openid-configuration",
        "/api",
        "/api/v1",
        "/apis",
        "/healthz",
        "/livez",
        "/metrics",
        "/openapi/v2",
        "/openapi/v3",
        "/openid/v1/jwks",
        "/readyz",
        "/version",
    ];
    let mut paths: Vec<String> = fixed.into_iter().chain(zpages::paths()).map(str::to_owned).collect();
    for resource in
        scheme.enabled.iter().chain(&scheme.custom()).filter(|resource| !resource.group.is_empty())
    {
        paths.push(format!("/apis/{}", resource.group));
        paths.push(format!("/apis/{}/{}", resource.group, resource.version));
    }
    for other in scheme.delegates().iter().filter(|one| !one.group.is_empty()) {
        paths.push(format!("/apis/{}", other.group));
        paths.push(format!("/{}", other.path()));
    }
    for version in scheme.resource_metrics_versions() {
        paths.extend([format!("/apis/{GROUP}"), format!("/apis/{GROUP}/{version}")]);
    }
    paths.sort();
    paths.dedup();
    paths
}

fn health(health: &Health, parts: &[&str], query: &Query) -> Response {
    let (endpoint, check) = (parts[0], parts[1..].join("/"));
    match health.state_of(&check) {
        Some(Ok(())) => return "ok".into_response(),
        Some(Err(why)) => {
            let text = format!("internal server error: {why}\n");
            return (StatusCode::INTERNAL_SERVER_ERROR, text).into_response();
        }
        None if check == "ping" => return "ok".into_response(),
        None if parts.len() > 1 => return page_not_found(),
        None => {}
    }
    let verbose = query.boolean("verbose").is_some();
    if endpoint == "livez" && !verbose {
        return "ok".into_response();
    }
    let (ready, text) = health.report(endpoint, verbose, &query.all("exclude"));
    let code = if ready { StatusCode::OK } else { StatusCode::INTERNAL_SERVER_ERROR };
    (code, text).into_response()
}

fn openid(routes: &Routes) -> Value {
    let issuer = &routes.authenticator.tokens.issuers[0];
    let keys = routes.jwks_uri.clone();
    let keys = keys.unwrap_or_else(|| format!("https://{}/openid/v1/jwks", routes.address));
    let public = routes.authenticator.tokens.public_keys();
    let algorithms: BTreeSet<&str> = public.iter().filter_map(|key| key["alg"].as_str()).collect();
    json!({"issuer": issuer, "jwks_uri": keys, "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"], "id_token_signing_alg_values_supported": algorithms})
}
