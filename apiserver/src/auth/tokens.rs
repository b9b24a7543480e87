//! Service-account tokens: what they say, and whether what they are bound to still exists.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::Timestamp;
use parking_lot::Mutex;
use process::Reloading;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::keys::{Signer, Verifier};
use crate::request::User;
use crate::settings::Settings;
use crate::storage::{Caches, Object, Store};

/// Tokens whose signature was verified; checked again when so many came since.
const VERIFIED_MAX: usize = 20_000;
/// Clocks of signer and verifier may differ by this many seconds.
const LEEWAY: i64 = 60;

/// What a token says.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Claims {
    #[serde(default, deserialize_with = "one_or_many")]
    pub(crate) aud: Vec<String>,
    pub(crate) exp: i64,
    pub(crate) iat: i64,
    pub(crate) iss: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) jti: String,
    #[serde(rename = "kubernetes.io")]
    pub(crate) bound: Bound,
    #[serde(default)]
    pub(crate) nbf: i64,
    pub(crate) sub: String,
}

/// Whose token it is, and what it dies with.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Bound {
    pub(crate) namespace: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<Reference>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pod: Option<Reference>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) secret: Option<Reference>,
    pub(crate) serviceaccount: Reference,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) warnafter: Option<i64>,
}

/// An object by name and uid.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Reference {
    pub(crate) name: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) uid: String,
}

/// The claims of tokens that upstream's token controller puts into secrets.
#[derive(Deserialize)]
struct Legacy {
    iss: String,
    #[serde(rename = "kubernetes.io/serviceaccount/namespace")]
    namespace: String,
    #[serde(rename = "kubernetes.io/serviceaccount/secret.name")]
    secret: String,
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.name")]
    name: String,
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.uid")]
    uid: String,
}

/// Issues and verifies service-account tokens.
pub(crate) struct Tokens {
    pub(crate) issuers: Vec<String>,
    /// In seconds; 0 sets no limit.
    pub(crate) max_expiration: i64,
    keys: Reloading<Arc<Keys>>,
}

/// What the key files held at one time.
struct Keys {
    verifiers: Vec<Verifier>,
    signer: Option<Signer>,
    /// Goes with the keys, so that the tokens of a removed key end with it.
    verified: Mutex<HashMap<[u8; 32], Arc<Claims>>>,
}

impl Keys {
    fn read(public: &[PathBuf], private: Option<&Path>) -> anyhow::Result<Self> {
        let read =
            |path: &Path| std::fs::read(path).with_context(|| format!("cannot read {}", path.display()));
        let mut verifiers = Vec::new();
        for path in public {
            let found = Verifier::from_pem(&read(path)?).with_context(|| format!("in {}", path.display()))?;
            verifiers.extend(found);
        }
        let signer = match private {
            Some(path) => {
                let pem = read(path)?;
                if verifiers.is_empty() {
                    verifiers = Verifier::from_pem(&pem).with_context(|| format!("in {}", path.display()))?;
                }
                Some(Signer::new(&pem, &verifiers).with_context(|| format!("in {}", path.display()))?)
            }
            None => None,
        };
        Ok(Self { verifiers, signer, verified: Mutex::default() })
    }
}

impl Tokens {
    /// Reads the keys that the flags name, and again whenever their files change.
    pub(crate) fn new(settings: &Settings) -> anyhow::Result<Self> {
        let flags = &settings.authentication;
        let (public, private) =
            (flags.service_account_key_file.clone(), flags.service_account_signing_key_file.clone());
        let files: Vec<_> = public.iter().chain(&private).cloned().collect();
        let keys = Reloading::new(files, move || Keys::read(&public, private.as_deref()).map(Arc::new))?;
        let max_expiration = flags.service_account_max_token_expiration.as_secs().cast_signed();
        Ok(Self { issuers: flags.service_account_issuer.clone(), max_expiration, keys })
    }

    /// The keys that verify tokens, as JSON Web Keys.
    pub(crate) fn public_keys(&self) -> Vec<Value> {
        self.keys.current().verifiers.iter().map(|verifier| verifier.jwk.clone()).collect()
    }

    /// Signs a token; `None` without a signing key.
    pub(crate) fn sign(&self, claims: &Claims) -> Option<String> {
        self.keys.current().signer.as_ref()?.sign(claims).ok()
    }

    /// The claims of a token that one of our keys signed, `None` for any other text.
    pub(super) fn claims(&self, token: &str) -> Option<Arc<Claims>> {
        if token.bytes().filter(|byte| *byte == b'.').count() != 2 {
            return None;
        }
        let keys = self.keys.current();
        let digest = Sha256::digest(token).into();
        if let Some(known) = keys.verified.lock().get(&digest) {
            return Some(known.clone());
        }
        let claims: Value = keys.verifiers.iter().find_map(|verifier| verifier.claims(token))?;
        let claims = Arc::new(self.understand(claims)?);
        let mut verified = keys.verified.lock();
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        verified.insert(digest, claims.clone());
        Some(claims)
    }

