//! Issuance records: a ConfigMap for each node name, with the keys to revoke when that node is removed and the
//! addresses that it never proved. Unlike a claim, a record lasts as long as the certificates, not as the Node.

pub(crate) mod addresses;
pub(crate) mod control_plane;
mod record;

use std::collections::HashSet;
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, Key, ListOptions, Object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, Preconditions};
use wladm_host::cluster::NAMESPACE;
use wladm_host::cluster::claims::NodeIdentity;
use wladm_host::cluster::record::{ClusterRecord, named};
use wladm_host::cluster::revocations::Revocation;
use wladm_host::config::Component;
use wladm_host::pki::certificate::Certificate;
use wladm_host::pki::keys::digest;

use self::record::FORMAT;
pub(crate) use self::record::{ClientKey, Issued, Record};

const LABEL: &str = "windlass.dev/issued";
const ENTRY: &str = "issued.json";
/// How long after its approval a CSR may still be signed.
const SIGNING_MARGIN: Duration = Duration::from_secs(24 * 3600);

/// The entry for a CSR that is approved now.
pub(crate) fn approved<T>(value: T, cluster: &ClusterRecord) -> Result<Issued<T>> {
    let flag = cluster.config.extra_flag(Component::ControllerManager, "cluster-signing-duration");
    let lifetime =
        flag.and_then(|text| process::flags::duration(text).ok()).unwrap_or(cluster.config.lifetime());

    let now = Timestamp::now();
    let expires = now.saturating_add(lifetime.saturating_add(SIGNING_MARGIN))?;
    Ok(Issued { value, time: now.max(signer_created(cluster)), expires })
}

/// Changes the record of `node`, and deletes it once it is empty. Fails on a conflict.
pub(crate) async fn update(
    client: &Client,
    cluster: &ClusterRecord,
    node: &str,
    change: impl FnOnce(&mut Record) -> Result<()>,
) -> Result<()> {
    let (api, key) = (client.api::<ConfigMap>(), key(node));
    let object = api.get(&key).await?;
    let stored = object.as_ref().map(decode).transpose()?;
    let stored = stored.unwrap_or_else(|| Record { node: node.to_owned(), ..Record::default() });
    let mut record = stored.clone();
    record.expire(Timestamp::now(), oldest_trusted(cluster));
    change(&mut record)?;
    if record == stored {
        return Ok(());
    }
    let mut metadata = object.map_or_else(|| named(&key.name), |object| object.metadata);
    if record.is_empty() {
        let preconditions = Some(Preconditions { resource_version: metadata.resource_version, uid: None });
        return Ok(api
            .delete_with(&key, DeleteOptions { preconditions, ..DeleteOptions::default() })
            .await?);
    }
    metadata.labels.get_or_insert_default().insert(LABEL.to_owned(), String::new());
    let data = Some([(ENTRY.to_owned(), FORMAT.encode(&record)?)].into());
    let object = ConfigMap { metadata, data, ..ConfigMap::default() };
    if object.uid().is_empty() { api.create(&object).await } else { api.update(&object).await }?;
    Ok(())
}

/// The entries that revoke the recorded keys of `node`.
pub async fn revocations(client: &Client, cluster: &ClusterRecord, node: &str) -> Result<Vec<Revocation>> {
    let (records, nodes) = (list(client, cluster).await?, NodeIdentity::list(client).await?);
    let control_planes = cluster.store_members().map(|one| &*one.name);
    let members: HashSet<_> = nodes.iter().map(|one| &*one.metadata.name).chain(control_planes).collect();
    Ok(record::revocations(&records, node, |name| members.contains(name)))
}

/// All records, with only the entries whose certificates may still be valid.
async fn list(client: &Client, cluster: &ClusterRecord) -> Result<Vec<Record>> {
    let options = ListOptions { labels: LABEL.to_owned(), ..ListOptions::default() };
    let objects = client.api::<ConfigMap>().list(NAMESPACE, &options).await?;
    let mut records: Vec<_> = objects.iter().map(decode).collect::<Result<_>>()?;
    let (now, oldest_trusted) = (Timestamp::now(), oldest_trusted(cluster));
    records.iter_mut().for_each(|record| record.expire(now, oldest_trusted));
    Ok(records)
}

fn oldest_trusted(cluster: &ClusterRecord) -> Timestamp {
    trusted_since(&Certificate::parse_all(&cluster.ca).unwrap_or_default(), cluster)
}

/// The earliest time for a new entry, which must last as long as the signing CA even if a wrong clock has dated that.
fn signer_created(cluster: &ClusterRecord) -> Timestamp {
    let cas = Certificate::parse_all(&cluster.ca).unwrap_or_default();
    trusted_since(cas.get(..1).unwrap_or_default(), cluster)
}

fn key(node: &str) -> Key {
    Key::new(NAMESPACE, format!("windlass-issued-{}", digest(node)))
}

fn decode(object: &ConfigMap) -> Result<Record> {
    let origin = format!("the ConfigMap {}", object.key());
    let json = object.data.as_ref().and_then(|data| data.get(ENTRY));
    FORMAT.decode(json.with_context(|| format!("{origin} has no {ENTRY}"))?.as_bytes(), &origin)
}

/// The time before which no certificate that is still trusted was issued.
pub fn trusted_since(cas: &[Certificate], cluster: &ClusterRecord) -> Timestamp {
    // Only a CA from a rotation is known to be backdated.
    let created = |ca: &Certificate| match ca.subject.name.starts_with("ca-20") {
        true => ca.not_before + wladm_host::pki::BACKDATE,
        false => ca.not_before,
    };
    cas.iter().map(created).min().filter(|_| !has_own_client_cas(cluster)).unwrap_or_default()
}

pub fn has_own_client_cas(cluster: &ClusterRecord) -> bool {
    cluster.config.extra_flag(wladm_host::config::Component::Apiserver, "client-ca-file").is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_outlasts_a_ca_that_is_dated_ahead() {
        let mut params = rcgen::CertificateParams::default();
        params.not_before = rcgen::date_time_ymd(3000, 1, 1);
        let ca = params.self_signed(&wladm_host::pki::new_key().unwrap()).unwrap().pem();
        let cluster = ClusterRecord { ca, ..ClusterRecord::default() };

        let entry = approved([192, 0, 2, 9].into(), &cluster).unwrap();
        let mut record = Record { unproved: vec![entry], ..Record::default() };
        record.expire(Timestamp::now(), oldest_trusted(&cluster));
        assert!(!record.is_empty());
    }
}
