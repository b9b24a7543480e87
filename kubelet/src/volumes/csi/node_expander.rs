//! Expands a volume on this node, and records the progress in its claim. Upstream: `NodeExpander`.

use client::{EventType, Object, PatchKind, reference};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use proto::csi::{CapacityRange, NodeExpandVolumeRequest};
use serde_json::{Value, json};
use tonic::Code;

use super::driver::{CallError, Capabilities, request};
use super::expansion::{IN_PROGRESS, PENDING, Plan, STORAGE, bytes, storage};
use super::{Csi, Source, expansion};
use crate::error::{Context, Result};
use crate::host::path_string;

impl Csi {
    /// Expands a published volume if its claim waits for that.
    pub(super) async fn expand(&self, pod: &Pod, source: &Source, driver: Capabilities) -> Result<()> {
        let Some((claim, capacity)) = source.claim.as_ref().filter(|_| driver.expand) else { return Ok(()) };
        let (record, uid) = (&source.record, pod.uid());
        let shown = claim.status.as_ref().and_then(|status| storage(&status.capacity)).map_or(0, bytes);
        let done = self.with_user(record, uid, |user| *user.size.get_or_insert(shown)).unwrap_or(shown);
        let Some(Plan { size, updates_claim }) = expansion::plan(claim, capacity, done) else {
            return Ok(());
        };
        let record_event = |kind, reason, outcome: &str, detail: &str| {
            let message =
                format!("MountVolume.NodeExpandVolume {outcome} for volume {:?} {detail}", record.name);
            self.events.about(reference(pod), kind, reason, message.clone());
            self.events.about(reference(claim), kind, reason, message);
        };
        let mark_done = || self.with_user(record, uid, |user| user.size = Some(bytes(&size)));
        if source.read_only {
            record_event(
                EventType::Warning,
                "FileSystemResizeFailed",
                "failed",
                "requested read-only file system",
            );
            mark_done();
            return Ok(());
        }
        let mut claim = claim.clone();
        if updates_claim && expansion::state(&claim) == Some(PENDING) {
            claim = self
                .patch_claim(&claim, json!({"allocatedResourceStatuses": {STORAGE: IN_PROGRESS}}))
                .await?;
        }
        if let Err(error) = self.call_expand(source, uid, driver, bytes(&size)).await? {
            record_event(EventType::Warning, "VolumeResizeFailed", "failed", &format!(": {error}"));
            if updates_claim && error.is_final {
                self.patch_claim(&claim, expansion::failed(&claim, &error, Timestamp::now())).await?;
            }
            if error.code != Code::FailedPrecondition {
                return Err(error.into());
            }
            // The driver cannot expand a volume in use: the next pod tries again.
            mark_done();
            return Ok(());
        }
        if updates_claim {
            self.patch_claim(&claim, expansion::finished(&claim, &size)).await?;
        }
        mark_done();
        record_event(EventType::Normal, "FileSystemResizeSuccessful", "succeeded", &self.layout.node);
        Ok(())
    }

    async fn call_expand(
        &self,
        source: &Source,
        uid: &str,
        capabilities: Capabilities,
        size: i64,
    ) -> Result<Result<(), CallError>> {
        let (record, driver) = (&source.record, self.registry.get(&source.record.driver)?);
        let secrets = self.secrets(source.expand_secret.as_ref()).await?;
        let expand = request(NodeExpandVolumeRequest {
            volume_id: record.handle.clone(),
            volume_path: path_string(&self.layout.target(record, uid)),
            capacity_range: Some(CapacityRange { required_bytes: size, limit_bytes: 0 }),
            staging_target_path: self.staging_path(record, capabilities),
            volume_capability: Some(source.capability(capabilities, None)),
            secrets: secrets.clone(),
        });
        let work = async move {
            let response = driver.call("NodeExpandVolume", driver.client().node_expand_volume(expand)).await;
            response.map(drop).map_err(|error| error.without(secrets.values()))
        };
        self.run_locked(record, work).await
    }

    async fn patch_claim(
        &self,
        claim: &PersistentVolumeClaim,
        status: Value,
    ) -> Result<PersistentVolumeClaim> {
        let patch =
            json!({"metadata": {"resourceVersion": claim.metadata.resource_version}, "status": status});
        let patched = self.client.api().patch_status(&claim.key(), PatchKind::Merge, &patch).await;
        patched.context(format!("cannot update the status of PVC {}", claim.key()))
    }
}
