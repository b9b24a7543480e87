//! Eviction, reservations and the kubelet's own endpoints, on real nodes.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use windlass_tests::lab::{Lab, eventually, expect};

/// A namespace whose pods run on one node.
struct Namespace {
    lab: Lab,
    name: &'static str,
    node: &'static str,
}

impl Namespace {
    fn new(lab: Lab, name: &'static str, node: &'static str) -> Result<Self> {
        lab.namespace(name)?;
        Ok(Self { lab, name, node })
    }

    /// Creates a sleeping pod with this emptyDir at /v, and these fields of its container and its spec.
    fn pod(&self, name: &str, empty_dir: &str, container: &str, spec: &str) -> Result<()> {
        let manifest = format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{nodeName: {}, \
             terminationGracePeriodSeconds: 1, volumes: [{{name: v, emptyDir: {{{empty_dir}}}}}], \
             containers: [{{name: c, image: 'busybox:1', command: [sleep, '3600'], \
             volumeMounts: [{{name: v, mountPath: /v}}], {container}}}], {spec}}}}}",
            self.node
        );
        self.lab.apply(self.name, &manifest).map(drop)
    }

    fn shell(&self, pod: &str, script: &str) -> Result<String> {
        self.lab.kubectl(&format!("-n {} wait pod/{pod} --for=condition=Ready --timeout=180s", self.name))?;
        self.lab.kubectl_with(&["-n", self.name, "exec", pod, "--", "sh", "-ec", script], "")
    }

    fn write(&self, pod: &str, path: &str, mebibytes: u32) -> Result<()> {
        self.shell(pod, &format!("dd if=/dev/zero of={path} bs=1M count={mebibytes}")).map(drop)
    }

    /// Writes, and waits for the eviction, which may come before the write ends. Returns the pod's status.
    fn evicted_for(&self, pod: &str, path: &str, mebibytes: u32, message: &str) -> Result<Value> {
        let written = self.write(pod, path, mebibytes);
        self.evicted(pod, message).with_context(|| format!("after the write: {written:?}"))
    }

    fn evicted(&self, pod: &str, message: &str) -> Result<Value> {
        let status = eventually(&format!("the eviction of {pod}"), || {
            let status = self.status(pod)?;
            ensure!(status["phase"] == "Failed", "{status}");
            Ok(status)
        })?;
        let found = status["message"].as_str().unwrap_or_default();
        ensure!(status["reason"] == "Evicted" && found.contains(message), "{status}");
        self.shows(
            &format!("-n {} get events --field-selector=involvedObject.name={pod}", self.name),
            message,
        )?;
        Ok(status)
    }

    fn status(&self, pod: &str) -> Result<Value> {
        Ok(self.lab.get(&format!("pod {pod} -n {}", self.name))?["status"].take())
    }

    /// kubectl's arguments for a path of the kubelet API.
    fn kubelet(&self, path: &str) -> String {
        format!("get --raw /api/v1/nodes/{}/proxy{path}", self.node)
    }

    /// Waits until kubectl's output contains the text.
    fn shows(&self, arguments: &str, text: &str) -> Result<()> {
        eventually(text, || {
            let output = self.lab.kubectl(arguments)?;
            ensure!(output.contains(text), "{arguments}: {output}");
            Ok(())
        })
    }
}

fn is_disrupted(status: &Value) -> bool {
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    conditions.any(|one| one["type"] == "DisruptionTarget" && one["reason"] == "TerminationByKubelet")
}

