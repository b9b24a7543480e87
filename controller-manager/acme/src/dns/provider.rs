//! A zone's DNS provider, of any kind. Tenants read the errors, so none may quote a credential.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{Client, Key};
use k8s_openapi::api::core::v1::Secret;

use super::cloudflare::Cloudflare;
use super::hook::{self, Hook};
use super::record::{Action, TxtRecord};
use super::rfc2136::Rfc2136;
use crate::zones::{ProviderConfig, Zone};

/// How long the slowest kind of provider may take to change a record.
pub(crate) const CHANGE_TIMEOUT: Duration = hook::TIMEOUT;

pub(super) enum Provider {
    Rfc2136(Box<Rfc2136>),
    Cloudflare(Box<Cloudflare>),
    Hook(Hook),
}

impl Provider {
    /// Reads the zone's credentials, and tries them for the name `record`.
    pub(super) async fn connect(client: &Client, zone: &Zone, record: &str) -> Result<Self, String> {
        let credentials = credentials(client, zone).await?;
        let entry = |key: &str| credentials.get(key).ok_or_else(|| format!("its Secret lacks the key {key}"));
        Ok(match &zone.provider {
            ProviderConfig::Rfc2136(config) => {
                Self::Rfc2136(Rfc2136::connect(config, entry("tsig-secret")?, record).await?.into())
            }
            ProviderConfig::Cloudflare(config) => {
                Self::Cloudflare(Cloudflare::connect(config, entry("api-token")?, record).await?.into())
            }
            ProviderConfig::Hook(path) => Self::Hook(Hook::new(path, credentials)?),
        })
    }

    pub(super) async fn change(&self, action: Action, record: &TxtRecord) -> Result<(), String> {
        match self {
            Self::Rfc2136(server) => server.change(action, record).await,
            Self::Cloudflare(api) => api.change(action, record).await,
            Self::Hook(hook) => hook.change(action, record).await,
        }
    }
}

async fn credentials(client: &Client, zone: &Zone) -> Result<BTreeMap<String, String>, String> {
    let Some(name) = &zone.secret_name else { return Ok(BTreeMap::new()) };
    let key = Key::new("kube-system", name);
    let secret = client.api::<Secret>().get(&key).await.map_err(|error| process::error_chain(&error))?;
    let secret = secret.ok_or_else(|| format!("the Secret {key} does not exist"))?;

    // A Secret made with --from-file has the file's final newline.
    let entries = secret.data.into_iter().flatten();
    Ok(entries.map(|(name, value)| (name, input::decode_lossy(&value.0).trim().to_owned())).collect())
}
