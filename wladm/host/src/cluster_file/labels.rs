//! Keeps the labels and taints of the file on the Nodes, and leaves all others alone.
//!
//! What was last applied is in a Secret. In an annotation, a worker could have an administrator's taint removed.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use client::{Client, Key};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{self as core, Node};
use serde::{Deserialize, Serialize};

use crate::cluster::record::{self, Data};
use crate::format::Format;
use crate::node::settings::Taint;

/// The Secret, with an entry for each node.
pub const APPLIED: &str = "windlass-applied";
const FORMAT: Format = Format { name: "applied labels and taints", version: 1 };

/// Labels and taints of a Node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeMetadata {
    pub labels: BTreeMap<String, String>,
    pub taints: Vec<Taint>,
}

impl NodeMetadata {
    pub fn of(node: &Node) -> Self {
        let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
        Self {
            labels: node.metadata.labels.clone().unwrap_or_default(),
            taints: taints.map(from_api).collect(),
        }
    }

    /// What was last applied to the node `name`.
    pub fn applied(data: &Data, name: &str) -> Result<Self> {
        data.get(name).map_or(Ok(Self::default()), |json| FORMAT.decode(&json.0, APPLIED))
    }

    pub fn contains(&self, other: &Self) -> bool {
        other.labels.iter().all(|(key, value)| self.labels.get(key) == Some(value))
            && other.taints.iter().all(|taint| self.taints.contains(taint))
    }

    /// Updates the Node `name`, then the Secret. Fails if the Node changes meanwhile.
    pub async fn apply(&self, client: &Client, name: &str) -> Result<()> {
        let nodes = client.api::<Node>();
        let applied = Self::applied(&record::read_secret(client, APPLIED).await?, name)?;
        let mut node =
            nodes.get(&Key::new("", name)).await?.with_context(|| format!("{name} has not registered"))?;
        self.merge(&applied, &mut node);
        nodes.update(&node).await?;
        self.record(client, name).await
    }

    /// Records these as applied to the node `name`.
    pub async fn record(&self, client: &Client, name: &str) -> Result<()> {
        let replace = |data: &mut Data| {
            data.remove(name);
            if *self != Self::default() {
                data.insert(name.to_owned(), ByteString(FORMAT.encode(self)?.into()));
            }
            Ok(())
        };
        record::update_secret(client, APPLIED, replace).await.map(drop)
    }

    /// A three-way merge, as in `kubectl apply`.
    fn merge(&self, applied: &Self, node: &mut Node) {
        let labels = node.metadata.labels.get_or_insert_default();
        labels.retain(|key, _| !applied.labels.contains_key(key));
        labels.extend(self.labels.clone());
        let taints = node.spec.get_or_insert_default().taints.get_or_insert_default();
        taints.retain(|taint| {
            let mut managed = applied.taints.iter().chain(&self.taints);
            self.taints.contains(&from_api(taint))
                || !managed.any(|one| one.key == taint.key && one.effect == taint.effect)
        });
        for taint in &self.taints {
            if !taints.iter().any(|one| from_api(one) == *taint) {
                let Taint { key, value, effect } = taint.clone();
                taints.push(core::Taint {
                    key,
                    value: Some(value).filter(|one| !one.is_empty()),
                    effect,
                    time_added: None,
                });
            }
        }
    }
}

fn from_api(taint: &core::Taint) -> Taint {
    Taint {
        key: taint.key.clone(),
        value: taint.value.clone().unwrap_or_default(),
        effect: taint.effect.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_applied_is_removed() {
        let of = |pairs: &[(&str, &str)]| NodeMetadata {
            labels: pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
            taints: pairs
                .iter()
                .map(|(key, value)| format!("{key}={value}:NoSchedule").parse().unwrap())
                .collect(),
        };
        let mut node = Node::default();
        of(&[("foreign", ""), ("dropped", "1"), ("changed", "1")]).merge(&of(&[]), &mut node);
        of(&[("changed", "2"), ("new", "")]).merge(&of(&[("dropped", "1"), ("changed", "1")]), &mut node);
        assert_eq!(NodeMetadata::of(&node), of(&[("foreign", ""), ("changed", "2"), ("new", "")]));
    }
}
