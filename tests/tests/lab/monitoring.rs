//! `kubectl top`, and Debian's Prometheus with the configuration of docs/operate/monitoring.md.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use windlass_tests::http::url_host;
use windlass_tests::lab::{Lab, binary, eventually, expect};
use windlass_tests::server::{ApiServer, Store};

const RBAC: &str = include_str!("../../../deploy/example/monitoring/rbac.yaml");
const CONFIG: &str = include_str!("../../../deploy/example/monitoring/prometheus.yml");
const METRICS: &str = "/apis/metrics.k8s.io/v1beta1";
/// The address of Prometheus, on the loopback interface of cp1.
const PROMETHEUS: &str = "127.0.0.1:19090";

/// A pod that wants more CPU than its limit, and its claim.
const WORKLOAD: &str = "\
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data},
 spec: {storageClassName: windlass-local, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: busy, labels: {app: busy}}, spec: {
 terminationGracePeriodSeconds: 0, nodeSelector: {kubernetes.io/hostname: worker1},
 volumes: [{name: data, persistentVolumeClaim: {claimName: data}}],
 containers: [{name: c, image: 'docker.io/library/busybox:1', volumeMounts: [{name: data, mountPath: /data}],
  command: [sh, -c, 'httpd -p 8080; while :; do :; done'], readinessProbe: {tcpSocket: {port: 8080}},
  resources: {limits: {cpu: 50m, memory: 64Mi}}}]}}";

/// Queries that must each have a result. `C` stands for the labels by which kube-prometheus selects the container.
const QUERIES: &str = r#"
count(up == 1) == 11
count(count by (job) (kubernetes_build_info{job!="kube-etcd"})) == 5
count(count by (job) (process_resident_memory_bytes > 0)) == 6
count(count by (job) (rest_client_requests_total{code="200"} > 0)) == 4
count(count by (job) (rest_client_request_duration_seconds_bucket{verb="GET"})) == 4
count(leader_election_master_status == 1) == 2
apiserver_request_total{job="apiserver",verb="POST",resource="pods",code="201"} > 0
apiserver_request_sli_duration_seconds_bucket{job="apiserver",verb="LIST",scope="cluster",le="30"} > 0
apiserver_client_certificate_expiration_seconds_count{job="apiserver"} > 0
etcd_server_has_leader{job="kube-etcd"} == 1
etcd_disk_wal_fsync_duration_seconds_count > 0
scheduler_scheduling_algorithm_duration_seconds_count{job="kube-scheduler"} > 0
scheduler_pod_scheduling_sli_duration_seconds_count{job="kube-scheduler"} > 0
scheduler_pending_pods{queue="unschedulable"} >= 0
workqueue_adds_total{job="kube-controller-manager"} > 0
kubeproxy_sync_proxy_rules_duration_seconds_count{job="kube-proxy"} > 0
kubelet_node_name{job="kubelet",metrics_path="/metrics",node="worker1"}
kubelet_pleg_relist_interval_seconds_count > 0
kubelet_pod_worker_duration_seconds_count{operation_type="create"} > 0
kubelet_cgroup_manager_duration_seconds_count{operation_type="create"} > 0
storage_operation_duration_seconds_count{status="success",volume_plugin="kubernetes.io/projected"} > 0
kubelet_volume_stats_capacity_bytes{namespace="monitoring",persistentvolumeclaim="data"} > 0
prober_probe_total{metrics_path="/metrics/probes",pod="busy",result="successful"} > 0
prober_probe_duration_seconds_count{metrics_path="/metrics/probes",pod="busy"} > 0
container_cpu_usage_seconds_total{C} > 0
container_cpu_cfs_throttled_periods_total{C} > 0
container_memory_working_set_bytes{C} > 0
container_memory_rss{C} > 0
container_spec_memory_limit_bytes{C} == 64 * 1024 * 1024
container_network_receive_bytes_total{namespace="monitoring",pod="busy",interface="eth0"} > 0
machine_cpu_cores > 0
"#;
const CONTAINER: &str = r#"{job="kubelet",metrics_path="/metrics/cadvisor",image!="",namespace="monitoring",pod="busy",container="c"}"#;

/// A Prometheus process on cp1, stopped on drop.
struct Prometheus<'a> {
    lab: &'a Lab,
    child: Child,
}

impl<'a> Prometheus<'a> {
    fn start(lab: &'a Lab, directory: &Path) -> Result<Self> {
        let child = Command::new(binary("wladm"))
            .args(["lab", "exec", "cp1", "--", "timeout", "900", "prometheus", "--log.level=warn"])
            .args(["--web.enable-lifecycle", &format!("--web.listen-address={PROMETHEUS}")])
            .arg(format!("--config.file={}/prometheus.yml", directory.display()))
            .arg(format!("--storage.tsdb.path={}/data", directory.display()))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()?;
        Ok(Self { lab, child })
    }

