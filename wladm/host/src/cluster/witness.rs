//! A witness has no Node, so its agent reports on its host, rollouts and rotations in the annotations of a ConfigMap.

use anyhow::Result;
use client::{Client, Key, Object, PatchKind};
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use serde_json::json;

use super::{NAMESPACE, record};

pub async fn annotate(client: &Client, name: &str, annotation: &str, value: &str) -> Result<()> {
    let maps = client.api::<ConfigMap>();
    let key = key(name);
    match maps.create(&ConfigMap { metadata: record::named(&key.name), ..ConfigMap::default() }).await {
        Err(error) if !error.is_already_exists() => return Err(error.into()),
        _ => {}
    }
    maps.patch(&key, PatchKind::Merge, &json!({ "metadata": { "annotations": { annotation: value } } }))
        .await?;
    Ok(())
}

/// A stand-in with the witness's name and annotations.
pub async fn as_node(client: &Client, name: &str) -> Result<Node> {
    let mut metadata = client.api::<ConfigMap>().get(&key(name)).await?.unwrap_or_default().metadata;
    metadata.name = Some(name.to_owned());
    Ok(Node { metadata, ..Node::default() })
}

pub async fn delete_reports(client: &Client, name: &str) -> Result<()> {
    let maps = client.api::<ConfigMap>();
    if let Some(map) = maps.get(&key(name)).await? {
        maps.delete(&map.key(), map.uid()).await?;
    }
    Ok(())
}

fn key(name: &str) -> Key {
    Key::new(NAMESPACE, format!("windlass-witness-{name}"))
}
