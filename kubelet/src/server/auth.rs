//! Who may use the kubelet API: whoever the API server lets use this node's subresources.

use std::collections::HashMap;

use axum::extract::{Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use client::{Client, Error, Raw, Target, WriteOptions};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec};
use k8s_openapi::api::authorization::v1::{ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec};
use parking_lot::Mutex;
use process::server::Peer;
use serde::Serialize;
use serde::de::DeserializeOwned;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::Handlers;
use super::tls::ClientCas;

/// How long an answer of the API server counts (upstream: 5 min for yes, 30 s for no; tokens 2 min).
const ALLOWED: SignedDuration = SignedDuration::from_mins(5);
const DENIED: SignedDuration = SignedDuration::from_secs(30);
/// Answers remembered; forgotten all at once when full.
const REMEMBERED: usize = 1_000;
const MASTERS: &str = "system:masters";

/// Somebody who proved who they are.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct User {
    name: String,
    groups: Vec<String>,
}

/// User, verb, subresource.
type Question = (User, &'static str, &'static str);

/// Asks the API server, and remembers what it said.
pub(crate) struct Auth {
    client: Client,
    node: String,
    client_cas: ClientCas,
    answers: Mutex<HashMap<Question, (bool, Timestamp)>>,
    tokens: Mutex<HashMap<String, (User, Timestamp)>>,
}

/// Lets a request pass, or answers 401 or 403.
pub(crate) async fn check(State(handlers): State<Handlers>, request: Request, next: Next) -> Response {
    let auth = &handlers.auth;
    let peer = request.extensions().get::<Peer>();
    let certified = peer.and_then(|peer| auth.client_cas.verified(&peer.certificates)).and_then(user_of);
    let bearer = request.headers().get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    let token = bearer.and_then(|value| value.strip_prefix("Bearer ")).map(str::to_owned);
    let user = match certified {
        Some(user) => Ok(Some(user)),
        None => auth.bearer_of(token).await,
    };
    let user = match user {
        Ok(Some(user)) => user,
        Ok(None) => return (StatusCode::UNAUTHORIZED, "Unauthorized").into_response(),
        Err(error) => return (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    };
    let verb = verb(request.method());
    let subresources = subresources(request.uri().path());
    for subresource in subresources {
        match auth.may(&user, verb, subresource).await {
            Ok(true) => return next.run(request).await,
            Ok(false) => {}
            Err(error) => {
                let message = format!(
                    "Authorization error (user={}, verb={verb}, resource=nodes, subresource={subresource}): {error}",
                    user.name
                );
                return (StatusCode::INTERNAL_SERVER_ERROR, message).into_response();
            }
        }
    }
    let last = subresources.last().unwrap_or(&"proxy");
    let message =
        format!("Forbidden (user={}, verb={verb}, resource=nodes, subresource(s)=[{last}])", user.name);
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
        "stats" => &["stats"],
        "metrics" => &["metrics"],
        "logs" => &["log"],
        "checkpoint" => &["checkpoint"],
        _ => &["proxy"],
    }
}

impl Auth {
    /// Asks for this node.
    pub(super) fn new(client: Client, node: String, client_cas: ClientCas) -> Self {
        Self { client, node, client_cas, answers: Mutex::default(), tokens: Mutex::default() }
    }

    /// Whose token it is.
    async fn bearer_of(&self, token: Option<String>) -> Result<Option<User>, Error> {
        let Some(token) = token else { return Ok(None) };
        let now = Timestamp::now();
        if let Some((user, _)) = self.tokens.lock().get(&token).filter(|(_, until)| now < *until) {
            return Ok(Some(user.clone()));
        }
        let spec = TokenReviewSpec { token: token.clone(), ..TokenReviewSpec::default() };
        let review: TokenReview = self.ask(&TokenReview { spec, ..TokenReview::default() }).await?;
        let info =
            review.status.filter(|status| status.authenticated == Some(true)).and_then(|status| status.user);
        let user = info.map(|info| User {
            name: info.username.unwrap_or_default(),
            groups: info.groups.unwrap_or_default(),
        });
        if let Some(user) = &user {
            remember(&self.tokens, token, (user.clone(), now + SignedDuration::from_mins(2)));
        }
        Ok(user)
    }

    async fn may(&self, user: &User, verb: &'static str, subresource: &'static str) -> Result<bool, Error> {
        if user.groups.iter().any(|group| group == MASTERS) {
            return Ok(true);
        }
        let question = (user.clone(), verb, subresource);
        let now = Timestamp::now();
        if let Some((allowed, _)) = self.answers.lock().get(&question).filter(|(_, until)| now < *until) {
            return Ok(*allowed);
        }
        let attributes = ResourceAttributes {
            verb: Some(verb.to_owned()),
            version: Some("v1".to_owned()),
            resource: Some("nodes".to_owned()),
            subresource: Some(subresource.to_owned()),
            name: Some(self.node.clone()),
            ..ResourceAttributes::default()
        };
        let spec = SubjectAccessReviewSpec {
            user: Some(user.name.clone()),
            groups: Some(user.groups.clone()),
            resource_attributes: Some(attributes),
            ..SubjectAccessReviewSpec::default()
        };
        let review: SubjectAccessReview =
            self.ask(&SubjectAccessReview { spec, ..SubjectAccessReview::default() }).await?;
        let allowed = review.status.is_some_and(|status| status.allowed);
        remember(&self.answers, question, (allowed, now + if allowed { ALLOWED } else { DENIED }));
        Ok(allowed)
    }

    /// Posts a review, which is an object that is answered, not stored.
    async fn ask<K: k8s_openapi::Resource + Serialize + DeserializeOwned>(
        &self,
        review: &K,
    ) -> Result<K, Error> {
        let body = serde_json::to_vec(review).expect("API types have string keys only");
        let answer =
            self.client.create(&Target::of::<K>(), Raw::from(body), &WriteOptions::default()).await?;
        serde_json::from_slice(&answer).map_err(|error| Error::Protocol(error.to_string()))
    }
}

fn remember<K: std::hash::Hash + Eq, V>(answers: &Mutex<HashMap<K, V>>, question: K, answer: V) {
    let mut answers = answers.lock();
    if answers.len() >= REMEMBERED {
        answers.clear();
    }
    answers.insert(question, answer);
}

/// The user that a verified certificate names: common name and organizations.
fn user_of(der: &[u8]) -> Option<User> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let subject = certificate.subject();
    let name = subject.iter_common_name().next()?.as_str().ok()?.to_owned();
    let groups = subject.iter_organization().filter_map(|group| group.as_str().ok()).map(str::to_owned);
    Some(User { name, groups: groups.collect() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, DnType, KeyPair};

    #[test]
    fn a_certificate_names_user_and_groups() {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "kube-apiserver-kubelet-client");
        params.distinguished_name.push(DnType::OrganizationName, MASTERS);
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let user = user_of(certificate.der()).unwrap();
        assert_eq!(
            (user.name.as_str(), user.groups),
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
