//! A namespace for tests of volumes, with short ways to create and ask pods.

use anyhow::{Result, ensure};
use windlass_tests::lab::{Lab, eventually};

pub(crate) const BUSYBOX: &str = "image: 'busybox:1'";

/// A namespace whose pods run on worker1 unless told otherwise.
pub(crate) struct Namespace {
    pub(crate) lab: Lab,
    pub(crate) name: String,
    /// The field of a pod's spec that decides its node.
    pub(crate) placement: &'static str,
}

impl Namespace {
    pub(crate) fn new(lab: Lab, name: &str) -> Result<Self> {
        let name = format!("volumes-{name}");
        lab.namespace(&name)?;
        Ok(Self { lab, name, placement: "nodeName: worker1" })
    }

    pub(crate) fn kubectl(&self, arguments: &str) -> Result<String> {
        self.lab.kubectl(&format!("-n {} {arguments}", self.name))
    }

    /// Creates a sleeping pod with these fields of its container and its spec.
    pub(crate) fn pod(&self, name: &str, container: &str, spec: &str) -> Result<String> {
        let manifest = format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{{}, \
             terminationGracePeriodSeconds: 1, \
             containers: [{{name: c, command: [sleep, '3600'], {container}}}], {spec}}}}}",
            self.placement
        );
        self.lab.apply(&self.name, &manifest)
    }

    /// Creates a pod that has one volume at /v.
    pub(crate) fn mounting(&self, name: &str, mount: &str, source: &str) -> Result<String> {
        let container =
            format!("{BUSYBOX}, env: [{{name: EMPTY}}], volumeMounts: [{{name: v, mountPath: /v, {mount}}}]");
        self.pod(
            name,
            &container,
            &format!("securityContext: {{fsGroup: 123}}, volumes: [{{name: v, {source}}}]"),
        )
    }

    pub(crate) fn ready(&self, pod: &str) -> Result<String> {
        self.kubectl(&format!("wait pod/{pod} --for=condition=Ready --timeout=180s"))
    }

    pub(crate) fn shell(&self, pod: &str, script: &str) -> Result<String> {
        self.ready(pod)?;
        self.lab.kubectl_with(&["-n", &self.name, "exec", pod, "--", "sh", "-ec", script], "")
    }

    /// Waits until kubectl's output contains the text.
    pub(crate) fn shows(&self, arguments: &str, text: &str) -> Result<()> {
        eventually(text, || {
            let output = self.kubectl(arguments)?;
            ensure!(output.contains(text), "{arguments}: {output}");
            Ok(())
        })
    }

    pub(crate) fn event(&self, object: &str, reason: &str, text: &str) -> Result<()> {
        self.shows(&format!("get events --field-selector=involvedObject.name={object},reason={reason}"), text)
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = self.kubectl(&format!("delete namespace {} --wait=false", self.name));
    }
}
