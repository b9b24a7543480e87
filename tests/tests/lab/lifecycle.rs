//! Pod status follows the containers through termination, restarts and a partition.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use windlass_tests::http::url_host;
use windlass_tests::lab::{Lab, eventually, expect};

const READY: &str = r#".status.conditions[?(@.type=="Ready")].status"#;
/// Serves `/up` on port 8080. As process 1 it ignores SIGTERM.
const SERVE: &str = "mkdir /w; echo hello >/w/up; exec httpd -f -p 8080 -h /w";

/// A test's namespace, deleted on drop.
struct Namespace {
    lab: Lab,
    name: String,
}

impl Namespace {
    fn new(topic: &str) -> Result<Self> {
        let (lab, name) = (Lab::open()?, format!("lifecycle-{topic}"));
        lab.namespace(&name)?;
        Ok(Self { lab, name })
    }

    fn kubectl(&self, arguments: &str) -> Result<String> {
        self.lab.kubectl(&format!("-n {} {arguments}", self.name))
    }

    fn create(&self, name: &str, node: &str, mut spec: Value) -> Result<()> {
        spec["nodeName"] = node.into();
        spec["terminationGracePeriodSeconds"] = 1.into();
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}}, "spec": spec});
        self.lab.apply(&self.name, &pod.to_string()).map(drop)
    }

    fn field(&self, object: &str, path: &str) -> Result<String> {
        self.kubectl(&format!("get {object} -o jsonpath={{{path}}}"))
    }

    fn wait(&self, object: &str, path: &str, expected: &str) -> Result<()> {
        eventually(&format!("{path} of {object}"), || expect(&self.field(object, path)?, expected))
    }

    /// A ready pod `web` on worker2 behind a Service of the same name.
    fn web(&self) -> Result<()> {
        let mut web = shell("c", SERVE);
        web["readinessProbe"] =
            json!({"httpGet": {"path": "/up", "port": 8080}, "periodSeconds": 1, "timeoutSeconds": 30});
        self.create("web", "worker2", json!({"containers": [web]}))?;
        self.kubectl("expose pod web --port 8080")?;
        self.wait("endpointslices", "..conditions.ready", "true")
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        if let Err(error) = self.lab.kubectl(&format!("delete namespace {} --wait=false", self.name)) {
            eprintln!("namespace {} is left behind: {error:#}", self.name);
        }
    }
}

fn shell(name: &str, script: &str) -> Value {
    json!({"name": name, "image": "registry.k8s.io/e2e-test-images/busybox:1.37.0-1", "command": ["sh", "-c", script]})
}

#[test]
fn a_terminating_pod_stops_serving_when_its_probe_fails() -> Result<()> {
    let namespace = Namespace::new("terminating")?;
    namespace.web()?;
    namespace.kubectl("delete pod web --grace-period=600 --wait=false")?;
    namespace.wait("events --field-selector reason=Killing", "..reason", "Killing")?;
    namespace.wait("endpointslices", "..conditions.terminating", "true")?;
    expect(&namespace.field("endpointslices", "..conditions.serving")?, "true")?;
    namespace.kubectl("exec web -- rm /w/up")?;
    namespace.wait("endpointslices", "..conditions.serving", "false")?;
    namespace.kubectl("delete pod web --grace-period=1 --wait=false")?;
    namespace.wait("pods", ".items[*].metadata.name", "")
}

