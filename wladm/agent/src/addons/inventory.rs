//! What a control plane has declared, and what follows from the declarations of all.
//!
//! The file on the host decides what may be pruned, so a reinstalled host prunes nothing. Other control planes read
//! a copy, which is a Secret since it has digests of Secrets.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use client::{Client, Key, ListOptions, Object};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use serde::{Deserialize, Serialize};
use wladm_host::cluster::{NAMESPACE, record};
use wladm_host::files;
use wladm_host::format::Format;
use wladm_host::node::host::Host;

use super::manifest::ObjectId;

pub(crate) const FORMAT: Format = Format { name: "add-on inventory", version: 1 };
const FILE: &str = "/etc/windlass/addons/manifests.json";
/// Followed by the host's name.
const SECRET_PREFIX: &str = "windlass-addons-";
const LABEL: &str = "addons.windlass.dev/inventory";
const KEY: &str = "inventory.json";
/// The errors that are kept for one file, and the length of each.
const MAX_ERRORS: usize = 3;
const MAX_ERROR_CHARS: usize = 500;

/// The objects that one control plane is responsible for, and the result of its last pass.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Inventory {
    pub objects: BTreeMap<ObjectId, Claim>,
    pub files: BTreeMap<String, FileStatus>,
    /// Of the listing that `files` describes.
    pub fingerprint: String,
}

/// A control plane's relation to an object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Claim {
    /// A manifest with this digest declares it.
    Declared(String),
    /// No usable manifest declares it, but no host may prune it yet.
    Held,
    /// It is to be pruned unless another host claims it.
    Released,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileStatus {
    pub ignored: bool,
    pub objects: usize,
    pub applied: usize,
    pub errors: Vec<String>,
    /// Unset by the first 0.3.0, whose errors quote Secrets and chart values.
    #[serde(default, rename = "omitsValues")]
    pub omits_values: bool,
}

/// The inventories of the other control planes, by name.
pub(crate) struct Peers(pub BTreeMap<String, Inventory>);

impl Inventory {
    /// Replaces the declarations. Objects that are no longer among them are held.
    pub(crate) fn declare(&mut self, declared: impl IntoIterator<Item = (ObjectId, String)>) {
        let previous = self.objects.values_mut().filter(|claim| matches!(claim, Claim::Declared(_)));
        previous.for_each(|claim| *claim = Claim::Held);
        self.objects.extend(declared.into_iter().map(|(id, digest)| (id, Claim::Declared(digest))));
    }

    /// The objects that wait to be pruned.
    pub(crate) fn undeclared(&self) -> impl Iterator<Item = &ObjectId> {
        self.objects.iter().filter(|(_, claim)| !matches!(claim, Claim::Declared(_))).map(|(id, _)| id)
    }

    /// Releases and returns the undeclared objects, unless a file has an error: it may have them, or their successors.
    pub(crate) fn release(&mut self) -> Vec<ObjectId> {
        let released = if self.has_errors() { Vec::new() } else { self.undeclared().cloned().collect() };
        self.objects.extend(released.iter().map(|id| (id.clone(), Claim::Released)));
        released
    }

    pub(crate) fn fail(&mut self, file: &str, error: &anyhow::Error) {
        let FileStatus { errors, omits_values, .. } = self.files.entry(file.to_owned()).or_default();
        *omits_values = true;
        if errors.len() < MAX_ERRORS {
            errors.push(format!("{error:#}").chars().take(MAX_ERROR_CHARS).collect());
        }
    }

    pub(crate) fn has_errors(&self) -> bool {
        self.files.values().any(|file| !file.errors.is_empty())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.objects.is_empty() && self.files.is_empty()
    }

    /// Parses a stored inventory, and replaces the errors that may quote a value.
    pub(crate) fn decode(json: &[u8], origin: &str) -> Result<Self> {
        let mut inventory: Self = FORMAT.decode(json, origin)?;
        for file in inventory.files.values_mut().filter(|file| !file.omits_values) {
            file.errors.truncate(1);
            file.errors.fill("an earlier release's error may quote a password; upgrade this host".to_owned());
        }
        Ok(inventory)
    }

    pub(crate) fn load(host: &Host) -> Result<Self> {
        let text = files::read_optional(&host.path(FILE))?;
        text.map_or_else(|| Ok(Self::default()), |text| Self::decode(text.as_bytes(), FILE))
    }

    pub(crate) fn save(&self, host: &Host) -> Result<()> {
        let path = host.path(FILE);
        if self.is_empty() { files::remove(&path) } else { files::write_secret(&path, FORMAT.encode(self)?) }
            .map(drop)
    }

    /// Makes the copy of the host `name` equal to this inventory. An empty one has no copy.
    pub(crate) async fn publish(&self, client: &Client, name: &str) -> Result<()> {
        let (secrets, key) = (client.api::<Secret>(), Key::new(NAMESPACE, format!("{SECRET_PREFIX}{name}")));
        let data = Some([(KEY.to_owned(), ByteString(FORMAT.encode(self)?.into_bytes()))].into());
        let written = match secrets.get(&key).await? {
            None if self.is_empty() => Ok(()),
            Some(present) if self.is_empty() => secrets.delete(&key, present.uid()).await,
            Some(present) if present.data == data => Ok(()),
            Some(present) => secrets.update(&Secret { data, ..present }).await.map(drop),
            None => {
                let mut metadata = record::named(&key.name);
                metadata.labels = Some([(LABEL.to_owned(), "true".to_owned())].into());
                secrets.create(&Secret { metadata, data, ..Secret::default() }).await.map(drop)
            }
        };
        written.with_context(|| format!("cannot write the Secret {key}"))
    }
}

impl Peers {
    /// Reads the copies of all control planes but `own`. That of a removed one does not count.
    pub(crate) async fn read(client: &Client, own: &str) -> Result<Self> {
        let options = ListOptions { labels: LABEL.to_owned(), ..ListOptions::default() };
        let secrets = client.api::<Secret>().list(NAMESPACE, &options).await?;
        // Read live and afterwards, so that it has every host that has just joined.
        let members = record::ClusterRecord::fetch(client).await?.control_planes;
        let mut peers = BTreeMap::new();
        for secret in &secrets {
            let name = secret.name().strip_prefix(SECRET_PREFIX).unwrap_or_default();
            if name != own && members.iter().any(|member| member.name == name) {
                let json =
                    secret.data.as_ref().and_then(|data| data.get(KEY)).map_or(&[][..], |json| &json.0);
                peers.insert(
                    name.to_owned(),
                    Inventory::decode(json, &format!("the Secret {}", secret.key()))?,
                );
            }
        }
        Ok(Self(peers))
    }

    /// A control plane that declares the object differently.
    pub(crate) fn conflict(&self, id: &ObjectId, digest: &str) -> Option<&str> {
        self.find(id, |claim| matches!(claim, Claim::Declared(other) if other != digest))
    }

    /// A control plane that still needs the object, and will prune it in its turn.
    pub(crate) fn holder(&self, id: &ObjectId) -> Option<&str> {
        self.find(id, |claim| *claim != Claim::Released)
    }

    fn find(&self, id: &ObjectId, matches: impl Fn(&Claim) -> bool) -> Option<&str> {
        self.0
            .iter()
            .find(|(_, peer)| peer.objects.get(id).is_some_and(&matches))
            .map(|(name, _)| name.as_str())
    }
}
