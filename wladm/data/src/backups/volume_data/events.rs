//! Tells a claim's owner about its backup, since that owner may not be able to run wladm.

use client::{Client, Target, WriteOptions};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Event;
use serde_json::json;
use wladm_host::terminal::excerpt;

use crate::volumes::model::Volume;

/// Records a warning on the volume's claim, if it has one. A failure is only logged.
pub(super) async fn warn(client: &Client, volume: &Volume, reason: &str, message: &str) {
    let Some(claim) = volume.claim() else { return };
    let now = format!("{:.0}", Timestamp::now());
    let event = json!({
        "apiVersion": "v1", "kind": "Event", "metadata": {"generateName": "backup."},
        "involvedObject": {
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "namespace": claim.namespace, "name": claim.name, "uid": volume.claim_uid(),
        },
        "type": "Warning", "reason": reason, "message": excerpt(message.trim_end()),
        "source": {"component": "wladm"}, "count": 1, "firstTimestamp": now, "lastTimestamp": now,
    });

    let target = Target::of::<Event>().in_namespace(&claim.namespace);
    if let Err(error) = client.create(&target, event.to_string().into(), &WriteOptions::default()).await {
        tracing::warn!(claim = volume.label(), "cannot record a backup's Event: {error:#}");
    }
}
