//! Delegated authentication and authorization: TokenReview and SubjectAccessReview, with cached verdicts.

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

/// How long a verdict holds, as in upstream's kubelet.
const AUTHENTICATED: Duration = Duration::from_secs(120);
const ALLOWED: Duration = Duration::from_secs(300);
const DENIED: Duration = Duration::from_secs(30);
/// Verdicts in a cache; a full one is emptied.
const CACHED: usize = 1_000;
const MASTERS: &str = "system:masters";

/// An authenticated client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(default)]
pub struct User {
    /// As `system:serviceaccount:monitoring:prometheus`.
    pub username: String,
    /// Empty if the authenticator gives none.
    pub uid: String,
    /// The groups that it is in.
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
        /// As `metrics`.
        subresource: &'static str,
    },
    /// A non-resource URL.
    Path(String),
}

type Verdicts<K, V> = Mutex<HashMap<K, (V, Instant)>>;

/// Has the API server decide on the requests to another component.
pub struct Delegation {
    client: Client,
    tokens: Verdicts<String, User>,
    permissions: Verdicts<(User, &'static str, Subject), bool>,
}

#[derive(Deserialize)]
struct Review {
    #[serde(default)]
    status: Verdict,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Verdict {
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
        let verdict = self.review::<TokenReview>(json!({"token": token})).await?;
        if !verdict.authenticated {
            return Ok(None);
        }
        cache(&self.tokens, token, verdict.user.clone(), AUTHENTICATED);
        Ok(Some(verdict.user))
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
        cache(&self.permissions, key, allowed, if allowed { ALLOWED } else { DENIED });
        Ok(allowed)
    }

    async fn review<K: k8s_openapi::Resource>(&self, spec: Value) -> Result<Verdict, Error> {
        let body = encode(&json!({"apiVersion": K::API_VERSION, "kind": K::KIND, "spec": spec}));
        let response = self.client.create(&Target::of::<K>(), body, &WriteOptions::default()).await?;
        Ok(decode::<Review>(&response)?.status)
    }
}

fn cached<K: Hash + Eq, V: Clone>(verdicts: &Verdicts<K, V>, key: &K) -> Option<V> {
    verdicts.lock().get(key).filter(|(_, until)| Instant::now() < *until).map(|(value, _)| value.clone())
}

fn cache<K: Hash + Eq, V>(verdicts: &Verdicts<K, V>, key: K, value: V, lifetime: Duration) {
    let mut verdicts = verdicts.lock();
    if verdicts.len() >= CACHED {
        verdicts.clear();
    }
    verdicts.insert(key, (value, Instant::now() + lifetime));
}
