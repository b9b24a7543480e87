//! Persistent volumes on real nodes: the local provisioner, and CSI with `windlass-test-csi`.

mod disruptive;
mod driver;
mod local;
mod namespace;
mod redis;

use anyhow::{Context, Result};
use serde_json::Value;

use namespace::Namespace;

impl Namespace {
    /// The entry of the Summary API for a pod's volume `v`.
    fn volume_stats(&self, pod: &str) -> Result<Value> {
        let node = self.kubectl(&format!("get pod {pod} -o jsonpath={{.spec.nodeName}}"))?;
        let summary: Value =
            self.lab.kubectl(&format!("get --raw /api/v1/nodes/{node}/proxy/stats/summary"))?.parse()?;
        let is_ours = |one: &&Value| one["podRef"]["namespace"] == *self.name && one["podRef"]["name"] == pod;
        let pod =
            summary["pods"].as_array().into_iter().flatten().find(is_ours).context("the pod has no stats")?;
        let mut volumes = pod["volume"].as_array().into_iter().flatten();
        volumes.find(|volume| volume["name"] == "v").cloned().context("the volume has no stats")
    }
}

/// The source of a pod's volume for a claim.
fn claim(name: &str) -> String {
    format!("persistentVolumeClaim: {{claimName: {name}}}")
}
