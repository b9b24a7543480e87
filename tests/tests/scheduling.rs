//! Claims decide on the lab whether and where a pod runs, and a pod that must wait is told why.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use windlass_tests::lab::{Lab, eventually, expect};

/// A namespace with a storage class of the same name, which waits for its first consumer.
struct Case {
    lab: Lab,
    name: &'static str,
}

impl Case {
    fn new(name: &'static str) -> Result<Self> {
        let lab = Lab::open()?;
        lab.namespace(name)?;
        lab.kubectl(&format!("delete pv -l case={name}"))?;
        let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": name},
            "provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"});
        lab.apply(name, &class.to_string())?;
        Ok(Self { lab, name })
    }

    fn create(&self, kind: &str, name: &str, spec: Value) -> Result<()> {
        let metadata = json!({"name": name, "labels": {"case": self.name}});
        let object = json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec});
        self.lab.apply(self.name, &object.to_string()).map(drop)
    }

    fn volume(&self, node: &str, mode: &str) -> Result<()> {
        let on_node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
        let spec = json!({"storageClassName": self.name, "capacity": {"storage": "1Mi"}, "accessModes": [mode],
            "hostPath": {"path": format!("/var/lib/{}", self.name), "type": "DirectoryOrCreate"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}}});
        self.create("PersistentVolume", &format!("{}-{node}", self.name), spec)
    }

    fn claim(&self, name: &str, mode: &str) -> Result<()> {
        let spec = json!({"storageClassName": self.name, "accessModes": [mode], "resources": {"requests": {"storage": "1Mi"}}});
        self.create("PersistentVolumeClaim", name, spec)
    }

    fn pod(&self, name: &str, mut spec: Value) -> Result<()> {
        spec["containers"] = json!([{"name": "c", "image": "busybox:1", "command": ["sleep", "3600"]}]);
        spec["terminationGracePeriodSeconds"] = 1.into();
        self.create("Pod", name, spec)
    }

    /// Waits until the pods are on exactly these nodes.
    fn placed(&self, expected: &str) -> Result<()> {
        eventually("the pods' nodes", || {
            let found =
                self.lab.kubectl(&format!("-n {} get pods -o jsonpath={{..spec.nodeName}}", self.name))?;
            let mut nodes: Vec<_> = found.split_whitespace().collect();
            nodes.sort_unstable();
            expect(&nodes.join(" "), expected)
        })
    }

    fn event(&self, text: &str) -> Result<()> {
        eventually(text, || {
            let events = self.lab.kubectl(&format!("-n {} get events", self.name))?;
            ensure!(events.contains(text), "{events}");
            Ok(())
        })
    }
}

impl Drop for Case {
    fn drop(&mut self) {
        let _ = self.lab.kubectl(&format!("delete namespace,storageclass {} --wait=false", self.name));
        let _ = self.lab.kubectl(&format!("delete pv -l case={} --wait=false", self.name));
    }
}

fn using(claim: &str) -> Value {
    json!({"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}]})
}

#[test]
fn pods_that_compete_for_a_local_volume_each_get_their_own() -> Result<()> {
    let case = Case::new("static-volumes")?;
    for name in ["a", "b"] {
        case.claim(name, "ReadWriteOnce")?;
        case.pod(name, using(name))?;
    }
    case.event("didn't find available persistent volumes")?;
    case.volume("worker1", "ReadWriteOnce")?;
    case.placed("worker1")?;
    case.volume("worker2", "ReadWriteOnce")?;
    case.placed("worker1 worker2")
}

#[test]
fn a_read_write_once_pod_claim_serves_one_pod_at_a_time() -> Result<()> {
    let case = Case::new("once-pod")?;
    case.volume("worker1", "ReadWriteOncePod")?;
    case.claim("data", "ReadWriteOncePod")?;
    case.pod("first", using("data"))?;
    case.placed("worker1")?;
    case.pod("second", using("data"))?;
    case.event("ReadWriteOncePod")?;
    case.placed("worker1")?;
    case.lab.kubectl("-n once-pod delete pod first")?;
    case.placed("worker1")
}

#[test]
fn a_pod_with_resource_claims_is_told_that_they_are_not_supported() -> Result<()> {
    let case = Case::new("device-claims")?;
    case.pod("p", json!({"resourceClaims": [{"name": "gpu", "resourceClaimName": "gpu"}]}))?;
    case.event("spec.resourceClaims")?;
    case.placed("")
}