#[test]
fn a_rule_restarts_all_containers_in_the_same_sandbox() -> Result<()> {
    let namespace = Namespace::new("restart-all")?;
    let mut init = shell("init", "echo run >>/work/log");
    let mut source = shell("source", "[ -e /work/again ] && exec sleep 3600; touch /work/again; exit 42");
    for container in [&mut init, &mut source] {
        container["volumeMounts"] = json!([{"name": "work", "mountPath": "/work"}]);
    }
    source["restartPolicy"] = "Never".into();
    source["restartPolicyRules"] =
        json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}]);
    let mut sidecar = shell("sidecar", "sleep 3600");
    sidecar["restartPolicy"] = "Always".into();
    let spec = json!({
        "restartPolicy": "Never", "volumes": [{"name": "work", "emptyDir": {}}],
        "initContainers": [init, sidecar], "containers": [source, shell("other", "sleep 3600")]});
    namespace.create("p", "worker1", spec)?;
    namespace.wait("pod/p", ".status..restartCount", "1 1 1 1")?;
    namespace.wait("pod/p", READY, "True")?;
    expect(&namespace.kubectl("exec p -c source -- cat /work/log")?, "run\nrun")?;
    let metrics = namespace.kubectl("get --raw /api/v1/nodes/worker1/proxy/metrics")?;
    let series =
        r#"kubelet_terminated_containers_total{container_type="container",exit_code="42",reason="Error"}"#;
    ensure!(metrics.contains(series), "no {series}");
    Ok(())
}

#[test]
fn a_pod_deleted_while_it_starts_reports_no_success_and_no_start_error() -> Result<()> {
    let namespace = Namespace::new("early-deletion")?;
    let finalize = |name: &str, finalizers: Value| {
        namespace.kubectl(&format!(
            "patch pod {name} --type=merge -p {}",
            json!({"metadata": {"finalizers": finalizers}})
        ))
    };
    // The delays spread deletions over the steps of a start; the outcome is the same for any of them.
    for delay in (0..600).step_by(100) {
        let name = format!("p{delay}");
        let spec = json!({"restartPolicy": "Never", "initContainers": [shell("fail", "exit 1")], "containers": [shell("blocked", "true")]});
        namespace.create(&name, "worker1", spec)?;
        finalize(&name, json!(["example.com/test"]))?;
        std::thread::sleep(std::time::Duration::from_millis(delay));
        namespace.kubectl(&format!("delete pod {name} --wait=false"))?;
        let pod = format!("pod/{name}");
        let status =
            namespace.wait(&pod, ".status.phase", "Failed").and_then(|()| namespace.field(&pod, ".status"));
        finalize(&name, Value::Null)?;
        let status: Value = serde_json::from_str(&status?)?;
        let code = &status["initContainerStatuses"][0]["state"]["terminated"]["exitCode"];
        ensure!(matches!(code.as_i64(), Some(1 | 2 | 137 | 143)), "{status}");
        ensure!(status["containerStatuses"][0]["state"]["waiting"].is_object(), "{status}");
    }
    Ok(())
}

#[test]
fn a_pod_recreated_under_the_same_name_has_its_own_status_and_logs() -> Result<()> {
    let namespace = Namespace::new("namesake")?;
    for word in ["first", "second"] {
        namespace.create(
            "p",
            "worker1",
            json!({"containers": [shell("c", &format!("echo {word}; sleep 3600"))]}),
        )?;
        namespace.wait("pod/p", READY, "True")?;
        eventually("the pod's log", || expect(&namespace.kubectl("logs p")?, word))?;
        expect(&namespace.field("pod/p", ".status..restartCount")?, "0")?;
        namespace.kubectl("delete pod p --force")?;
    }
    Ok(())
}

mod disruptive {
    use super::*;

    #[test]
    fn a_healthy_pod_is_back_in_its_service_after_a_partition() -> Result<()> {
        let namespace = Namespace::new("partition")?;
        namespace.create("client", "worker1", json!({"containers": [shell("c", "sleep 3600")]}))?;
        namespace.web()?;
        let address = url_host(&namespace.field("service/web", ".spec.clusterIP")?);
        namespace.lab.wladm("node cut worker2")?;
        let removed = namespace.wait("endpointslices", "..conditions.ready", "false");
        namespace.lab.wladm("node heal worker2")?;
        removed?;
        namespace.wait("node/worker2", READY, "True")?;
        namespace.wait("node/worker2", ".spec.taints", "")?;
        namespace.wait("endpointslices", "..conditions.ready", "true")?;
        let request = format!("exec client -- timeout 3 wget -qO- http://{address}:8080/up");
        eventually("a response from the Service", || expect(&namespace.kubectl(&request)?, "hello"))?;
        expect(&namespace.field("pod/web", ".status..restartCount")?, "0")
    }
}
