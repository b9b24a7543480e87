//! Authentication and authorization of the kubelet API, delegated to the API server by subresource of the Node.

use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine};
use client::Client;
use client::delegation::{Delegation, Subject, User};
use process::server::Peer;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::ServerState;
use super::revocation::{self, RevocationCache};
use super::tls::ClientCas;

/// Verifies client certificates, and asks the API server about revocations, tokens and permissions.
pub(super) struct Auth {
    pub(super) delegation: Delegation,
    pub(super) client: Client,
    pub(super) revocations: RevocationCache,
    pub(super) node: String,
    pub(super) client_cas: ClientCas,
}

/// Middleware that passes an authorized request on, and responds with 401 or 403 otherwise.
pub(crate) async fn check(State(state): State<ServerState>, request: Request, next: Next) -> Response {
    let auth = &state.auth;
    let peer = request.extensions().get::<Peer>();
    let certified = peer.and_then(|peer| auth.client_cas.verified(&peer.certificates)).and_then(user_of);
    let user = match certified {
        Some(user) => {
            let is_revoked =
                auth.revocations.is_revoked(&user, revocation::review(&auth.client, &user)).await;
            Ok((!is_revoked).then_some(user))
        }
        None => auth.delegation.authenticate(request.headers()).await,
    };
    let user = match user {
        Ok(Some(user)) => user,
        Ok(None) => return (StatusCode::UNAUTHORIZED, "Unauthorized").into_response(),
        Err(error) => return (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    };
    let verb = verb(request.method());
    let subresources = subresources(request.uri().path());
    for &subresource in subresources {
        let subject = Subject::Node { name: auth.node.clone(), subresource };
        match auth.delegation.authorize(&user, verb, subject).await {
            Ok(true) => return next.run(request).await,
            Ok(false) => {}
            Err(error) => {
                let message = format!(
                    "Authorization error (user={}, verb={verb}, resource=nodes, subresource={subresource}): {error}",
                    user.username
                );
                return (StatusCode::INTERNAL_SERVER_ERROR, message).into_response();
            }
        }
    }
    let last = subresources.last().unwrap_or(&"proxy");
    let message =
        format!("Forbidden (user={}, verb={verb}, resource=nodes, subresource(s)=[{last}])", user.username);
    (StatusCode::FORBIDDEN, message).into_response()
}

fn verb(method: &Method) -> &'static str {
    match *method {
        Method::POST => "create",
        Method::PUT => "update",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        _ => "get",
    }
}

/// The subresources of a node of which any one allows the path.
fn subresources(path: &str) -> &'static [&'static str] {
    match path.split('/').nth(1).unwrap_or_default() {
        "pods" | "runningpods" => &["pods", "proxy"],
        "healthz" | "livez" | "readyz" => &["healthz", "proxy"],
        "configz" => &["configz", "proxy"],
        "flagz" => &["configz"],
        "statusz" => &["statusz"],
        "stats" => &["stats"],
        "metrics" => &["metrics"],
        "logs" => &["log"],
        "checkpoint" => &["checkpoint"],
        _ => &["proxy"],
    }
}

/// The user that a verified certificate names: its last common name, as in Go, and its organizations.
fn user_of(der: &[u8]) -> Option<User> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let subject = certificate.subject();
    let username = subject.iter_common_name().last()?.as_str().ok()?.to_owned();
    let groups = subject.iter_organization().filter_map(|group| group.as_str().ok()).map(str::to_owned);
    let extra = [(revocation::CERTIFICATE.to_owned(), vec![BASE64_STANDARD.encode(der)])].into();
    Some(User { username, groups: groups.collect(), extra, ..User::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, DnType, KeyPair};

    const MASTERS: &str = "system:masters";

    #[test]
    fn a_certificate_names_user_and_groups() {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "kube-apiserver-kubelet-client");
        params.distinguished_name.push(DnType::OrganizationName, MASTERS);
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let user = user_of(certificate.der()).unwrap();
        assert_eq!(
            user.extra["windlass.dev/client-certificate"],
            [BASE64_STANDARD.encode(certificate.der())]
        );
        assert_eq!(
            (user.username.as_str(), user.groups),
            ("kube-apiserver-kubelet-client", vec![MASTERS.to_owned()])
        );
    }

    #[test]
    fn paths_need_what_upstream_asks_for() {
        assert_eq!(subresources("/exec/ns/pod/c"), ["proxy"]);
        assert_eq!(subresources("/stats/summary"), ["stats"]);
        assert_eq!(subresources("/metrics/resource"), ["metrics"]);
        assert_eq!(subresources("/configz"), ["configz", "proxy"]);
        assert_eq!(subresources("/logs/pods/x"), ["log"]);
        assert_eq!(subresources("/pods"), ["pods", "proxy"]);
    }
}
