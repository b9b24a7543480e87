//! The control planes' keys in the Secret `windlass-keys`, like kubeadm's `--upload-certs`. They are encrypted under
//! the sealing key, and that is encrypted once for each control-plane token, so reading the Secret alone gives nothing
//! away.

use anyhow::{Context, Result};
use client::Client;
use k8s_openapi::ByteString;

use super::record::{ClusterRecord, Data, read_secret, update_secret};
use super::token::Token;
use crate::format::Format;
use crate::pki::keys::{Keys, SEALING_KEY};
use crate::pki::seal;

/// The name of the Secret.
pub const NAME: &str = "windlass-keys";
const FORMAT: Format = Format { name: "shared keys", version: 1 };
const KEYS: &str = "keys";
const TOKEN_PREFIX: &str = "token-";

/// Stores `keys` unless the cluster has some already.
pub async fn publish(client: &Client, keys: &Keys) -> Result<()> {
    let sealed = sealed(keys)?;
    let create = |data: &mut Data| {
        data.entry(KEYS.to_owned()).or_insert_with(|| sealed.clone());
        Ok(())
    };
    update_secret(client, NAME, create).await.map(drop)
}

/// Reads and decrypts the stored keys.
pub async fn fetch(client: &Client, sealing_keys: &[String]) -> Result<Keys> {
    opened(&read_secret(client, NAME).await?, sealing_keys)
}

/// Stores `keys` unless the cluster has that generation or a later one.
pub async fn store_if_newer(client: &Client, keys: &Keys) -> Result<()> {
    let store_if_newer = |data: &mut Data| {
        if data.contains_key(KEYS) {
            let stored = opened(data, &keys.sealing_keys())?;
            if stored.generation() >= keys.generation() {
                return Ok(());
            }
            if stored.file(SEALING_KEY)? != keys.file(SEALING_KEY)? {
                // The grants hold the old sealing key.
                data.retain(|entry, _| !entry.starts_with(TOKEN_PREFIX));
            }
        }
        data.insert(KEYS.to_owned(), sealed(keys)?);
        Ok(())
    };
    update_secret(client, NAME, store_if_newer).await.map(drop)
}

/// Copies the stored keys' CA bundle to the cluster's record, where workers read it. Returns both.
pub async fn share_bundle(client: &Client, sealing_keys: &[String]) -> Result<(Keys, ClusterRecord)> {
    let mut keys = fetch(client, sealing_keys).await?;
    loop {
        let copy = |cluster: &mut ClusterRecord| {
            keys.file("ca.crt")?.clone_into(&mut cluster.ca);
            Ok(())
        };
        let mut cluster = ClusterRecord::fetch(client).await?;
        if cluster.ca != keys.file("ca.crt")? {
            cluster = ClusterRecord::update(client, copy).await?;
        }
        // No transaction covers two Secrets: somebody may have stored and shared newer keys meanwhile.
        let newest = fetch(client, sealing_keys).await?;
        if newest == keys {
            return Ok((keys, cluster));
        }
        keys = newest;
    }
}

/// Lets the holder of a token decrypt the keys with the token's `key`.
pub(crate) async fn grant(client: &Client, keys: &Keys, id: &str, key: &str) -> Result<()> {
    let wrapped = ByteString(seal::seal(key, keys.file(SEALING_KEY)?.as_bytes())?);
    let grant = |data: &mut Data| {
        data.insert(format!("{TOKEN_PREFIX}{id}"), wrapped.clone());
        Ok(())
    };
    update_secret(client, NAME, grant).await.map(drop)
}

/// Removes the grants of tokens that have expired or were deleted.
pub async fn prune(client: &Client) -> Result<()> {
    // Read first: a token exists before its grant does.
    let mut stale: Vec<_> = read_secret(client, NAME).await?.into_keys().collect();
    let live = super::token::list(client).await?;
    stale.retain(|entry| {
        entry.strip_prefix(TOKEN_PREFIX).is_some_and(|id| live.iter().all(|one| one.id != id))
    });
    let prune = |data: &mut Data| {
        data.retain(|entry, _| !stale.contains(entry));
        Ok(())
    };
    if stale.is_empty() { Ok(()) } else { update_secret(client, NAME, prune).await.map(drop) }
}

/// Reads and decrypts the stored keys with the token of a joining control plane.
pub async fn fetch_with(client: &Client, token: &Token) -> Result<Keys> {
    let remedy = "this token does not admit control planes: `wladm token create --control-plane` makes one";
    let key = token.key.as_deref().context(remedy)?;
    let data = read_secret(client, NAME).await?;
    let remedy =
        "this token is from before a rotation of the sealing key: run `wladm token create --control-plane`";
    let wrapped = data.get(&format!("{TOKEN_PREFIX}{}", token.id)).context(remedy)?;
    let sealing_key = seal::open(key, &wrapped.0).context("the token's last part is wrong: copy it again")?;
    opened(&data, &[String::from_utf8(sealing_key)?])
}

fn sealed(keys: &Keys) -> Result<ByteString> {
    Ok(ByteString(seal::seal(keys.file(SEALING_KEY)?, FORMAT.encode(keys)?.as_bytes())?))
}

fn opened(data: &Data, sealing_keys: &[String]) -> Result<Keys> {
    let origin = format!("the Secret {NAME}");
    let sealed = data.get(KEYS).with_context(|| format!("{origin} has no keys"))?;
    let plain = sealing_keys.iter().map(|key| seal::open(key, &sealed.0)).reduce(Result::or);
    let plain = plain.with_context(|| format!("this host has no {SEALING_KEY}"))?;
    FORMAT.decode(&plain.context(origin.clone())?, &origin)
}
