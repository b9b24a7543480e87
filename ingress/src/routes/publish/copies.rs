//! Keeps the [copies](crate::routes::objects::copies) equal to what the routes name.

use std::collections::{BTreeMap, HashSet};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use client::{Key, PatchKind};
use serde_json::json;

use super::Write;
use crate::routes::cluster::{Cluster, Kind};
use crate::routes::objects::copies::{self, LABEL};
use crate::routes::objects::referenced::{ALL_KEYS, CRL_KEY, Content, ReadError};
use crate::routes::plan::Report;

type Entries<'a> = BTreeMap<&'a str, &'a [u8]>;

/// The writes for the copies that are missing or outdated.
pub(crate) fn updates(cluster: &Cluster, report: &Report) -> Vec<Write> {
    let write = |(key, content): (Key, Option<Entries<'_>>)| {
        let content =
            content.filter(|content| cluster.copy(&key).is_none_or(|copy| entries(copy) != *content))?;
        let data: BTreeMap<_, _> =
            content.into_iter().map(|(key, value)| (key, BASE64_STANDARD.encode(value))).collect();
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret",
            "metadata": {"namespace": key.namespace, "name": key.name, "labels": {LABEL: ""}},
            "data": data,
        });
        Write::new(cluster, Kind::SecretCopy, &key, PatchKind::Apply, &secret)
    };
    desired(cluster, report).filter_map(write).collect()
}

/// The deletions of the copies that no route names, or whose source is gone. The caches must be complete.
pub(crate) fn deletions(cluster: &Cluster, report: &Report) -> Vec<Write> {
    deletions_among(cluster, report, cluster.copies.iter().map(|(key, _)| key))
}

/// Those of the [`deletions`] that have one of `keys`. The report may lack the originals of other copies.
pub(crate) fn deletions_among<'a>(
    cluster: &Cluster,
    report: &Report,
    keys: impl Iterator<Item = &'a Key>,
) -> Vec<Write> {
    let needed: HashSet<_> = desired(cluster, report).map(|(key, _)| key).collect();
    let unused = keys.filter(|key| !needed.contains(*key));
    unused
        .filter_map(|key| Write::deletion(cluster, Kind::SecretCopy, key, &cluster.copies.get(key)?.uid))
        .collect()
}

/// Each copy's key and content. A source that could not be read yet has none, and its copy stays as it is.
fn desired<'a>(cluster: &'a Cluster, report: &'a Report) -> impl Iterator<Item = (Key, Option<Entries<'a>>)> {
    let certificates = report.certificates.iter().filter_map(|key| {
        let content = cluster.tls_secret(key).filter(|content| content.certificate().is_ok())?;
        Some((copies::of_certificate(key), Some(entries(content))))
    });
    let referents = report.referents.iter().filter_map(|(referent, keys)| {
        let content = match cluster.referenced.get(referent) {
            Some(Ok(content)) => {
                let mut read = entries(content);
                read.retain(|key, _| keys.contains(*key) || keys.contains(ALL_KEYS));
                if keys.contains(CRL_KEY) {
                    read.entry(CRL_KEY).or_default();
                }
                Some(read)
            }
            None | Some(Err(ReadError::Unreadable(_))) => None,
            Some(Err(_)) => return None,
        };
        Some((copies::of_referent(referent)?, content))
    });
    certificates.chain(referents)
}

fn entries(content: &Content) -> Entries<'_> {
    content.data.iter().map(|(key, value)| (key.as_str(), value.as_slice())).collect()
}