    fn query(&self, query: &str) -> Result<Vec<Value>> {
        let url = format!("http://{PROMETHEUS}/api/v1/query?query={}", client::rest::escape(query));
        let response: Value = serde_json::from_str(&self.lab.wladm(&format!("exec cp1 -- curl -sS {url}"))?)?;
        response["data"]["result"].as_array().cloned().with_context(|| response.to_string())
    }
}

impl Drop for Prometheus<'_> {
    fn drop(&mut self) {
        if self.lab.wladm(&format!("exec cp1 -- curl -fsS -X POST http://{PROMETHEUS}/-/quit")).is_err() {
            let _ = self.child.kill();
        }
        let _ = self.child.wait();
    }
}

fn address(lab: &Lab, node: &str) -> Result<String> {
    Ok(url_host(&lab.kubectl(&format!("get node {node} -o jsonpath={{.status.addresses[0].address}}"))?))
}

/// Writes the files of docs/operate/monitoring.md. The shared lab has the store and the proxy on loopback only.
fn configure(lab: &Lab, directory: &Path) -> Result<()> {
    let config = CONFIG
        .replace("30s", "2s")
        .replace("192.0.2.10:2381", "127.0.0.1:2381")
        .replace(r#"192.0.2.10:10249", "192.0.2.11:10249"#, "127.0.0.1:10256")
        .replace("192.0.2.10", &address(lab, "cp1")?)
        .replace("192.0.2.11", &address(lab, "worker1")?);
    std::fs::write(directory.join("prometheus.yml"), config)?;
    std::fs::write(directory.join("token"), lab.kubectl("-n monitoring create token prometheus")?)?;
    let ca = eventually("the CA", || {
        lab.kubectl(r"-n monitoring get configmap kube-root-ca.crt -o jsonpath={.data.ca\.crt}")
    })?;
    Ok(std::fs::write(directory.join("ca.crt"), ca)?)
}

fn check_top(lab: &Lab) -> Result<()> {
    eventually("the pod's usage to be about its limit", || {
        let row = lab.kubectl("-n monitoring top pods -l app=busy --no-headers --use-protocol-buffers")?;
        let cpu = row.split_whitespace().nth(1).and_then(|cpu| cpu.strip_suffix('m')?.parse::<u32>().ok());
        ensure!(row.starts_with("busy") && cpu.is_some_and(|cpu| (10..=60).contains(&cpu)), "{row}");
        Ok(())
    })?;
    eventually("the node's usage", || {
        let row = lab.kubectl("top node worker1 --no-headers")?;
        ensure!(row.starts_with("worker1") && row.matches('%').count() == 2, "{row}");
        Ok(())
    })?;
    lab.kubectl("-n monitoring create rolebinding viewer --clusterrole=view --user=viewer")?;
    for (selector, expected) in
        [("metadata.name=busy", "NAME CPU MEMORY WINDOW busy"), ("metadata.name!=busy", "")]
    {
        eventually("a viewer's table", || {
            let table = lab
                .kubectl(&format!("-n monitoring --as=viewer get podmetrics --field-selector={selector}"))?;
            expect(&table.split_whitespace().take(5).collect::<Vec<_>>().join(" "), expected)
        })?;
    }
    eventually("network and volume in the summary", || {
        let summary: Value =
            serde_json::from_str(&lab.kubectl("get --raw /api/v1/nodes/worker1/proxy/stats/summary")?)?;
        let mut pods = summary["pods"].as_array().into_iter().flatten();
        let pod = pods.find(|pod| pod["podRef"]["namespace"] == "monitoring").context("no pod")?;
        let has_claim =
            pod["volume"].as_array().into_iter().flatten().any(|one| one["pvcRef"]["name"] == "data");
        ensure!(has_claim && pod["network"]["rxBytes"].as_u64() > Some(0), "{pod}");
        Ok(())
    })
}

/// Creates one pod per scheduler process: under load one may lose its lease, and its successor counts from zero.
fn schedule_a_pod(lab: &Lab) -> Result<String> {
    let holder = lab.kubectl("-n kube-system get lease kube-scheduler -o jsonpath={.spec.holderIdentity}")?;
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": holder.replace('_', "-")}, "spec": {
        "restartPolicy": "Never", "containers": [{"name": "c", "image": "docker.io/library/busybox:1", "command": ["true"]}]}});
    lab.apply("monitoring", &pod.to_string())
}

