//! `--tracing-config-file`, and the OpenTelemetry span of a request. Upstream: `filters.WithTracing`.

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use serde::Deserialize;
use telemetry::{Config, MAX_SAMPLING_RATE, Provider};

use super::{Context, Head};
use crate::request::{Access, User};
use crate::settings::{read_document, typed};

const VERSIONS: [&str; 3] =
    ["apiserver.config.k8s.io/v1", "apiserver.config.k8s.io/v1beta1", "apiserver.config.k8s.io/v1alpha1"];
/// The groups whose members may have a request sampled.
const TRUSTED_GROUPS: [&str; 2] = ["system:masters", "system:monitoring"];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct TracingConfiguration {
    endpoint: Option<String>,
    sampling_rate_per_million: Option<i64>,
}

/// Starts tracing with a TracingConfiguration file. The advertise address identifies this server.
pub(crate) fn init(path: &Path, address: SocketAddr) -> anyhow::Result<Provider> {
    let config = read_config(path).context("invalid --tracing-config-file")?;
    Ok(telemetry::init(config, "apiserver", ("service.instance.id", address.to_string()))?)
}

fn read_config(path: &Path) -> anyhow::Result<Config> {
    let file: TracingConfiguration = typed(read_document(path)?, "TracingConfiguration", &VERSIONS)?;
    let rate = file.sampling_rate_per_million.unwrap_or_default().try_into().unwrap_or(u32::MAX);
    ensure!(rate <= MAX_SAMPLING_RATE, "samplingRatePerMillion must be from 0 to {MAX_SAMPLING_RATE}");
    let endpoint = file.endpoint.map(|target| target.parse().map_err(|error| anyhow!("endpoint: {error}")));
    Ok(Config { endpoint: endpoint.transpose()?, sampling_rate_per_million: rate })
}

/// Adds a request to a trace, once it is known who sent it.
pub(super) fn accept(head: &Head<'_>, user: Option<&User>, context: &Context) {
    let (span, method) =
        (&context.trace, head.method.map_or_else(|| method(head.access), http::Method::as_str));
    let is_trusted =
        user.is_some_and(|user| user.groups.iter().any(|group| TRUSTED_GROUPS.contains(&&**group)));
    span.accept(fmt::from_fn(|f| f.write_str(&name(method, head.access))), head.headers, is_trusted);
    span.set("audit-id", &context.id);
    span.set("http.request.method", method);
    match head.uri.and_then(http::Uri::path_and_query) {
        Some(target) => span.set("http.target", target),
        None => span.set("http.target", fmt::from_fn(|f| f.write_str(&head.access.url()))),
    }
    if let Some(agent) = head.headers.get(http::header::USER_AGENT) {
        span.set("user_agent.original", agent.as_bytes().escape_ascii());
    }
    if let Some(peer) = head.peer {
        span.set("network.peer.address", peer.address.ip());
    }
}

/// The method of the REST request that a gRPC call stands for.
fn method(access: &Access) -> &'static str {
    match &*access.verb {
        "create" => "POST",
        "update" => "PUT",
        "patch" => "PATCH",
        "delete" | "deletecollection" => "DELETE",
        _ => "GET",
    }
}

fn name(method: &str, access: &Access) -> String {
    if !access.is_resource() {
        return method.to_owned();
    }
    let mask = |value: &str, placeholder: &str| if value.is_empty() { "" } else { placeholder }.to_owned();
    let (namespace, name) = (mask(&access.namespace, "{:namespace}"), mask(&access.name, "{:name}"));
    format!("{method} {}", Access { namespace, name, ..access.clone() }.url())
}
