//! Service account tokens: signing, verification, and the check of their bound objects.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use api::json::JsonExt;
use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::Timestamp;
use parking_lot::Mutex;
use process::Reloading;
use process::jwt::Token;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::keys::{Signer, Verifier};
use crate::request::{User, Warnings};
use crate::settings::Settings;
use crate::storage::{Caches, Object, Store};

/// Size of the cache of verified tokens, which is cleared when full.
const CACHE_CAPACITY: usize = 20_000;
/// The cache is also cleared after this many seconds. Expiry is no guide: a pod's token may last a year, and is
/// replaced every hour.
const CACHE_SECONDS: u64 = 3_600;
/// Longer tokens are verified at each use: a TokenRequest can make one as large as a request body.
const MAX_CACHED_TOKEN_BYTES: usize = 4 << 10;
/// Clocks of signer and verifier may differ by this many seconds.
const LEEWAY: i64 = 60;

/// The JWT claims of a service account token.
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
    /// A non-expiring token from a Secret.
    #[serde(skip)]
    pub(crate) is_legacy: bool,
}

/// The private claims: the service account, and the objects that the token is bound to.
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
    sub: String,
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
    /// `--service-account-max-token-expiration` in seconds; 0 is no limit.
    pub(crate) max_expiration: i64,
    /// `--service-account-extend-token-expiration`.
    pub(crate) extends_expiration: bool,
    /// `--service-account-lookup`.
    looks_up_legacy: bool,
    keys: Reloading<Arc<Keys>>,
}

/// One generation of the key files.
struct Keys {
    verifiers: Vec<Verifier>,
    signer: Option<Signer>,
    /// Dropped with the keys, so that removing a key invalidates its tokens.
    verified: Mutex<VerifiedTokens>,
}

/// The claims of the tokens whose signature was checked, by the token's digest.
#[derive(Default)]
struct VerifiedTokens {
    claims: HashMap<[u8; 32], Arc<Claims>>,
    cleared_at: i64,
}

impl VerifiedTokens {
    fn insert(&mut self, digest: [u8; 32], claims: Arc<Claims>, now: i64) {
        if self.claims.len() >= CACHE_CAPACITY || now.abs_diff(self.cleared_at) >= CACHE_SECONDS {
            *self = Self { claims: HashMap::new(), cleared_at: now };
        }
        self.claims.insert(digest, claims);
    }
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
        Ok(Self {
            issuers: flags.service_account_issuer.clone(),
            max_expiration,
            extends_expiration: flags.service_account_extend_token_expiration,
            looks_up_legacy: flags.service_account_lookup,
            keys,
        })
    }

    /// The keys that verify tokens, as JSON Web Keys.
    pub(crate) fn public_keys(&self) -> Vec<Value> {
        self.keys.current().verifiers.iter().map(|verifier| verifier.jwk.clone()).collect()
    }

    /// Signs a token; `None` without a signing key.
    pub(crate) fn sign(&self, claims: &Claims) -> Option<String> {
        self.keys.current().signer.as_ref()?.sign(&serde_json::to_value(claims).ok()?).ok()
    }

    /// The claims of a token that a service account key signed; `None` for any other text.
    pub(super) fn claims(&self, token: &str) -> Option<Arc<Claims>> {
        if token.bytes().filter(|byte| *byte == b'.').count() != 2 {
            return None;
        }
        let keys = self.keys.current();
        let digest = Sha256::digest(token).into();
        if let Some(known) = keys.verified.lock().claims.get(&digest) {
            return Some(known.clone());
        }
        let parsed = Token::parse(token).ok()?;
        keys.verifiers.iter().find(|verifier| verifier.has_signed(&parsed))?;
        let claims = Arc::new(parse_claims(parsed.claims(), &self.issuers)?);
        if token.len() > MAX_CACHED_TOKEN_BYTES {
            return Some(claims);
        }
        keys.verified.lock().insert(digest, claims.clone(), Timestamp::now().as_second());
        Some(claims)
    }

    /// The user of a token, if it is valid now and its bound objects exist.
    pub(super) async fn user(
        &self,
        store: &Store,
        caches: &Caches,
        token: &str,
        claims: &Claims,
        warnings: &Warnings,
    ) -> Result<User, String> {
        let now = Timestamp::now().as_second();
        claims.check_times(now)?;
        claims.annotate(now, warnings);
        if claims.is_legacy && !self.looks_up_legacy {
            return Ok(user(claims));
        }
        let Bound { namespace, node, pod, secret, serviceaccount: account, .. } = &claims.bound;
        // A non-expiring token ends as soon as a deletion begins.
        let cutoff = if claims.is_legacy { i64::MAX } else { now - LEEWAY };
        let exists = async |kind: &'static str, namespace: &str, wanted: &Reference| {
            // A legacy token has no Secret UID, and is compared with the Secret's copy instead.
            let uid = (!claims.is_legacy || kind != "secrets").then_some(wanted.uid.as_str());
            let object = find(store, caches, kind, namespace, &wanted.name).await;
            let object = object.filter(|object| is_alive(&object.metadata(), uid, cutoff));
            object.ok_or_else(|| "service account token has been invalidated".to_owned())
        };
        let account = exists("serviceaccounts", namespace, account).await?;
        if let Some(secret) = secret {
            let kept = exists("secrets", namespace, secret).await?;
            if claims.is_legacy {
                if kept.value()["data"]["token"] != BASE64_STANDARD.encode(token) {
                    return Err("Token does not match server's copy".to_owned());
                }
                track_legacy_use(store, caches, namespace, &secret.name, warnings).await?;
                annotate_legacy_secret(&account.value(), &secret.name, warnings);
            }
        }
        if let Some(pod) = pod {
            exists("pods", namespace, pod).await?;
        } else if let Some(node) = node {
            exists("nodes", "", node).await?;
        }
        Ok(user(claims))
    }
}

