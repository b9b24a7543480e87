//! Claims decide on the lab whether and where a pod runs, and a pending pod's status gives the reason.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use windlass_tests::lab::{Lab, eventually, expect};

/// What a case creates outside its namespace, with its label.
const CLUSTER_WIDE: &str = "pv,deviceclass,resourceslice";

/// A namespace with a storage class of the same name, which waits for its first consumer.
struct Case {
    lab: Lab,
    name: &'static str,
}

impl Case {
    fn new(name: &'static str) -> Result<Self> {
        let lab = Lab::open()?;
        lab.namespace(name)?;
        lab.kubectl(&format!("delete {CLUSTER_WIDE} -l case={name}"))?;
        let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": name},
            "provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"});
        lab.apply(name, &class.to_string())?;
        Ok(Self { lab, name })
    }

    fn create(&self, kind: &str, name: &str, spec: Value) -> Result<()> {
        let metadata = json!({"name": name, "labels": {"case": self.name}});
        let is_of_devices = kind.starts_with("Resource") || kind == "DeviceClass";
        let version = if is_of_devices { "resource.k8s.io/v1" } else { "v1" };
        let object = json!({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec});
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

    /// Publishes one device of this model on the node, with a driver and a class of the case's name.
    /// The slice has a node selector because a kubelet removes its node's slices of drivers that it lacks.
    fn device(&self, node: &str, model: &str) -> Result<()> {
        let driver = format!("{}.test", self.name);
        let selector = json!({"cel": {"expression": format!("device.driver == '{driver}'")}});
        self.create("DeviceClass", self.name, json!({"selectors": [selector]}))?;
        let on_node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
        let spec = json!({"driver": driver, "pool": {"name": node, "generation": 1, "resourceSliceCount": 1},
            "nodeSelector": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]},
            "devices": [{"name": "gpu", "attributes": {"model": {"string": model}}}]});
        self.create("ResourceSlice", &format!("{}-{node}", self.name), spec)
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
        let _ = self.lab.kubectl(&format!("delete {CLUSTER_WIDE} -l case={} --wait=false", self.name));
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
fn a_device_goes_to_one_claim_which_pods_may_share() -> Result<()> {
    let case = Case::new("device-claims")?;
    let claiming = |name: &str| json!({"resourceClaims": [{"name": "gpu", "resourceClaimName": name}]});
    case.device("worker1", "small")?;
    case.device("worker2", "large")?;
    let selector = json!({"cel": {"expression": "device.attributes['device-claims.test'].model == 'large'"}});
    let request = json!({"name": "gpu", "exactly": {"deviceClassName": case.name, "selectors": [selector]}});
    for name in ["shared", "late"] {
        case.create("ResourceClaim", name, json!({"devices": {"requests": [request]}}))?;
    }
    case.pod("first", claiming("shared"))?;
    case.pod("second", claiming("shared"))?;
    case.placed("worker2 worker2")?;
    let claim = case.lab.get("-n device-claims resourceclaim shared")?;
    ensure!(
        claim["metadata"]["finalizers"] == json!(["resource.kubernetes.io/delete-protection"]),
        "{claim}"
    );
    ensure!(claim["status"]["allocation"]["devices"]["results"][0]["pool"] == "worker2", "{claim}");
    ensure!(claim["status"]["reservedFor"].as_array().is_some_and(|pods| pods.len() == 2), "{claim}");

    case.pod("third", claiming("late"))?;
    case.event("cannot allocate all claims")?;
    case.placed("worker2 worker2")?;
    case.device("worker1", "large")?;
    case.placed("worker1 worker2 worker2")
}