#[test]
fn a_pod_above_a_storage_limit_is_evicted() -> Result<()> {
    let ns = Namespace::new(Lab::open()?, "eviction-limits", "worker2")?;
    let limited = "resources: {limits: {ephemeral-storage: 2Mi}}";
    ns.pod("within", "sizeLimit: 2Mi", limited, "")?;
    ns.pod("layer", "", limited, "")?;
    ns.pod("volume", "sizeLimit: 2Mi", "", "")?;
    ns.write("within", "/v/file", 1)?;
    // Not waited for yet: the runtime takes a while to measure a writable layer.
    let written = ns.write("layer", "/file", 3);
    ns.evicted_for("volume", "/v/file", 3, "Usage of EmptyDir volume \"v\" exceeds the limit \"2Mi\".")?;
    let status = ns.evicted("layer", "usage exceeds the total limit of containers 2Mi.");
    ensure!(!is_disrupted(&status.with_context(|| format!("after the write: {written:?}"))?));
    eventually("the usage of the pod within its limits", || {
        let summary: Value = serde_json::from_str(&ns.lab.kubectl(&ns.kubelet("/stats/summary"))?)?;
        let mut pods = summary["pods"].as_array().into_iter().flatten();
        let pod = pods.find(|pod| pod["podRef"]["namespace"] == ns.name && pod["podRef"]["name"] == "within");
        let pod = pod.context("the pod is not in the summary")?;
        let volume = pod["volume"].as_array().into_iter().flatten().find(|volume| volume["name"] == "v");
        let used =
            [volume.context("no volume")?, &pod["ephemeral-storage"]].map(|one| one["usedBytes"].as_u64());
        ensure!(used.iter().all(|used| *used >= Some(1 << 20)), "{pod}");
        Ok(())
    })?;
    ensure!(ns.status("within")?["phase"] == "Running");
    ns.lab.kubectl(&format!("delete namespace {} --wait=false", ns.name)).map(drop)
}