    fn understand(&self, claims: Value) -> Option<Claims> {
        if claims.get("kubernetes.io").is_some() {
            let claims: Claims = serde_json::from_value(claims).ok()?;
            return self.issuers.contains(&claims.iss).then_some(claims);
        }
        let old: Legacy = serde_json::from_value(claims).ok()?;
        let bound = Bound {
            secret: Some(Reference { name: old.secret, uid: String::new() }),
            serviceaccount: Reference { name: old.name, uid: old.uid },
            namespace: old.namespace,
            ..Bound::default()
        };
        let sub = format!("system:serviceaccount:{}:{}", bound.namespace, bound.serviceaccount.name);
        (old.iss == "kubernetes/serviceaccount").then_some(Claims {
            exp: i64::MAX,
            bound,
            sub,
            ..Claims::default()
        })
    }

    /// The user a token stands for, if it is valid now and what it is bound to exists.
    pub(super) async fn user(
        &self,
        store: &Store,
        caches: &Caches,
        token: &str,
        claims: &Claims,
    ) -> Result<User, String> {
        let now = Timestamp::now().as_second();
        if now > claims.exp.saturating_add(LEEWAY) {
            return Err("service account token has expired".to_owned());
        }
        if now + LEEWAY < claims.nbf {
            return Err("service account token is not valid yet".to_owned());
        }
        let Bound { namespace, node, pod, secret, serviceaccount: account, .. } = &claims.bound;
        let exists = async |kind: &'static str, namespace: &str, wanted: &Reference| {
            let object = find(store, caches, kind, namespace, &wanted.name).await?;
            let value = object.value();
            let uid = value["metadata"]["uid"].as_str().unwrap_or_default();
            let deleted =
                value["metadata"]["deletionTimestamp"].as_str().and_then(|at| at.parse::<Timestamp>().ok());
            let is_gone = deleted.is_some_and(|at| at.as_second() < now - LEEWAY);
            ((wanted.uid.is_empty() || uid == wanted.uid) && !is_gone).then_some(value)
        };
        let gone = || "service account token has been invalidated".to_owned();
        exists("serviceaccounts", namespace, account).await.ok_or_else(gone)?;
        if let Some(secret) = secret {
            let kept = exists("secrets", namespace, secret).await.ok_or_else(gone)?;
            // Only old tokens do not know the uid of their secret.
            if secret.uid.is_empty() {
                if kept["data"]["token"] != BASE64_STANDARD.encode(token) {
                    return Err("Token does not match server's copy".to_owned());
                }
                note_use(store, caches, namespace, &secret.name).await?;
            }
        }
        if let Some(pod) = pod {
            exists("pods", namespace, pod).await.ok_or_else(gone)?;
        } else if let Some(node) = node {
            exists("nodes", "", node).await.ok_or_else(gone)?;
        }
        Ok(user(claims))
    }
}

/// Notes the day in the secret of a token that never expires, so that unused ones can be found and cleaned up. One
/// that was found so is no longer good.
async fn note_use(store: &Store, caches: &Caches, namespace: &str, name: &str) -> Result<(), String> {
    const USED: &str = "kubernetes.io/legacy-token-last-used";
    const INVALID: &str = "kubernetes.io/legacy-token-invalid-since";
    let Some(secret) = find(store, caches, "secrets", namespace, name).await else { return Ok(()) };
    let labels = secret.value()["metadata"]["labels"].clone();
    let today = Timestamp::now().strftime("%Y-%m-%d").to_string();
    if labels[USED] != *today
        && let Ok(cache) = caches.of("", "secrets").await
    {
        let note = |secret: &mut Value| {
            secret["metadata"]["labels"][USED] = today.as_str().into();
            Ok(())
        };
        // What fails here succeeds with the next request.
        let _ = store.edit_as_client(&cache.resource, "", namespace, name, note).await;
    }
    if labels[INVALID].is_null() {
        Ok(())
    } else {
        Err(format!("the token in secret {namespace}/{name} has been marked invalid"))
    }
}

async fn find(
    store: &Store,
    caches: &Caches,
    kind: &str,
    namespace: &str,
    name: &str,
) -> Option<Arc<Object>> {
    let cache = caches.of("", kind).await.ok()?;
    match cache.get(namespace, name) {
        Some(found) => Some(found),
        None => store.get(&cache.resource, namespace, name).await.ok()?.map(Arc::new),
    }
}

fn user(claims: &Claims) -> User {
    let Bound { namespace, node, pod, serviceaccount: account, .. } = &claims.bound;
    let mut extra = BTreeMap::new();
    let mut add = |key: &str, value: &str| {
        if !value.is_empty() {
            extra.insert(format!("authentication.kubernetes.io/{key}"), vec![value.to_owned()]);
        }
    };
    if !claims.jti.is_empty() {
        add("credential-id", &format!("JTI={}", claims.jti));
    }
    if let Some(pod) = pod {
        add("pod-name", &pod.name);
        add("pod-uid", &pod.uid);
    }
    if let Some(node) = node {
        add("node-name", &node.name);
        add("node-uid", &node.uid);
    }
    User {
        name: format!("system:serviceaccount:{namespace}:{}", account.name),
        uid: account.uid.clone(),
        groups: vec!["system:serviceaccounts".to_owned(), format!("system:serviceaccounts:{namespace}")],
        extra,
    }
}

fn one_or_many<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Audience {
        One(String),
        Many(Vec<String>),
    }
    Ok(match Audience::deserialize(deserializer)? {
        Audience::One(one) => vec![one],
        Audience::Many(many) => many,
    })
}
