//! The service account of a pod, for a provider that exchanges its token for credentials.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::{Client, Object};
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};

use super::config::{CacheType, TokenAttributes};
use crate::cluster::key_in_namespace;
use crate::spec;
use crate::volumes::tokens::TokenManager;

/// The shortest lifetime that the API server grants.
const TOKEN_SECONDS: i64 = 600;

/// The identity on whose behalf a provider is run. The default is the node.
#[derive(Default)]
pub(super) struct Identity {
    /// The service account's UID.
    pub(super) uid: String,
    pub(super) token: String,
    pub(super) annotations: BTreeMap<String, String>,
    /// Identities with the same scope share cached credentials.
    pub(super) cache_scope: String,
}

/// Resolves the identities of pods.
pub(super) struct Identities {
    client: Client,
    pub(super) tokens: TokenManager,
}

impl Identities {
    pub(super) fn new(client: Client) -> Self {
        Self { tokens: TokenManager::new(Arc::new(client.clone())), client }
    }

    /// The pod's identity; `None` if it has no service account, or that lacks a required annotation.
    pub(super) async fn of(&self, pod: &Pod, wanted: &TokenAttributes) -> Result<Option<Identity>, String> {
        let Some(name) = spec::of(pod).service_account_name.as_deref().filter(|name| !name.is_empty()) else {
            return Ok((!wanted.require_service_account).then(Identity::default));
        };
        let account = self.client.api::<ServiceAccount>().get(&key_in_namespace(pod, name)).await;
        let account =
            account.map_err(|error| format!("cannot read the service account {name:?}: {error}"))?;
        let account = account.ok_or_else(|| format!("the service account {name:?} does not exist"))?;
        let mut annotations = account.metadata.annotations.clone().unwrap_or_default();
        let required = wanted.required_service_account_annotation_keys.as_deref().unwrap_or_default();
        let optional = wanted.optional_service_account_annotation_keys.as_deref().unwrap_or_default();
        if !required.iter().all(|key| annotations.contains_key(key)) {
            return Ok(None);
        }
        annotations.retain(|key, _| required.contains(key) || optional.contains(key));
        let audience = wanted.service_account_token_audience.clone();
        let token = self.tokens.get(pod, audience, Some(TOKEN_SECONDS)).await;
        let (token, _) =
            token.map_err(|error| format!("cannot get a token of the service account {name:?}: {error}"))?;
        let holder = if wanted.cache_type == CacheType::Token { &token } else { account.uid() };
        let cache_scope = serde_json::json!([holder, annotations]).to_string();
        Ok(Some(Identity { uid: account.uid().to_owned(), token, annotations, cache_scope }))
    }
}
