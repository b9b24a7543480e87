//! A CSI driver on the lab: `windlass-test-csi` on nodes, and the test in the role of its attacher.

use std::collections::HashMap;
use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use windlass_tests::lab::{binary, eventually, expect};

use windlass_tests::namespace::Namespace;

/// A test CSI driver. Its name and those of its PersistentVolumes start with the namespace's.
pub(crate) struct Driver<'a> {
    pub(crate) name: String,
    ns: &'a Namespace,
    plugins: HashMap<&'static str, Child>,
    /// The directory of the volumes, which every node sees.
    directory: tempfile::TempDir,
}

impl<'a> Driver<'a> {
    pub(crate) fn new(ns: &'a Namespace) -> Result<Self> {
        let name = format!("{}.csi.test", ns.name);
        let driver = Self { name, ns, plugins: HashMap::new(), directory: tempfile::tempdir()? };
        let spec = json!({"fsGroupPolicy": "File", "tokenRequests": [{"audience": "vault"}]});
        driver.create("storage.k8s.io/v1", "CSIDriver", &driver.name, spec)?;
        ns.kubectl("create secret generic login --from-literal=password=open")?;
        Ok(driver)
    }

    /// The directory that holds the volumes.
    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Starts the plugin on a node, and waits until the CSINode lists it.
    pub(crate) fn start(&mut self, node: &'static str) -> Result<()> {
        let mut command = Command::new(binary("wladm"));
        command.args(["lab", "exec", node, "--"]).arg(binary("windlass-test-csi"));
        let child = command.args([&self.name, node]).arg(self.path()).stdin(Stdio::piped()).spawn()?;
        if let Some(mut old) = self.plugins.insert(node, child) {
            old.wait()?;
        }
        self.ns.shows(&format!("get csinode {node} -o jsonpath={{.spec.drivers[*].name}}"), &self.name)
    }

    /// Creates a ReadWriteOnce PersistentVolume with this handle, and a claim of that name.
    pub(crate) fn volume(&self, handle: &str, mode: &str) -> Result<()> {
        let (name, size) = (format!("{}-{handle}", self.ns.name), json!({"storage": "1Mi"}));
        let secret = json!({"name": "login", "namespace": self.ns.name});
        let mut volume =
            json!({"storageClassName": "", "accessModes": ["ReadWriteOnce"], "volumeMode": mode});
        let mut claim = volume.clone();
        volume["capacity"] = size.clone();
        volume["csi"] = json!({"driver": self.name, "volumeHandle": handle, "nodeStageSecretRef": secret});
        claim["resources"] = json!({"requests": size});
        claim["volumeName"] = json!(name);
        self.create("v1", "PersistentVolume", &name, volume)?;
        self.create("v1", "PersistentVolumeClaim", handle, claim)?;
        self.ns.shows(&format!("get pvc {handle} -o jsonpath={{.status.phase}}"), "Bound")
    }

    /// Waits for the volume's VolumeAttachment to the node, which must be its only one, and confirms it.
    pub(crate) fn attach(&self, handle: &str, node: &str) -> Result<()> {
        let all = eventually("a VolumeAttachment", || {
            let all = self.attachments(handle)?;
            ensure!(all.iter().any(|one| one["spec"]["nodeName"] == node), "{all:?}");
            Ok(all)
        })?;
        ensure!(all.len() == 1, "the volume is attached twice: {all:?}");
        let name = all[0]["metadata"]["name"].as_str().context("the VolumeAttachment has no name")?;
        let patch = json!({"status": {"attached": true, "attachmentMetadata": {"node": node}}});
        self.ns.kubectl(&format!("patch volumeattachment {name} --subresource=status -p {patch}")).map(drop)
    }

    pub(crate) fn attachments(&self, handle: &str) -> Result<Vec<Value>> {
        let (all, volume) = (self.ns.lab.get("volumeattachments")?, format!("{}-{handle}", self.ns.name));
        let all = all["items"].as_array().context("a list has items")?.iter();
        Ok(all.filter(|one| one["spec"]["source"]["persistentVolumeName"] == *volume).cloned().collect())
    }

    /// Waits until the successful calls for a volume on a node are these, separated by spaces.
    pub(crate) fn wait_for_calls(&self, handle: &str, node: &str, calls: &str) -> Result<()> {
        eventually(calls, || expect(&self.calls(handle, node)?, calls))
    }

    pub(crate) fn calls(&self, handle: &str, node: &str) -> Result<String> {
        let (log, prefix) = (fs::read_to_string(self.path().join("calls"))?, format!("{handle} {node} "));
        Ok(Vec::from_iter(log.lines().filter_map(|line| line.strip_prefix(&prefix))).join(" "))
    }

    fn create(&self, version: &str, kind: &str, name: &str, spec: Value) -> Result<()> {
        let metadata = json!({"name": name, "labels": {"test": self.ns.name}});
        let object = json!({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec});
        self.ns.lab.apply(&self.ns.name, &object.to_string()).map(drop)
    }
}

impl Drop for Driver<'_> {
    fn drop(&mut self) {
        let _ = self.ns.kubectl("delete pods --all --timeout=60s");
        for (node, plugin) in &mut self.plugins {
            // Waiting closes its standard input.
            let _ = plugin.wait();
            let _ = self.ns.kubectl(&format!("label node {node} {}/node-", self.name));
        }
        let _ = self.ns.kubectl(&format!("delete pvc,pv,csidriver -l test={} --wait=false", self.ns.name));
    }
}
