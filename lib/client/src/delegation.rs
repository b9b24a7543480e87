//! Delegated authentication and authorization by TokenReview and SubjectAccessReview, with cached results, as
//! upstream's `DelegatingAuthenticatorConfig` and `DelegatingAuthorizerConfig`.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::time::Duration;

use http::{HeaderMap, header};
use k8s_openapi::api::authentication::v1::TokenReview;
use k8s_openapi::api::authorization::v1::SubjectAccessReview;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::typed::{decode, encode};
use crate::{Client, Error, Target, WriteOptions};

/// How long a result is cached, as in upstream's kubelet.
const AUTHENTICATED_TTL: Duration = Duration::from_secs(120);
const ALLOWED_TTL: Duration = Duration::from_secs(300);
const DENIED_TTL: Duration = Duration::from_secs(30);
/// The most entries in a cache; a full one is emptied.
const MAX_CACHE_ENTRIES: usize = 1_000;
const MASTERS: &str = "system:masters";

/// An authenticated client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(default)]
pub struct User {
    /// The user's name, such as `system:serviceaccount:monitoring:prometheus`.
    pub username: String,
    /// Empty if the authenticator gives none.
    pub uid: String,
    /// The user's groups.
    pub groups: Vec<String>,
    /// Further claims, for a webhook authorizer.
    pub extra: BTreeMap<String, Vec<String>>,
}

/// What a request is for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Subject {
    /// A subresource of a Node.
    Node {
        /// The Node's name.
        name: String,
        /// The subresource, such as `metrics`.
        subresource: &'static str,
    },
    /// A non-resource URL.
    Path(String),
}

type TtlCache<K, V> = Mutex<HashMap<K, (V, Instant)>>;

/// Authenticates and authorizes a component's requests by asking the API server.
pub struct Delegation {
    client: Client,
    tokens: TtlCache<String, User>,
    permissions: TtlCache<(User, &'static str, Subject), bool>,
}

#[derive(Deserialize)]
struct Review {
    #[serde(default)]
    status: ReviewStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ReviewStatus {
    authenticated: bool,
    user: User,
    allowed: bool,
}

impl Delegation {
    /// `client` must be allowed to create both kinds of review.
    pub fn new(client: Client) -> Self {
        Self { client, tokens: Mutex::default(), permissions: Mutex::default() }
    }

    /// The owner of the bearer token in `headers`; `None` without a valid one.
    pub async fn authenticate(&self, headers: &HeaderMap) -> Result<Option<User>, Error> {
        let value = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let token = value.and_then(|value| value.strip_prefix("Bearer ")).filter(|token| !token.is_empty());
        let Some(token) = token.map(str::to_owned) else { return Ok(None) };
        if let Some(user) = cached(&self.tokens, &token) {
            return Ok(Some(user));
        }
        let status = self.review::<TokenReview>(json!({"token": token})).await?;
        if !status.authenticated {
            return Ok(None);
        }
        cache(&self.tokens, token, status.user.clone(), AUTHENTICATED_TTL);
        Ok(Some(status.user))
    }

    /// Whether the user has the permission. `system:masters` has all, also while the API server is down.
    pub async fn authorize(&self, user: &User, verb: &'static str, subject: Subject) -> Result<bool, Error> {
        if user.groups.iter().any(|group| group == MASTERS) {
            return Ok(true);
        }
        let key = (user.clone(), verb, subject);
        if let Some(allowed) = cached(&self.permissions, &key) {
            return Ok(allowed);
        }
        let mut spec =
            json!({"user": user.username, "uid": user.uid, "groups": user.groups, "extra": user.extra});
        match &key.2 {
            Subject::Path(path) => spec["nonResourceAttributes"] = json!({"verb": verb, "path": path}),
            Subject::Node { name, subresource } => {
                spec["resourceAttributes"] = json!({
                    "verb": verb, "version": "v1", "resource": "nodes", "subresource": subresource, "name": name,
                });
            }
        }
        let allowed = self.review::<SubjectAccessReview>(spec).await?.allowed;
        cache(&self.permissions, key, allowed, if allowed { ALLOWED_TTL } else { DENIED_TTL });
        Ok(allowed)
    }

    async fn review<K: k8s_openapi::Resource>(&self, spec: Value) -> Result<ReviewStatus, Error> {
        let body = encode(&json!({"apiVersion": K::API_VERSION, "kind": K::KIND, "spec": spec}));
        let response = self.client.create(&Target::of::<K>(), body, &WriteOptions::default()).await?;
        Ok(decode::<Review>(&response)?.status)
    }
}

fn cached<K: Hash + Eq, V: Clone>(entries: &TtlCache<K, V>, key: &K) -> Option<V> {
    entries.lock().get(key).filter(|(_, until)| Instant::now() < *until).map(|(value, _)| value.clone())
}

fn cache<K: Hash + Eq, V>(entries: &TtlCache<K, V>, key: K, value: V, lifetime: Duration) {
    let mut entries = entries.lock();
    if entries.len() >= MAX_CACHE_ENTRIES {
        entries.clear();
    }
    entries.insert(key, (value, Instant::now() + lifetime));
}