#[test]
fn the_kubelet_serves_its_configuration_and_the_nodes_logs() -> Result<()> {
    let ns = Namespace { lab: Lab::open()?, name: "default", node: "worker2" };
    let config: Value = serde_json::from_str(&ns.lab.kubectl(&ns.kubelet("/configz"))?)?;
    expect(&config["kubeletconfig"]["evictionHard"].to_string(), r#"{"memory.available":"100Mi"}"#)?;
    ns.shows(&ns.kubelet("/logs/"), "<a href=\"windlass/\">")?;
    ns.shows(&ns.kubelet("/logs/windlass/"), "kubelet.log")?;
    ns.shows(&ns.kubelet("/logs/windlass/kubelet.log"), "registered")?;
    ns.lab.wladm("exec worker2 -- ln -sfn /etc/windlass /var/log/elsewhere")?;
    let error =
        ns.lab.kubectl(&ns.kubelet("/logs/elsewhere/")).err().context("a link led out of /var/log")?;
    ensure!(error.to_string().contains("NotFound"), "{error}");
    ns.lab.wladm("exec worker2 -- rm /var/log/elsewhere").map(drop)
}

mod disruptive {
    use std::process::Command;

    use windlass_tests::lab::binary;

    use super::*;

    /// One test, because its steps share a lab of their own. Its node has 64 MiB of nodefs, of which half must
    /// stay free, and 400 MiB of memory for pods, of which 100 must: nothing else on the machine moves either.
    #[test]
    fn pressure_evicts_the_right_pods_and_passes() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let (config, image) = (directory.path().join("config"), directory.path().join("image"));
        let reserved = (machine_memory()? - 400 * 1024).to_string();
        let flags = format!(
            "['--eviction-hard=memory.available<100Mi,nodefs.available<32Mi', --kube-reserved=memory={reserved}Ki, \
             --eviction-pressure-transition-period=0]"
        );
        let header = "apiVersion: wladm/v1\nkind: ClusterConfig";
        std::fs::write(&config, format!("{header}\nextraFlags: {{kubelet: {flags}}}\n"))?;
        let flags = format!("--workers 0 --isolated --subnet 10.237.0.0/24 --config {}", config.display());
        let guard = Lab::create("pressure", &flags)?;
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/images/busybox");
        let mut build = Command::new(binary("wladm"));
        let built = build.args(["image", "build", source, "-t", "docker.io/library/busybox:1", "-o"]);
        ensure!(built.arg(&image).output()?.status.success(), "the image was not built");
        guard.lab.wladm(&format!("image load {}", image.display()))?;
        guard.lab.wladm("exec cp1 -- mount -t tmpfs -o size=64m tmpfs /var/lib/kubelet")?;
        guard.lab.kill("cp1", "kubelet")?;

        let ns = Namespace::new(guard.lab.clone(), "pressure", "cp1")?;
        let allocatable = "get node cp1 -o jsonpath={.status.allocatable}";
        ns.shows(allocatable, r#""ephemeral-storage":"32Mi""#)?;
        ns.shows(allocatable, r#""memory":"300Mi""#)?;
        ns.pod("critical", "", "", "priorityClassName: system-cluster-critical")?;
        ns.pod("modest", "", "resources: {requests: {ephemeral-storage: 8Mi, memory: 50Mi}}", "")?;
        ns.pod("writer", "", "resources: {requests: {memory: 50Mi}}", "")?;
        ns.pod("eater", "medium: Memory", "", "")?;
        ns.write("critical", "/v/file", 22)?;
        ns.write("modest", "/v/file", 7)?;
        ns.shell("writer", "true")?;
        memory_pressure_evicts_the_pod_above_its_request(&ns)?;
        disk_pressure_evicts_no_more_than_it_must(&ns)?;
        guard.finish(lasting_pressure_taints_the_node_and_spares_a_critical_pod(&ns))
    }

    /// The machine's total memory, in KiB.
    fn machine_memory() -> Result<u64> {
        let info = std::fs::read_to_string("/proc/meminfo")?;
        let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:")).context("no MemTotal")?;
        Ok(total.trim().trim_end_matches(" kB").parse()?)
    }

    fn memory_pressure_evicts_the_pod_above_its_request(ns: &Namespace) -> Result<()> {
        let message = "The node was low on resource: memory. Threshold quantity: 100Mi";
        let status = ns.evicted_for("eater", "/v/file", 310, message)?;
        ensure!(
            is_disrupted(&status) && status["message"].to_string().contains("Container c was using"),
            "{status}"
        );
        ns.shows(
            &ns.kubelet("/metrics"),
            "kubelet_evictions{eviction_signal=\"allocatableMemory.available\"} 1",
        )
    }

    /// The writer has the least on the disk, but requested none.
    fn disk_pressure_evicts_no_more_than_it_must(ns: &Namespace) -> Result<()> {
        let message = "The node was low on resource: ephemeral-storage. Threshold quantity: 32Mi";
        ensure!(is_disrupted(&ns.evicted_for("writer", "/v/file", 5, message)?));
        wait_for_no_pressure(ns)?;
        ensure!(ns.status("modest")?["phase"] == "Running");
        Ok(())
    }

    fn lasting_pressure_taints_the_node_and_spares_a_critical_pod(ns: &Namespace) -> Result<()> {
        ns.write("critical", "/v/more", 15)?;
        ns.evicted("modest", "The node was low on resource: ephemeral-storage.")?;
        ns.shows("get node cp1 -o jsonpath={.spec.taints}", "node.kubernetes.io/disk-pressure")?;
        ns.shows("get events -A --field-selector=reason=EvictionThresholdMet", "reclaim ephemeral-storage")?;
        ns.pod("early", "", "", "")?;
        ns.evicted("early", "The node had condition: [DiskPressure].")?;
        eventually("the kubelet to run out of pods to evict", || {
            let log = ns.lab.wladm("exec cp1 -- cat /var/log/windlass/kubelet.log")?;
            ensure!(log.contains("no pod can be evicted"), "{log}");
            Ok(())
        })?;
        ns.shell("critical", "rm /v/more")?;
        wait_for_no_pressure(ns)?;
        ns.pod("late", "", "", "")?;
        ns.shell("late", "true").map(drop)
    }

    fn wait_for_no_pressure(ns: &Namespace) -> Result<()> {
        eventually("the end of the pressure", || {
            let node = ns.lab.get("node cp1")?;
            let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
            ensure!(
                conditions.any(|one| one["type"] == "DiskPressure" && one["status"] == "False"),
                "{node}"
            );
            ensure!(!node["spec"]["taints"].to_string().contains("pressure"), "{}", node["spec"]);
            Ok(())
        })
    }
}