/// Records which Secret holds a legacy token. The account lists those that were generated for it.
fn annotate_legacy_secret(account: &Value, name: &str, warnings: &Warnings) {
    if account["secrets"].items().iter().any(|secret| secret["name"] == name) {
        warnings.add("Use tokens from the TokenRequest API or manually created secret-based tokens instead of auto-generated secret-based tokens.");
        warnings.annotate("authentication.k8s.io/legacy-token-autogenerated-secret", name);
    } else {
        warnings.annotate("authentication.k8s.io/legacy-token-manual-secret", name);
    }
}

impl Claims {
    /// Lets an auditor find the clients whose tokens never expire, or that do not reload theirs.
    fn annotate(&self, now: i64, warnings: &Warnings) {
        if self.aud.is_empty() {
            warnings.annotate("authentication.k8s.io/legacy-token", &self.sub);
        }
        if let Some(threshold) = self.bound.warnafter.filter(|threshold| (1..now).contains(threshold)) {
            let text = format!("subject: {}, seconds after warning threshold: {}", self.sub, now - threshold);
            warnings.annotate("authentication.k8s.io/stale-token", text);
        }
    }

    fn check_times(&self, now: i64) -> Result<(), String> {
        let why = match () {
            () if now > self.exp.saturating_add(LEEWAY) => "has expired",
            () if now + LEEWAY < self.nbf => "is not valid yet",
            () if now + LEEWAY < self.iat => "is issued in the future",
            () => return Ok(()),
        };
        Err(format!("service account token {why}"))
    }
}

fn parse_claims(claims: &Value, issuers: &[String]) -> Option<Claims> {
    if claims.get("kubernetes.io").is_some() {
        let claims = Claims::deserialize(claims).ok()?;
        return issuers.contains(&claims.iss).then_some(claims);
    }
    let Legacy { iss, sub, namespace, secret, name, uid } = Legacy::deserialize(claims).ok()?;
    let is_valid = iss == "kubernetes/serviceaccount"
        && sub == format!("system:serviceaccount:{namespace}:{name}")
        && [&namespace, &secret, &name, &uid].iter().all(|claim| !claim.is_empty());
    let bound = Bound {
        secret: Some(Reference { name: secret, uid: String::new() }),
        serviceaccount: Reference { name, uid },
        namespace,
        ..Bound::default()
    };
    is_valid.then_some(Claims { exp: i64::MAX, bound, sub, is_legacy: true, ..Claims::default() })
}

