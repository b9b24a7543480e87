//! Proxies requests to an aggregated API server, passing the user in `X-Remote-*` headers.

use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use k8s_openapi::api::core::v1::Service;

use super::Delegate;
use crate::egress::Egress;
use crate::egress::endpoints::{self, Eligible};
use crate::egress::tunnel::{Target, proxy};
use crate::error::Error;
use crate::request::User;

/// The time until a proxied response begins.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of this server's own discovery requests.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest document that is read.
const MAX_DOCUMENT_BYTES: usize = 16 << 20;
const EXTRA: &str = "x-remote-extra-";

/// Proxies a request to the delegate, and streams the response.
pub(crate) async fn forward(
    egress: &Egress,
    mut request: Request<Body>,
    user: &User,
    delegate: &Delegate,
) -> Result<Response, Error> {
    let unavailable = || (StatusCode::SERVICE_UNAVAILABLE, "service unavailable\n").into_response();
    if !delegate.is_available {
        return Ok(unavailable());
    }
    let path = request.uri().path_and_query().map_or("/", |path| path.as_str()).to_owned();
    let Ok(target) = target(egress, delegate, path).await else { return Ok(unavailable()) };
    set_identity_headers(request.headers_mut(), user);
    // This is the time until the response begins; streams may go on from there.
    match tokio::time::timeout(TIMEOUT, proxy(&egress.drain, request, &target)).await {
        // A client would follow it with its credentials.
        Ok(Ok(reply))
            if delegate.rejects_redirects
                && reply.status().is_redirection()
                && reply.headers().contains_key(header::LOCATION) =>
        {
            let why = "the backend attempted to redirect this request, which is not permitted";
            Ok((StatusCode::BAD_GATEWAY, why).into_response())
        }
        Ok(reply) => reply,
        Err(_) => Err(Error::Unavailable(format!("{} does not respond in time", delegate.path()))),
    }
}

/// Fetches a document from the delegate as `system:kube-aggregator`.
pub(crate) async fn get(
    egress: &Egress,
    delegate: &Delegate,
    path: &str,
    headers: &[(HeaderName, &str)],
) -> Result<(StatusCode, HeaderMap, Bytes), String> {
    let target = target(egress, delegate, path.to_owned()).await.map_err(|error| error.to_string())?;
    let mut request = Request::new(Body::empty());
    for (name, value) in headers {
        let value = HeaderValue::from_str(value).map_err(|error| error.to_string())?;
        request.headers_mut().insert(name, value);
    }
    let groups = vec!["system:masters".to_owned()];
    let user = User { name: "system:kube-aggregator".to_owned(), groups, ..User::default() };
    set_identity_headers(request.headers_mut(), &user);
    let url = format!("https://{}:{}{path}", target.host, target.port);
    let exchange = async {
        let reply = proxy(&egress.drain, request, &target).await.map_err(|error| error.to_string())?;
        let (parts, body) = reply.into_parts();
        let body = Limited::new(body, MAX_DOCUMENT_BYTES)
            .collect()
            .await
            .map_err(|error| process::error_chain(&*error))?;
        Ok::<_, String>((parts.status, parts.headers, body.to_bytes()))
    };
    match tokio::time::timeout(DISCOVERY_TIMEOUT, exchange).await {
        Ok(reply) => reply.map_err(|why| format!("failing or missing response from {url}: {why}")),
        Err(_) => Err(format!("timed out waiting for {url}")),
    }
}

async fn target(egress: &Egress, delegate: &Delegate, path: String) -> Result<Target, Error> {
    let (namespace, name, port) = &delegate.service;
    let cache = egress.caches.of("", "services").await?;
    let service = cache.get(namespace, name).and_then(|object| object.typed::<Service>());
    let spec = service.as_ref().and_then(|service| service.spec.as_ref());
    let spec = spec.ok_or_else(|| Error::not_found(&*cache.resource, name))?;
    let (host, port) = match (spec.external_name.as_ref(), spec.cluster_ip.as_ref()) {
        (Some(host), _) if spec.type_.as_deref() == Some("ExternalName") => (host.clone(), *port),
        (_, Some(address)) if !delegate.routes_to_endpoints => (address.clone(), *port),
        _ => endpoints::pick(&egress.caches, namespace, name, &port.to_string(), Eligible::Any).await?,
    };
    let name = Some(format!("{name}.{namespace}.svc"));
    Ok(Target { host, port, path, tls: Some(delegate.tls.current()), name, client_host: None })
}

/// Replaces any identity and impersonation headers with those of `user`.
fn set_identity_headers(headers: &mut HeaderMap, user: &User) {
    let forged: Vec<HeaderName> = headers
        .keys()
        .filter(|name| ["x-remote-", "impersonate-"].iter().any(|prefix| name.as_str().starts_with(prefix)))
        .cloned()
        .collect();
    forged.iter().for_each(|name| drop(headers.remove(name)));
    let mut append = |name: &str, value: &str| {
        let name = HeaderName::from_bytes(name.as_bytes());
        if let (Ok(name), Ok(value)) = (name, HeaderValue::from_bytes(value.as_bytes())) {
            headers.append(name, value);
        }
    };
    append("x-remote-user", &user.name);
    if !user.uid.is_empty() {
        append("x-remote-uid", &user.uid);
    }
    user.groups.iter().for_each(|group| append("x-remote-group", group));
    for (key, values) in &user.extra {
        let name = format!("{EXTRA}{}", escape(key));
        values.iter().for_each(|value| append(&name, value));
    }
}

/// Percent-encodes the characters that a header name cannot hold.
fn escape(key: &str) -> String {
    const ESCAPED: &percent_encoding::AsciiSet = &api::URL_COMPONENT
        .remove(b'!')
        .remove(b'#')
        .remove(b'$')
        .remove(b'&')
        .remove(b'\'')
        .remove(b'*')
        .remove(b'+')
        .remove(b'^')
        .remove(b'`')
        .remove(b'|');
    percent_encoding::utf8_percent_encode(key, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_identity_headers_are_replaced() {
        let mut headers = HeaderMap::new();
        for name in ["x-remote-user", "x-remote-group", "x-remote-extra-a", "impersonate-user"] {
            headers.insert(HeaderName::from_static(name), HeaderValue::from_static("root"));
        }
        let extra = [("example.com/id".to_owned(), vec!["7".to_owned()])].into();
        let groups = vec!["dev".to_owned(), "ops".to_owned()];
        set_identity_headers(
            &mut headers,
            &User { name: "bób".to_owned(), uid: String::new(), groups, extra },
        );
        let mut shown: Vec<_> =
            headers.iter().map(|(k, v)| format!("{k}={}", String::from_utf8_lossy(v.as_bytes()))).collect();
        shown.sort();
        let expected = [
            "x-remote-extra-example.com%2fid=7",
            "x-remote-group=dev",
            "x-remote-group=ops",
            "x-remote-user=bób",
        ];
        assert_eq!(shown, expected);
    }
}
