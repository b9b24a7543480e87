//! The objects of an API server, read from its store: one request shows what a command changed, of any kind.

use std::collections::BTreeMap;

use anyhow::Result;
use proto::etcd::kv_client::KvClient;
use proto::etcd::{RangeRequest, RangeResponse};
use serde_json::Value;
use tokio::runtime::Runtime;
use tonic::transport::{Channel, Endpoint};

/// Parts of the keys that an API server writes on its own.
const BACKGROUND: [&str; 12] = [
    "/apiservices/",
    "/default/kubernetes",
    "/flowschemas/",
    "/ipaddresses/",
    "/kube-node-lease",
    "/kube-public",
    "/kube-system",
    "/masterleases/",
    "/prioritylevelconfigurations/",
    "/ranges/",
    "/servicecidrs/",
    "/system",
];

/// A store, and the revision of each key when it was last read.
pub(crate) struct Stored {
    runtime: Runtime,
    client: KvClient<Channel>,
    revisions: BTreeMap<String, i64>,
}

impl Stored {
    pub(crate) fn connect(url: &str) -> Result<Self> {
        // A separate thread responds to the store's pings between two reads.
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let client = KvClient::new(runtime.block_on(Endpoint::from_shared(url.to_owned())?.connect())?);
        Ok(Self { runtime, client, revisions: BTreeMap::new() })
    }

    /// The keys that were written or deleted since the last call.
    pub(crate) fn changes(&mut self) -> Result<Vec<String>> {
        let (key, range_end) = ("/registry/".into(), "/registry0".into());
        let all = self.range(RangeRequest { key, range_end, keys_only: true, ..Default::default() })?;
        let keys =
            all.kvs.iter().map(|one| (String::from_utf8_lossy(&one.key).into_owned(), one.mod_revision));
        let now = keys.filter(|(key, _)| !BACKGROUND.iter().any(|part| key.contains(part))).collect();
        let before = std::mem::replace(&mut self.revisions, now);
        let keys = before.keys().chain(self.revisions.keys());
        Ok(keys.filter(|key| before.get(*key) != self.revisions.get(*key)).cloned().collect())
    }

    /// An object as indented JSON.
    pub(crate) fn object(&mut self, key: &str) -> Result<String> {
        let found = self.range(RangeRequest { key: key.to_owned().into(), ..Default::default() })?;
        let Some(stored) = found.kvs.first() else { return Ok("absent".to_owned()) };
        let mut object: Value = serde_json::from_slice(&stored.value)?;
        // Managers are ordered by the second in which they wrote.
        if let Some(Value::Array(managers)) = object.pointer_mut("/metadata/managedFields") {
            managers.retain(|entry| entry["manager"] != "kube-apiserver");
            managers.sort_by_key(|entry| {
                let name = format!("{} {} {}", entry["manager"], entry["operation"], entry["subresource"]);
                name.replace("wlctl", "kubectl")
            });
        }
        // The server establishes a CRD in the background.
        if object["kind"] == "CustomResourceDefinition" {
            object = object["spec"].take();
        }
        Ok(serde_json::to_string_pretty(&object)?)
    }

    fn range(&mut self, request: RangeRequest) -> Result<RangeResponse> {
        Ok(self.runtime.block_on(self.client.range(request))?.into_inner())
    }
}
