//! Records the holders of exclusive hosts, in one ConfigMap for each namespace, so that they survive a restart.

use std::collections::BTreeSet;

use client::{Key, PatchKind};
use serde_json::json;

use super::Write;
use super::exposure::NAME;
use crate::routes::cluster::{Cluster, Kind};
use crate::routes::objects::core::HostRecord;
use crate::routes::plan::Holdings;

/// The label that marks a record.
pub(crate) const LABEL: &str = defaults::key::EXCLUSIVE_HOSTS;

/// The writes that make the records equal to `holdings`. There are none until the records have been listed.
pub(crate) fn records(cluster: &Cluster, holdings: &Holdings) -> Vec<Write> {
    let existing = cluster.host_records.iter().flat_map(|records| records.iter()).map(|(key, _)| key.clone());
    let keys = BTreeSet::from_iter(holdings.keys().map(|namespace| key_of(namespace)).chain(existing));
    keys.iter().filter_map(|key| record(cluster, holdings, key)).collect()
}

/// The key of a namespace's record.
pub(crate) fn key_of(namespace: &str) -> Key {
    Key::new(NAME, HostRecord::name(namespace))
}

/// The write among [`records`] that has this key.
pub(crate) fn record(cluster: &Cluster, holdings: &Holdings, key: &Key) -> Option<Write> {
    let present = cluster.host_records.as_ref()?.get(key);
    let held = key.name.strip_prefix(&HostRecord::name("")).and_then(|name| holdings.get_key_value(name));
    let Some((namespace, hosts)) = held else {
        let unused = present.filter(|record| !holdings.contains_key(&*record.body.data.namespace))?;
        return Write::deletion(cluster, Kind::HostRecord, key, &unused.uid);
    };

    let hosts: String = hosts.iter().flat_map(|host| [host.as_str(), "\n"]).collect();
    if present.is_some_and(|record| *record.body.data.hosts == *hosts) {
        return None;
    }
    let record = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"namespace": NAME, "name": key.name, "labels": {LABEL: ""}},
        "data": {"namespace": namespace, "hosts": hosts},
    });
    Write::new(cluster, Kind::HostRecord, key, PatchKind::Apply, &record)
}
