//! The encryption configuration in force, and its automatic reload (upstream's `DynamicTransformers`).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api::Resource;
use arc_swap::ArcSwap;
use base16ct::HexDisplay;
use futures_util::future::join_all;
use process::{Drain, Health};
use sha2::{Digest, Sha256};
use tracing::{info, warn};

use super::{Encryption, EncryptionError, Transformer, config, covers};
use crate::reload_metrics::ENCRYPTION;

/// How often the status of KMS plugins is checked.
const STATUS_INTERVAL: Duration = Duration::from_secs(10);
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// An [`Encryption`] that a reload can replace.
#[derive(Debug, Default)]
pub(crate) struct DynamicEncryption {
    current: ArcSwap<Encryption>,
    /// The file to reload, and its hash at startup.
    source: Option<(PathBuf, String)>,
}

impl DynamicEncryption {
    /// Reads an `EncryptionConfiguration`.
    pub(crate) fn load(path: &Path, reloads: bool) -> Result<Self, EncryptionError> {
        let text = input::read(path)?;
        let source = reloads.then(|| (path.to_owned(), hash(&text)));
        Ok(Self { current: ArcSwap::from_pointee(config::parse(&text)?), source })
    }

    /// The keys in force now.
    pub(crate) fn current(&self) -> Arc<Encryption> {
        self.current.load_full()
    }

    /// Whether a reload may have removed a key of the resource. Its cache can then hold an object that the store no
    /// longer yields, which would hide the loss until the next restart.
    pub(crate) fn may_have_lost_key(&self, resource: &Resource) -> bool {
        self.current
            .load()
            .reloaded
            .iter()
            .any(|pattern| covers(pattern, (&resource.plural, &resource.group)))
    }

    /// Fails unless every KMS plugin responds. Also tries again the seeds that a plugin has failed to decrypt.
    pub(crate) async fn check_plugins(&self) -> Result<(), String> {
        refresh_plugins(&self.current()).await
    }

    /// Starts polling the file and the KMS plugins. The server is ready while all plugins respond.
    pub(crate) fn start(self: &Arc<Self>, health: &Health, drain: &Drain) {
        if let Some((path, loaded)) = self.source.clone() {
            drain.spawn_until_drain("encryption reload", self.clone().watch(path, loaded));
        }
        let (own, health) = (self.clone(), health.clone());
        let add_check = move || own.current().plugins().next().map(|_| health.check("kms-providers"));
        let (own, mut check) = (self.clone(), add_check());
        drain.spawn_until_drain("KMS plugins", async move {
            loop {
                let status = refresh_plugins(&own.current()).await;
                check = check.or_else(&add_check);
                match (&check, status) {
                    (Some(check), Err(why)) => check.fail(why),
                    (Some(check), Ok(())) => check.pass(),
                    (None, _) => {}
                }
                tokio::time::sleep(STATUS_INTERVAL).await;
            }
        });
    }

    async fn watch(self: Arc<Self>, path: PathBuf, mut loaded: String) {
        ENCRYPTION.set_hash([], "", &loaded);
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            if let Err(error) = self.reload(&path, &mut loaded).await {
                ENCRYPTION.count([], "failure");
                warn!(%error, "cannot reload --encryption-provider-config; keeping the previous keys");
                tokio::time::sleep(STATUS_INTERVAL).await;
            }
        }
    }

    /// Puts the file in force if its hash is not `loaded`, and its KMS plugins respond.
    async fn reload(&self, path: &Path, loaded: &mut String) -> Result<(), EncryptionError> {
        let text = input::read(path)?;
        if hash(&text) == *loaded {
            return Ok(());
        }
        let (old, mut new) = (self.current(), config::parse(&text)?);
        // A reader may be between fetching a plugin's seed and decrypting with it.
        for key in new.rules.iter_mut().flat_map(|rule| &mut rule.keys) {
            if let Transformer::Service(plugin) = &mut key.transformer
                && let Some(same) = old.plugins().find(|old| old.settings == plugin.settings)
            {
                *plugin = same.clone();
            }
        }
        refresh_plugins(&new).await.map_err(EncryptionError::Config)?;

        let patterns = old.rules.iter().chain(&new.rules).flat_map(|rule| &rule.resources);
        new.reloaded = patterns.chain(&old.reloaded).cloned().collect();
        self.current.store(Arc::new(new));

        let replaced = std::mem::replace(loaded, hash(&text));
        ENCRYPTION.set_hash([], &replaced, loaded);
        ENCRYPTION.count([], "success");
        info!("reloaded --encryption-provider-config");
        Ok(())
    }
}

async fn refresh_plugins(encryption: &Encryption) -> Result<(), String> {
    let calls: Vec<_> = encryption.plugins().map(|plugin| plugin.refresh()).collect();
    let results = join_all(calls).await.into_iter().enumerate();

    let failures: Vec<_> = results
        .filter_map(|(index, result)| Some(format!("kms-provider-{index}: {}", result.err()?.message())))
        .collect();
    if failures.is_empty() { Ok(()) } else { Err(failures.join(", ")) }
}

fn hash(text: &str) -> String {
    format!("sha256:{:x}", HexDisplay(&Sha256::digest(text)))
}
