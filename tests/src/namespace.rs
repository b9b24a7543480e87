//! A namespace for tests of volumes, with helpers that create and query pods.

use crate::lab::{Lab, eventually};
use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// The `image` field of a container.
pub const BUSYBOX: &str = "image: 'busybox:1'";

/// A namespace whose pods run on worker1 by default.
pub struct Namespace {
    /// The lab that holds the namespace.
    pub lab: Lab,
    /// The namespace's full name.
    pub name: String,
    /// The field of a pod's spec that decides its node.
    pub placement: &'static str,
}

impl Namespace {
    /// Creates the namespace `volumes-NAME`.
    pub fn new(lab: Lab, name: &str) -> Result<Self> {
        let name = format!("volumes-{name}");
        lab.namespace(&name)?;
        Ok(Self { lab, name, placement: "nodeName: worker1" })
    }

    /// Runs kubectl in the namespace.
    pub fn kubectl(&self, arguments: &str) -> Result<String> {
        self.lab.kubectl(&format!("-n {} {arguments}", self.name))
    }

    /// Creates a sleeping pod with these fields of its container and its spec.
    pub fn pod(&self, name: &str, container: &str, spec: &str) -> Result<String> {
        let manifest = format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{{}, \
             terminationGracePeriodSeconds: 1, \
             containers: [{{name: c, command: [sleep, '3600'], {container}}}], {spec}}}}}",
            self.placement
        );
        self.lab.apply(&self.name, &manifest)
    }

    /// Creates a pod that has one volume at /v.
    pub fn mounting(&self, name: &str, mount: &str, source: &str) -> Result<String> {
        let container =
            format!("{BUSYBOX}, env: [{{name: EMPTY}}], volumeMounts: [{{name: v, mountPath: /v, {mount}}}]");
        self.pod(
            name,
            &container,
            &format!("securityContext: {{fsGroup: 123}}, volumes: [{{name: v, {source}}}]"),
        )
    }

    /// Waits until a pod is ready.
    pub fn ready(&self, pod: &str) -> Result<String> {
        self.kubectl(&format!("wait pod/{pod} --for=condition=Ready --timeout=180s"))
    }

    /// Runs a script in a pod once it is ready.
    pub fn shell(&self, pod: &str, script: &str) -> Result<String> {
        self.ready(pod)?;
        self.lab.kubectl_with(&["-n", &self.name, "exec", pod, "--", "sh", "-ec", script], "")
    }

    /// Waits until kubectl's output contains the text.
    pub fn shows(&self, arguments: &str, text: &str) -> Result<()> {
        eventually(text, || {
            let output = self.kubectl(arguments)?;
            ensure!(output.contains(text), "{arguments}: {output}");
            Ok(())
        })
    }

    /// Waits until the waiting state of a pod's container contains `text`.
    pub fn waits(&self, pod: &str, text: &str) -> Result<()> {
        self.shows(&format!("get pod {pod} -o jsonpath={{.status.containerStatuses[0].state.waiting}}"), text)
    }

    /// The entry of the Summary API for a pod's volume `v`.
    pub fn volume_stats(&self, pod: &str) -> Result<Value> {
        let node = self.kubectl(&format!("get pod {pod} -o jsonpath={{.spec.nodeName}}"))?;
        let summary: Value =
            self.lab.kubectl(&format!("get --raw /api/v1/nodes/{node}/proxy/stats/summary"))?.parse()?;
        let is_this_pod =
            |one: &&Value| one["podRef"]["namespace"] == *self.name && one["podRef"]["name"] == pod;
        let pod = summary["pods"]
            .as_array()
            .into_iter()
            .flatten()
            .find(is_this_pod)
            .context("the pod has no stats")?;
        let mut volumes = pod["volume"].as_array().into_iter().flatten();
        volumes.find(|volume| volume["name"] == "v").cloned().context("the volume has no stats")
    }

    /// Waits for an event about `object` whose message contains `text`.
    pub fn event(&self, object: &str, reason: &str, text: &str) -> Result<()> {
        self.shows(&format!("get events --field-selector=involvedObject.name={object},reason={reason}"), text)
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // A test's own lab is saved after this drop, and needs its objects for that.
        if self.lab.is_shared {
            let _ = self.kubectl(&format!("delete namespace {} --wait=false", self.name));
        }
    }
}