/// Whether the JSON metadata has the uid, and no deletion before the second `cutoff`.
fn is_alive(metadata: &[u8], uid: Option<&str>, cutoff: i64) -> bool {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Metadata {
        uid: String,
        deletion_timestamp: Option<String>,
    }
    let Ok(metadata) = serde_json::from_slice::<Metadata>(metadata) else { return false };
    let is_later = |time: String| time.parse::<Timestamp>().is_ok_and(|time| time.as_second() >= cutoff);
    uid.is_none_or(|uid| uid == metadata.uid) && metadata.deletion_timestamp.is_none_or(is_later)
}

/// Labels a legacy token's Secret with the day of its last use, for clean-up. Fails if it is marked invalid.
async fn track_legacy_use(
    store: &Store,
    caches: &Caches,
    namespace: &str,
    name: &str,
    warnings: &Warnings,
) -> Result<(), String> {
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
        // A failed write is retried by the next request.
        let _ = store.guaranteed_update_tracked(&cache.resource, "", namespace, name, &note).await;
    }
    if labels[INVALID].is_null() {
        Ok(())
    } else {
        warnings.annotate("authentication.k8s.io/legacy-token-invalidated", format!("{name}/{namespace}"));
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn replaced_tokens_do_not_accumulate() {
        let mut cache = VerifiedTokens::default();
        let sizes = [0, 1, 2, 3].map(|half_hours| {
            cache.insert([half_hours; 32], Arc::default(), i64::from(half_hours) * 1_800);
            cache.claims.len()
        });
        assert_eq!(sizes, [1, 2, 1, 2]);
    }

    #[test]
    fn a_token_from_the_future_is_rejected() {
        let claims = |iat| Claims { iat, exp: 10_000, ..Claims::default() };
        assert_eq!(claims(LEEWAY).check_times(0), Ok(()));
        assert_eq!(
            claims(LEEWAY + 1).check_times(0).unwrap_err(),
            "service account token is issued in the future"
        );
    }

    #[test]
    fn a_legacy_token_needs_all_its_claims_and_a_matching_subject() {
        const UID: &str = "kubernetes.io/serviceaccount/service-account.uid";
        let good = json!({"iss": "kubernetes/serviceaccount", "sub": "system:serviceaccount:n:a", UID: "u",
            "kubernetes.io/serviceaccount/namespace": "n", "kubernetes.io/serviceaccount/secret.name": "s",
            "kubernetes.io/serviceaccount/service-account.name": "a"});
        assert!(parse_claims(&good, &[]).unwrap().is_legacy);
        for (claim, value) in [("sub", "system:serviceaccount:n:b"), (UID, ""), ("iss", "other")] {
            let mut claims = good.clone();
            claims[claim] = value.into();
            assert!(parse_claims(&claims, &[]).is_none(), "{claim}");
        }
    }

    #[test]
    fn a_bound_object_must_have_the_uid_and_not_be_deleted() {
        let deleted = br#"{"uid":"u","deletionTimestamp":"1970-01-01T00:01:40Z"}"#;
        assert!(is_alive(deleted, Some("u"), 100));
        assert!(!is_alive(deleted, Some("u"), 101));
        assert!(!is_alive(deleted, None, i64::MAX));
        assert!(is_alive(br#"{"uid":"u"}"#, None, i64::MAX));
        assert!(!is_alive(br#"{"uid":"u"}"#, Some(""), 0));
    }

    #[test]
    fn stale_and_legacy_tokens_are_audited() {
        let warnings = Warnings::default();
        let mut claims = Claims { sub: "s".to_owned(), aud: vec!["api".to_owned()], ..Claims::default() };
        claims.bound.warnafter = Some(100);
        claims.annotate(99, &warnings);
        assert!(warnings.take_annotations().is_empty());

        claims.aud.clear();
        claims.annotate(107, &warnings);
        for secret in ["listed", "other"] {
            annotate_legacy_secret(&serde_json::json!({"secrets": [{"name": "listed"}]}), secret, &warnings);
        }
        let expected = [
            ("legacy-token", "s"),
            ("legacy-token-autogenerated-secret", "listed"),
            ("legacy-token-manual-secret", "other"),
            ("stale-token", "subject: s, seconds after warning threshold: 7"),
        ];
        let expected =
            expected.map(|(key, value)| (format!("authentication.k8s.io/{key}"), value.to_owned()));
        assert_eq!(warnings.take_annotations(), BTreeMap::from(expected));
    }
}