fn check_secure_port(lab: &Lab) -> Result<()> {
    let stranger = lab.kubectl("-n monitoring create token default")?;
    let url = format!("https://{}:10259", address(lab, "cp1")?);
    for (path, token, expected) in [
        ("/livez", "", "200"),
        ("/metrics", "", "401"),
        ("/metrics", "x", "401"),
        ("/metrics/slis", &*stranger, "403"),
    ] {
        let bearer = if token.is_empty() { String::new() } else { format!("--oauth2-bearer {token}") };
        let curl = format!("exec cp1 -- curl -ks -o /dev/null -w %{{http_code}} {bearer} {url}{path}");
        eventually(path, || expect(&lab.wladm(&curl)?, expected))?;
    }
    Ok(())
}

#[test]
fn kubectl_top_and_prometheus_see_a_pod_and_every_component() -> Result<()> {
    let (lab, directory) = (Lab::open()?, tempfile::tempdir()?);
    lab.namespace("monitoring")?;
    lab.apply("monitoring", RBAC)?;
    lab.apply("monitoring", WORKLOAD)?;
    // A component remembers a denial for 30 s.
    eventually("the permission", || {
        lab.kubectl("auth can-i get /metrics --as=system:serviceaccount:monitoring:prometheus")
    })?;
    configure(&lab, directory.path())?;
    let prometheus = Prometheus::start(&lab, directory.path())?;
    check_secure_port(&lab)?;
    check_top(&lab)?;
    for query in QUERIES.trim().lines() {
        eventually(query, || {
            let is_found = !prometheus.query(&query.replace("{C}", CONTAINER))?.is_empty();
            if !is_found && query.starts_with("scheduler_") {
                schedule_a_pod(&lab)?;
            }
            ensure!(is_found, "no result; down: {:?}", prometheus.query("up == 0")?);
            Ok(())
        })?;
    }
    lab.kubectl("delete --wait=false namespace/monitoring clusterrole/monitoring:scraper clusterrolebinding/monitoring:scraper")?;
    Ok(())
}

#[test]
fn the_metrics_api_is_optional_and_yields_to_an_api_service() -> Result<()> {
    let server = ApiServer::start_with(Store::Windlass, &["--resource-metrics=true"])?;
    let call = |server: &ApiServer, path: &str, more: &[&str]| {
        server.curl(path, &[&["--oauth2-bearer", "admin-token"], more].concat())
    };
    let becomes = |server: &ApiServer, path: &str, code: u16| {
        eventually(path, || expect(&call(server, path, &[])?.0.to_string(), &code.to_string()))
    };
    let nodes = format!("{METRICS}/nodes");
    becomes(&server, &nodes, 200)?;
    assert_eq!(call(&server, METRICS, &[])?.1["resources"][1]["kind"], "PodMetrics");
    let aggregated = ["-H", "Accept: application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"];
    let groups = call(&server, "/apis", &aggregated)?.1;
    let last = groups["items"].as_array().and_then(|all| all.last()).context("no groups")?;
    assert_eq!(last["versions"][0]["resources"][0]["responseKind"]["kind"], "NodeMetrics");

    // A node without an address has no kubelet to ask.
    let post = |path: &str, object: Value| {
        call(&server, path, &["-H", "Content-Type: application/json", "-d", &object.to_string()])
            .map(|response| response.0)
    };
    assert_eq!(post("/api/v1/nodes", json!({"metadata": {"name": "n1"}}))?, 201);
    eventually("the node to have no metrics", || {
        let status = call(&server, &format!("{nodes}/n1"), &[])?.1;
        expect(status["message"].as_str().unwrap_or_default(), "nodes.metrics.k8s.io \"n1\" not found")
    })?;
    assert_eq!(call(&server, &nodes, &[])?.1["items"], json!([]));
    for (path, code) in [
        ("nodes?watch=true", 405),
        ("pods?fieldSelector=spec.nodeName=n1", 400),
        ("pods?labelSelector=%21%21", 400),
        ("namespaces/default/nodes", 404),
        ("services", 404),
    ] {
        assert_eq!(call(&server, &format!("{METRICS}/{path}"), &[])?.0, code, "{path}");
    }
    assert_eq!(server.curl(&nodes, &["--oauth2-bearer", "alice-token"])?.0, 403);

    let (services, name) = ("/apis/apiregistration.k8s.io/v1/apiservices", "v1beta1.metrics.k8s.io");
    let spec = json!({"group": "metrics.k8s.io", "version": "v1beta1", "groupPriorityMinimum": 100, "versionPriority": 100,
        "service": {"namespace": "kube-system", "name": "metrics-server"}, "insecureSkipTLSVerify": true});
    assert_eq!(post(services, json!({"metadata": {"name": name}, "spec": spec}))?, 201);
    becomes(&server, &nodes, 503)?;
    assert_eq!(call(&server, &format!("{services}/{name}"), &["-X", "DELETE"])?.0, 200);
    becomes(&server, &nodes, 200)?;
    becomes(&server.start_replica(&[])?.ready()?, "/apis/metrics.k8s.io", 404)
}
