//! Subresources that open a stream: logs, exec, attach and port-forward of pods, and proxies.

mod links;
mod options;
mod proxy;

use std::fmt::Write;
use std::sync::Arc;

use api::{Cause, FieldError, Resource};
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use k8s_openapi::api::core::v1::Pod;
use process::features::Feature;
use serde_json::{Value, json};

use super::Handlers;
use crate::admission::{Attributes, Chain, Operation};
use crate::egress::tunnel::{self, Target};
use crate::egress::{Egress, spdy_tunnel};
use crate::error::Error;
use crate::offload;
use crate::request::{Access, Options, Query, User, Warnings};
use crate::storage::Caches;

/// How much of a backend's error response is shown.
const MAX_ERROR_BYTES: usize = 4_096;

/// Subresources that open a stream.
pub(crate) const STREAMS: [&str; 5] = ["log", "exec", "attach", "portforward", "proxy"];

/// Whether the subresource opens a stream.
pub(crate) fn is_stream(resource: &Resource, subresource: &str) -> bool {
    let has_streams = matches!(resource.kind.as_str(), "Pod" | "Node" | "Service");
    resource.group.is_empty() && has_streams && STREAMS.contains(&subresource)
}

/// Admits a connect request, and proxies it to the kubelet or backend.
pub(crate) async fn connect(
    handlers: &Handlers,
    request: Request<Body>,
    access: &Access,
    resource: &Arc<Resource>,
    user: User,
    query: &Query,
    warnings: &Warnings,
) -> Result<Response, Error> {
    let opens_session = matches!(access.subresource.as_str(), "exec" | "attach" | "portforward");
    if opens_session
        && access.verb != "create"
        && Feature::AuthorizePodWebsocketUpgradeCreatePermission.is_enabled()
    {
        // A WebSocket upgrade is a GET, but exec, attach and port-forward require the verb `create`.
        let create = Access { verb: "create".into(), ..access.clone() };
        handlers.authorizer.require(&user, &create).await?;
    }
    let options = options::parse(access, request.uri(), query)?;
    admit(&handlers.admission, resource, access, &user, options, warnings).await?;
    let target = match access.subresource.as_str() {
        "proxy" => return proxy::connect(&handlers.egress, request, access).await,
        "log" => match log_target(&handlers.egress, access, query).await? {
            Some(target) => target,
            None => return Ok(StatusCode::NO_CONTENT.into_response()),
        },
        _ => session_target(&handlers.egress, access, query).await?,
    };
    if opens_session && !request.headers().contains_key(header::UPGRADE) {
        return Err(Error::BadRequest("Upgrade request required".to_owned()));
    }
    let may_tunnel = access.subresource == "portforward" && Feature::PortForwardWebsockets.is_enabled();
    let reply = if may_tunnel && spdy_tunnel::is_requested(request.headers()) {
        spdy_tunnel::proxy(&handlers.egress.drain, request, &target).await?
    } else {
        tunnel::proxy(&handlers.egress.drain, request, &target).await?
    };
    if reply.status().is_redirection() {
        return Err(Error::internal("the kubelet responded with a redirect, which is not followed"));
    }
    if reply.status().as_u16() < 400 {
        return Ok(reply);
    }
    Err(rejection(reply).await)
}

/// An error page of the kubelet as a `Status`.
async fn rejection(reply: Response) -> Error {
    let code = reply.status();
    let body = Limited::new(reply.into_body(), MAX_ERROR_BYTES)
        .collect()
        .await
        .map(|body| body.to_bytes())
        .unwrap_or_default();
    let text = String::from_utf8_lossy(&body).trim().to_owned();

    let (reason, message) = match code {
        StatusCode::BAD_REQUEST => return Error::BadRequest(text),
        StatusCode::NOT_FOUND => ("NotFound", text),
        StatusCode::UNAUTHORIZED => {
            ("Unauthorized", "the kubelet rejected the API server's client certificate".to_owned())
        }
        StatusCode::FORBIDDEN => ("Forbidden", text),
        StatusCode::TOO_MANY_REQUESTS => ("TooManyRequests", text),
        StatusCode::SERVICE_UNAVAILABLE => ("ServiceUnavailable", text),
        _ => return Error::internal(text),
    };
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "message": message,
        "reason": reason, "code": code.as_u16()});
    Error::Status(Box::new(status))
}

/// Runs admission on the connect options.
async fn admit(
    admission: &Chain,
    resource: &Arc<Resource>,
    access: &Access,
    user: &User,
    mut options: Value,
    warnings: &Warnings,
) -> Result<(), Error> {
    let Some(part) = resource.subresource(&access.subresource).filter(|_| access.subresource != "log") else {
        return Ok(());
    };
    options["apiVersion"] = "v1".into();
    options["kind"] = part.takes.2.as_str().into();

    let none = Options::default();
    let attributes = Attributes {
        resource,
        subresource: &access.subresource,
        operation: Operation::Connect,
        namespace: &access.namespace,
        name: &access.name,
        user,
        old: None,
        dry_run: false,
        options: &none,
        warnings,
    };
    admission.mutate(&attributes, &mut options).await?;
    admission.validate(&attributes, &options).await
}

/// Reads a pod consistently.
async fn pod(caches: &Caches, namespace: &str, name: &str) -> Result<Arc<Pod>, Error> {
    let found = caches.live("", "pods", namespace, name).await?;
    offload::charge(found.size()).await;
    api::decode::from_slice(&found.json()).map(Arc::new).map_err(Error::internal)
}

