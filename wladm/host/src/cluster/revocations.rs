//! The revoked client certificates, in the Secret that API servers watch with `--client-revocation-list`.

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use client::{Client, Key, Target, WriteOptions};
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::authorization::v1::SubjectAccessReview;
use k8s_openapi::api::core::v1::Secret;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::NAMESPACE;
use super::record::{Data, read_secret, update_secret};
use crate::format::Format;
use crate::pki::keys::digest;

/// The name of the Secret.
pub const NAME: &str = "windlass-revocations";
const FORMAT: Format = Format { name: "revocation", version: 1 };
/// The key in a review's `extra` for the client certificate.
const REVIEWED_CERTIFICATE: &str = defaults::key::CLIENT_CERTIFICATE;
/// Keeps the list within the size limit of a Secret.
const MAX_ENTRIES: usize = 3_000;

/// One entry of the list.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Revocation {
    /// The certificates' common name.
    pub user: String,
    /// Without `public_key`, the entry covers the certificates that were issued up to this second.
    pub time: Timestamp,
    /// The [pin](crate::pki::pin) of the one key whose certificates are revoked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub public_key: Option<String>,
}

/// Reads all entries, each on its own, so that a damaged one hides no other.
pub async fn list(client: &Client) -> Result<Vec<Result<Revocation>>> {
    Ok(read_secret(client, NAME).await?.iter().map(|(key, value)| decode(key, value)).collect())
}

/// Whether the API server would reject the DER `certificate` of `user` as revoked. It tells that only to a
/// kubelet, so `kubelet` must have the credentials of one.
pub async fn is_revoked(kubelet: &Client, user: &str, certificate: &[u8]) -> Result<bool> {
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview",
        "spec": {
            "user": user,
            "extra": {REVIEWED_CERTIFICATE: [BASE64_STANDARD.encode(certificate)]},
            "nonResourceAttributes": {"verb": "get", "path": "/healthz"},
        },
    });

    let target = Target::of::<SubjectAccessReview>();
    let response = kubelet.create(&target, review.to_string().into(), &WriteOptions::default()).await?;
    let response: Value = serde_json::from_slice(&response)?;
    Ok(response["status"]["reason"]
        .as_str()
        .is_some_and(|reason| reason.starts_with(defaults::message::REVOKED)))
}

/// The list's resourceVersion.
pub async fn revision(client: &Client) -> Result<u64> {
    let secret = client.api::<Secret>().get(&Key::new(NAMESPACE, NAME)).await?;
    let version = secret.and_then(|secret| secret.metadata.resource_version);
    Ok(version.with_context(|| format!("the Secret {NAME} was deleted"))?.parse()?)
}

/// Stores `entries` with `time`, and drops those from before `obsolete` if the list is full.
pub async fn store(
    client: &Client,
    entries: &[Revocation],
    time: Timestamp,
    obsolete: Timestamp,
) -> Result<()> {
    let add = |data: &mut Data| {
        make_space(data, entries.len(), obsolete);
        entries.iter().try_for_each(|entry| Revocation { time, ..entry.clone() }.add_to(data))
    };
    update_secret(client, NAME, add).await.map(drop)
}

/// Removes the entries with these users and keys. Fails if there is none.
pub async fn remove(client: &Client, entries: &[Revocation]) -> Result<()> {
    let remove = |data: &mut Data| {
        let removed = entries.iter().filter_map(|entry| data.remove(&entry.key())).count();
        ensure!(removed > 0, "there is no such revocation: see `wladm certs revoked`");
        Ok(())
    };
    update_secret(client, NAME, remove).await.map(drop)
}

impl Revocation {
    /// An entry for the client certificates of a node's kubelet.
    pub fn node(name: &str) -> Self {
        Self { user: format!("system:node:{name}"), ..Self::default() }
    }

    fn add_to(&self, data: &mut Data) -> Result<()> {
        let key = self.key();
        // A clock that is behind must not bring certificates back.
        let earlier = data.get(&key).and_then(|value| decode(&key, value).ok());
        let time = earlier.map_or(self.time, |earlier| earlier.time.max(self.time));
        data.insert(key, ByteString(FORMAT.encode(&Self { time, ..self.clone() })?.into()));
        ensure!(
            data.len() <= MAX_ENTRIES,
            "the revocation list is at its limit of {MAX_ENTRIES} entries: `wladm certs rotate-ca` makes them obsolete"
        );
        Ok(())
    }

    fn key(&self) -> String {
        digest(&format!("{}/{}", self.public_key.as_deref().unwrap_or_default(), self.user))
    }
}

/// Drops nothing without need: if the clock was ahead at a CA's creation, or behind at a revocation, an entry only seems
/// obsolete.
fn make_space(data: &mut Data, needed: usize, obsolete: Timestamp) {
    if data.len() + needed > MAX_ENTRIES {
        data.retain(|key, value| !decode(key, value).is_ok_and(|entry| entry.time < obsolete));
    }
}

fn decode(key: &str, value: &ByteString) -> Result<Revocation> {
    FORMAT.decode(&value.0, &format!("the entry {key} of the Secret {NAMESPACE}/{NAME}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_never_moves_back_and_only_obsolete_ones_are_dropped_from_a_full_list() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let entry = |name, second| Revocation { time: at(second), ..Revocation::node(name) };
        let stored = r#"{"version": 1, "user": "system:node:a", "time": "1970-01-01T00:00:09Z"}"#;
        let mut data = Data::from([(entry("a", 0).key(), ByteString(stored.into()))]);
        entry("b", 3).add_to(&mut data).unwrap();
        entry("a", 7).add_to(&mut data).unwrap();
        make_space(&mut data, 1, at(36_000));
        assert_eq!(data.len(), 2, "the CA is dated ahead");

        make_space(&mut data, MAX_ENTRIES - 1, at(4));
        assert_eq!(
            Vec::from_iter(data.iter().map(|(key, value)| decode(key, value).unwrap())),
            [entry("a", 9)]
        );
    }
}
