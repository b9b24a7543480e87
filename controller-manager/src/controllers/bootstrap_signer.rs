//! Signs the kubeconfig in `kube-public/cluster-info` with each bootstrap token, so that a joining node that has
//! only a token can trust the CA in it. Upstream: `bootstrap.Signer` (`signConfigMap`).
//!
//! Reads that ConfigMap and the bootstrap-token Secrets of `kube-system`.

use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use client::{Cache, Error, Informer, Key, Next, Object, WorkQueue};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use process::jwt::{Algorithm, SigningKey};

use super::token_cleaner::{TYPE, is_expired};
use crate::calls::Api;
use crate::object_meta::CachedObject;
use crate::setup::Setup;

const NAMESPACE: &str = "kube-public";
const NAME: &str = "cluster-info";
/// The prefix of a signature's key, followed by the token's ID.
const SIGNATURE: &str = "jws-kubeconfig-";

pub(super) fn register(setup: &mut Setup) {
    let (queue, key) = (WorkQueue::new(), || Key::new(NAMESPACE, NAME));
    let (map_changed, token_changed) = (queue.clone(), queue.clone());
    let map_informer = ConfigMap::informer(&setup.client)
        .in_namespace(NAMESPACE)
        .fields(&format!("metadata.name={NAME}"))
        .on_change(move |_| map_changed.add(key()));
    let token_informer = Informer::<Secret>::new(&setup.client)
        .in_namespace("kube-system")
        .fields(&format!("type={TYPE}"))
        .on_change(move |_| token_changed.add(key()));
    let (maps, tokens, drain) = (map_informer.cache(), token_informer.cache(), setup.drain.clone());
    setup.when_synced(move || {
        map_informer.start(&drain);
        token_informer.start(&drain);
    });
    let api = Api::<ConfigMap>::new(&setup.client);
    let subject = maps.clone();
    let subject = move |_: &_, key: &_| subject.get(key).as_deref().map(client::reference);
    setup.workers("bootstrap-signer-controller", 1, &queue).sync_keys(subject, (api, maps, tokens), sync);
}

async fn sync(
    state: Arc<(Api<ConfigMap>, Cache<ConfigMap>, Cache<Secret>)>,
    key: Key,
) -> Result<Next, Error> {
    let (api, maps, tokens) = &*state;
    tokens.synced().await;
    if let Some(signed) = maps.get(&key).and_then(|map| plan(&map, &tokens.list(), Timestamp::now())) {
        maps.observe(&api.update(&signed).await?);
    }
    Ok(Next::Wait)
}

/// The ConfigMap with the signatures of just these tokens; `None` if it has them, or nothing to sign.
fn plan(map: &ConfigMap, tokens: &[Arc<Secret>], now: Timestamp) -> Option<ConfigMap> {
    let mut data = map.data.clone()?;
    let content = data.get("kubeconfig")?.clone();
    data.retain(|key, _| !key.starts_with(SIGNATURE));
    for (id, secret) in tokens.iter().filter_map(|token| signing_token(token, now)) {
        data.insert(format!("{SIGNATURE}{id}"), detached_signature(&content, id, secret)?);
    }
    (map.data.as_ref() != Some(&data)).then(|| ConfigMap { data: Some(data), ..map.clone() })
}

/// ID and secret of a valid token that may sign.
fn signing_token(token: &Secret, now: Timestamp) -> Option<(&str, &str)> {
    let text = |key: &str| std::str::from_utf8(&token.data.as_ref()?.get(key)?.0).ok();
    let (id, secret) = (text("token-id")?, text("token-secret")?);
    let is_valid = token.name().strip_prefix("bootstrap-token-") == Some(id)
        && !secret.is_empty()
        && text("usage-bootstrap-signing") == Some("true")
        && !is_expired(token, now);
    is_valid.then_some((id, secret))
}

/// A JWS without its payload (RFC 7515, appendix F). kubeadm compares the text, so the header must be just this.
fn detached_signature(content: &str, id: &str, secret: &str) -> Option<String> {
    let header = BASE64_URL_SAFE_NO_PAD.encode(format!(r#"{{"alg":"HS256","kid":"{id}"}}"#));
    let signed = format!("{header}.{}", BASE64_URL_SAFE_NO_PAD.encode(content));
    let key = SigningKey::new(Algorithm::HS256, secret.as_bytes()).ok()?;
    Some(format!("{header}..{}", key.signature(&signed).ok()?))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;

    use super::*;

    #[test]
    fn only_valid_signing_tokens_have_a_signature() {
        let token = |id: &str, usage: &str, expiration: &str| {
            let data = [
                ("token-id", id),
                ("token-secret", "0123456789abcdef"),
                ("usage-bootstrap-signing", usage),
                ("expiration", expiration),
            ];
            let data = data.map(|(key, value)| (key.to_owned(), ByteString(value.into())));
            let mut token =
                Secret { type_: Some(TYPE.to_owned()), data: Some(data.into()), ..Default::default() };
            token.metadata.name = Some(format!("bootstrap-token-{id}"));
            Arc::new(token)
        };
        let tokens = [
            token("abcdef", "true", ""),
            token("unused", "", ""),
            token("lapsed", "true", "1960-01-01T00:00:00Z"),
        ];
        let map = |key: &str, signature: &str| {
            let data =
                [("kubeconfig", "content"), (key, signature)].map(|(k, v)| (k.to_owned(), v.to_owned()));
            ConfigMap { data: Some(data.into()), ..Default::default() }
        };
        // Computed with Python's hmac module.
        let signed = map(
            "jws-kubeconfig-abcdef",
            "eyJhbGciOiJIUzI1NiIsImtpZCI6ImFiY2RlZiJ9..psz1NayrXM3IaFzKZGsb5n_mBl7MjtlsZ1xE8MRmF_4",
        );
        assert_eq!(
            plan(&map("jws-kubeconfig-former", "old"), &tokens, Timestamp::UNIX_EPOCH),
            Some(signed.clone())
        );
        assert_eq!(plan(&signed, &tokens, Timestamp::UNIX_EPOCH), None);
    }
}