async fn log_target(egress: &Egress, access: &Access, query: &Query) -> Result<Option<Target>, Error> {
    let numbers = ["sinceSeconds", "tailLines", "limitBytes"]
        .map(|name| query.integer(name).map(|value| (name, value)));
    let since = query.text("sinceTime");
    if let Some(field_error) = api::decode::time_error(since).filter(|_| !since.is_empty()) {
        return Err(Error::BadRequest(field_error));
    }
    let mut errors = Vec::new();
    let mut parameters = Vec::new();
    for number in numbers {
        let (name, Some(value)) = number? else { continue };
        let min = i64::from(name != "tailLines");
        if value < min {
            let why = if min == 0 { "must be greater than or equal to 0" } else { "must be greater than 0" };
            errors.push(FieldError::new(Cause::Invalid, name, Some(&value.into()), why));
        }
        parameters.push((name, value.to_string()));
    }
    if !query.text("sinceSeconds").is_empty() && !query.text("sinceTime").is_empty() {
        let message = "Forbidden: at most one of `sinceTime` or `sinceSeconds` may be specified".to_owned();
        errors.push(FieldError { cause: Cause::Forbidden, field: "[]".to_owned(), message });
    }
    if !query.all("stream").is_empty() {
        errors.push(FieldError::new(Cause::Forbidden, "stream", None, "may not be specified"));
    }
    if !errors.is_empty() {
        return Err(Error::invalid_kind("", "PodLogOptions", &access.name, errors));
    }
    let pod = pod(&egress.caches, &access.namespace, &access.name).await?;
    let container = container(&pod, query.text("container"))?;
    let Some(node) = node_of(&pod) else { return Ok(None) };
    for flag in ["follow", "previous", "timestamps"] {
        if query.boolean(flag) == Some(true) {
            parameters.push((flag, "true".to_owned()));
        }
    }
    if !since.is_empty() {
        parameters.push(("sinceTime", since.to_owned()));
    }
    let path = format!("/containerLogs/{}/{}/{container}", access.namespace, access.name);
    let mut target = egress.kubelet(node, with_query(path, &parameters)).await?;
    if query.boolean("insecureSkipTLSVerifyBackend") == Some(true) {
        target.tls = Some(egress.unverified_kubelet_tls.current());
    }
    Ok(Some(target))
}

async fn session_target(egress: &Egress, access: &Access, query: &Query) -> Result<Target, Error> {
    let pod = pod(&egress.caches, &access.namespace, &access.name).await?;
    let mut parameters: Vec<(&str, String)> = Vec::new();
    let Access { namespace, name, .. } = access;
    let path = match access.subresource.as_str() {
        "portforward" => {
            parameters.extend(query.all("ports").into_iter().map(|port| ("port", port)));
            format!("/portForward/{namespace}/{name}")
        }
        kind => {
            for (flag, name) in
                [("stdin", "input"), ("stdout", "output"), ("stderr", "error"), ("tty", "tty")]
            {
                if query.boolean(flag) == Some(true) {
                    parameters.push((name, "1".to_owned()));
                }
            }
            parameters.extend(query.all("command").into_iter().map(|word| ("command", word)));
            format!("/{kind}/{namespace}/{name}/{}", container(&pod, query.text("container"))?)
        }
    };
    let node = node_of(&pod)
        .ok_or_else(|| Error::BadRequest(format!("pod {} does not have a host assigned", access.name)))?;
    egress.kubelet(node, with_query(path, &parameters)).await
}

fn node_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref().filter(|node| !node.is_empty())
}

/// The container asked for, or the only one.
fn container(pod: &Pod, wanted: &str) -> Result<String, Error> {
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    let spec = pod.spec.clone().unwrap_or_default();
    let names: Vec<_> = spec.containers.iter().map(|container| container.name.clone()).collect();
    let init: Vec<_> =
        spec.init_containers.iter().flatten().map(|container| container.name.clone()).collect();
    let debug = spec.ephemeral_containers.iter().flatten().map(|container| container.name.clone());
    if !wanted.is_empty() {
        let known = names.iter().chain(&init).cloned().chain(debug).any(|one| one == wanted);
        let reject = || Error::BadRequest(format!("container {wanted} is not valid for pod {name}"));
        return known.then(|| wanted.to_owned()).ok_or_else(reject);
    }
    if let [only] = &names[..] {
        return Ok(only.clone());
    }
    let mut text =
        format!("a container name must be specified for pod {name}, choose one of: [{}]", names.join(" "));
    if !init.is_empty() {
        let _ = write!(text, " or one of the init containers: [{}]", init.join(" "));
    }
    Err(Error::BadRequest(text))
}

fn with_query(mut path: String, parameters: &[(&str, String)]) -> String {
    for (at, (name, value)) in parameters.iter().enumerate() {
        let _ = write!(path, "{}{name}={}", if at == 0 { '?' } else { '&' }, api::percent_encode(value));
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_kubelets_rejection_keeps_its_code() {
        for code in [400, 401, 403, 404, 429, 500, 503] {
            let reply = StatusCode::from_u16(code).unwrap().into_response();
            assert_eq!(rejection(reply).await.code(), code);
        }
    }
}
