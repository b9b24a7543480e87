//! The archives with volumes that one control plane holds, which its agent publishes in a ConfigMap.

use std::collections::BTreeMap;
use std::io::{Read, Write};

use anyhow::{Context, Result};
use client::{Client, Key, Object};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use serde::{Deserialize, Serialize};
use wladm_host::cluster::{NAMESPACE, record};
use wladm_host::format::Format;
use wladm_host::node::host::Host;
use wladm_host::node::mounts;

use super::index::Index;
use super::local;
use super::snapshots::Check;
use crate::backups::catalog;

pub(super) const FORMAT: Format = Format { name: "archive holdings", version: 1 };
/// Compressed, so that a ConfigMap holds some 30,000 copies.
const ENTRY: &str = "holdings.json.gz";
const MAX_JSON_BYTES: u64 = 16 << 20;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Holdings {
    /// By file name.
    pub archives: BTreeMap<String, Index>,
    /// Whether the backup directory is on a network filesystem, and so outlasts this host.
    pub is_remote: bool,
    /// Why the host lacks an archive that it should mirror.
    pub failure: Option<String>,
    /// The host's last check of the restic repository.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<Check>,
}

impl Holdings {
    /// Reads this host's disk. Blocks.
    pub(crate) fn scan(host: &Host) -> Result<Self> {
        let archives = local::indexed(host)?.into_iter();
        let archives = BTreeMap::from_iter(
            archives.filter_map(|archive| Some((archive.name.to_string(), archive.index?))),
        );

        let is_remote = !archives.is_empty() && mounts::outlasts_host(&catalog::directory(host));
        Ok(Self { archives, is_remote, ..Self::default() })
    }

    /// What the control plane `node` has last published.
    pub(super) async fn read(client: &Client, node: &str) -> Result<Self> {
        let map = client.api::<ConfigMap>().get(&key(node)).await?;
        map.map_or_else(|| Ok(Self::default()), |map| Self::decode(&map))
    }

    /// The check that `node` has last published. Damaged holdings have none, so that they can be replaced.
    pub(crate) async fn last_check(client: &Client, node: &str) -> Result<Option<Check>> {
        let map = client.api::<ConfigMap>().get(&key(node)).await?;
        Ok(map.and_then(|map| Self::decode(&map).ok()?.check))
    }

    /// Stores the holdings of `node`, if they have changed. Its Node owns them, so they leave the cluster with it.
    pub(crate) async fn publish(&self, client: &Client, node: &str) -> Result<()> {
        let maps = client.api::<ConfigMap>();
        let present = maps.get(&key(node)).await?;
        let published = present.as_ref().map_or_else(|| Ok(Self::default()), Self::decode);
        if published.is_ok_and(|published| published == *self) {
            return Ok(());
        }

        let owner = client.api::<Node>().get(&Key::new("", node)).await?;
        let owner = OwnerReference {
            api_version: "v1".to_owned(),
            kind: "Node".to_owned(),
            name: node.to_owned(),
            uid: owner.context("this host has no Node yet")?.uid().to_owned(),
            ..OwnerReference::default()
        };
        let mut compressed = GzEncoder::new(Vec::new(), Compression::default());
        compressed.write_all(FORMAT.encode(self)?.as_bytes())?;

        let mut map = ConfigMap { metadata: record::named(&key(node).name), ..ConfigMap::default() };
        map.metadata.owner_references = Some(vec![owner]);
        map.binary_data = Some([(ENTRY.to_owned(), ByteString(compressed.finish()?))].into());
        match present {
            Some(present) => {
                map.metadata.resource_version = present.metadata.resource_version;
                maps.update(&map).await?
            }
            None => maps.create(&map).await?,
        };
        Ok(())
    }

    fn decode(map: &ConfigMap) -> Result<Self> {
        let origin = format!("the ConfigMap {}", map.key());
        let damaged = || format!("{origin} is damaged");
        let compressed = map.binary_data.as_ref().and_then(|data| data.get(ENTRY)).with_context(damaged)?;

        let mut json = Vec::new();
        GzDecoder::new(&compressed.0[..])
            .take(MAX_JSON_BYTES)
            .read_to_end(&mut json)
            .with_context(damaged)?;
        FORMAT.decode(&json, &origin)
    }
}

fn key(node: &str) -> Key {
    Key::new(NAMESPACE, format!("windlass-archives-{node}"))
}
