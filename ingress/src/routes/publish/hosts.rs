//! Records the holders of exclusive hosts, in one ConfigMap for each namespace, so that they survive a restart.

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
    let Some(records) = &cluster.host_records else { return Vec::new() };
    let mut writes = Vec::new();
    for (namespace, hosts) in holdings {
        let key = Key::new(NAME, HostRecord::name(namespace));
        let hosts: String = hosts.iter().flat_map(|host| [host.as_str(), "\n"]).collect();
        if records.get(&key).is_none_or(|record| *record.body.data.hosts != *hosts) {
            let record = json!({
                "apiVersion": "v1",
                "kind": "ConfigMap",
                "metadata": {"namespace": NAME, "name": key.name, "labels": {LABEL: ""}},
                "data": {"namespace": namespace, "hosts": hosts},
            });
            writes.extend(Write::new(cluster, Kind::HostRecord, &key, PatchKind::Apply, &record));
        }
    }
    let unused = records.iter().filter(|(_, record)| !holdings.contains_key(&*record.body.data.namespace));
    writes.extend(
        unused.filter_map(|(key, record)| Write::deletion(cluster, Kind::HostRecord, key, &record.uid)),
    );
    writes
}
