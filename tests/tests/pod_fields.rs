//! A field of a pod's spec takes effect in its containers, or the pod says that it does not.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use windlass_tests::lab::{Lab, eventually, expect};

const BUSYBOX: &str = "docker.io/library/busybox:1";
const NODE: &str = "worker1";
const MEMORY_LIMIT: &str = "cat /sys/fs/cgroup/memory.max || cat /sys/fs/cgroup/memory/memory.limit_in_bytes";
const PENDING: &str = "{.status.conditions[?(@.type==\"PodResizePending\")].reason}";

/// A test's namespace, deleted with this value.
struct Namespace {
    lab: Lab,
    name: String,
}

impl Namespace {
    fn new(name: &str) -> Result<Self> {
        let (lab, name) = (Lab::open()?, format!("fields-{name}"));
        lab.namespace(&name)?;
        Ok(Self { lab, name })
    }

    fn kubectl(&self, arguments: &str) -> Result<String> {
        self.lab.kubectl(&format!("-n {} {arguments}", self.name))
    }

    /// Creates a pod on [`NODE`] with a container `c` that runs until `/tmp/stop` exists.
    fn pod(&self, name: &str, spec: Value, container: Value) -> Result<()> {
        let container = with(shell("c", "until [ -e /tmp/stop ]; do sleep 1; done"), container);
        let base = json!({"nodeName": NODE, "terminationGracePeriodSeconds": 1, "containers": [container]});
        let pod =
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": with(base, spec)});
        self.lab.apply(&self.name, &pod.to_string()).map(drop)
    }

    /// Waits until a JSONPath template gives this text.
    fn shows(&self, pod: &str, template: &str, expected: &str) -> Result<()> {
        eventually(template, || {
            expect(&self.kubectl(&format!("get pod {pod} -o jsonpath={template}"))?, expected)
        })
    }

    fn has_event(&self, pod: &str, reason: &str, text: &str) -> Result<()> {
        eventually(&format!("an event {reason} with {text:?}"), || {
            let selector = format!("involvedObject.name={pod},reason={reason}");
            let events = self.kubectl(&format!("get events --field-selector {selector}"))?;
            ensure!(events.contains(text), "{events}");
            Ok(())
        })
    }

    /// Runs a script in `c`, once that is ready.
    fn exec(&self, pod: &str, script: &str) -> Result<String> {
        self.shows(pod, "{.status.containerStatuses[0].ready}", "true")?;
        self.lab.kubectl_with(&["-n", &self.name, "exec", pod, "-c", "c", "--", "sh", "-c", script], "")
    }

    /// Resizes `c` and waits until the kubelet has seen it.
    fn resize(&self, pod: &str, resources: Value) -> Result<()> {
        let patch = json!({"spec": {"containers": [{"name": "c", "resources": resources}]}});
        let command =
            format!("patch pod {pod} --subresource resize -p {patch} -o jsonpath={{.metadata.generation}}");
        self.shows(pod, "{.status.observedGeneration}", &self.kubectl(&command)?)
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = self.kubectl(&format!("delete namespace {} --wait=false", self.name));
    }
}

fn shell(name: &str, script: &str) -> Value {
    json!({"name": name, "image": BUSYBOX, "command": ["sh", "-c", script]})
}

fn with(mut base: Value, fields: Value) -> Value {
    for (name, value) in fields.as_object().into_iter().flatten() {
        base[name] = value.clone();
    }
    base
}

#[test]
fn a_pod_that_does_not_suit_its_node_is_rejected() -> Result<()> {
    let namespace = Namespace::new("rejected")?;
    for (reason, spec) in [
        (
            "SysctlForbidden",
            json!({"securityContext": {"sysctls": [{"name": "kernel.msgmax", "value": "9000"}]}}),
        ),
        ("PodOSNotSupported", json!({"os": {"name": "windows"}})),
        ("NodeAffinity", json!({"nodeSelector": {"kubernetes.io/hostname": "worker2"}})),
        ("OutOfcpu", json!({"resources": {"requests": {"cpu": "1000000000000"}}})),
    ] {
        let pod = reason.to_lowercase();
        namespace.pod(&pod, spec, json!({}))?;
        let template = "{.status.phase},{.status.reason},{.status.observedGeneration}";
        namespace.shows(&pod, template, &format!("Failed,{reason},1"))?;
        namespace.has_event(&pod, reason, "Warning")?;
    }
    Ok(())
}

#[test]
fn what_the_node_cannot_honour_shows_in_events() -> Result<()> {
    let namespace = Namespace::new("unsupported")?;
    namespace.pod("storage", json!({}), json!({"resources": {"limits": {"ephemeral-storage": "1Mi"}}}))?;
    let claims = json!({"resourceClaims": [{"name": "gpu", "resourceClaimName": "gpu"}]});
    namespace.pod("claim", claims, json!({"resources": {"claims": [{"name": "gpu"}]}}))?;
    namespace.pod("users", json!({"hostUsers": false}), json!({}))?;
    namespace.pod("fqdn", json!({"setHostnameAsFQDN": true, "subdomain": "s".repeat(40)}), json!({}))?;
    namespace.pod("nul", json!({}), json!({"env": [{"name": "KEY", "value": "a\0b"}]}))?;
    namespace.has_event(
        "storage",
        "UnsupportedField",
        "spec.containers{c}.resources.limits[ephemeral-storage]",
    )?;
    namespace.shows("storage", "{.status.phase}", "Running")?;
    namespace.has_event("claim", "Failed", "resources.claims is not supported")?;
    namespace.has_event("users", "FailedCreatePodSandBox", "hostUsers")?;
    namespace.has_event("fqdn", "FailedCreatePodSandBox", "is too long")?;
    namespace.has_event("nul", "Failed", "\"KEY\" contains a NUL byte")
}

#[test]
fn the_environment_comes_from_every_source() -> Result<()> {
    let namespace = Namespace::new("environment")?;
    namespace
        .kubectl("create configmap map --from-literal=A=map --from-literal=B=map --from-literal=C=$(X_A)")?;
    namespace.kubectl("create secret generic secret --from-literal=B=secret")?;
    let writer = with(
        shell("i", "echo \"KEY='a b'\" > /v/env"),
        json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]}),
    );
    let spec = json!({"initContainers": [writer], "volumes": [{"name": "v", "emptyDir": {}}],
        "resources": {"limits": {"memory": "96Mi"}}});
    let file = |path, key, optional| json!({"fileKeyRef": {"volumeName": "v", "path": path, "key": key, "optional": optional}});
    let container = json!({
        "envFrom": [{"prefix": "X_", "configMapRef": {"name": "map"}}, {"prefix": "X_", "secretRef": {"name": "secret"}},
            {"secretRef": {"name": "none", "optional": true}}],
        "env": [
            {"name": "X_D", "valueFrom": file("env", "KEY", false)},
            {"name": "X_NO_KEY", "valueFrom": file("env", "NONE", true)},
            {"name": "X_NO_FILE", "valueFrom": file("none", "KEY", true)},
            {"name": "X_E", "value": "$(X_D),$$(X_D),$(X_F),$(KUBERNETES_SERVICE_PORT)"},
            {"name": "X_F", "valueFrom": {"resourceFieldRef": {"resource": "limits.memory", "divisor": "1Mi"}}},
            {"name": "X_G", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}]});
    namespace.pod("p", spec.clone(), container)?;
    namespace.pod(
        "missing",
        spec,
        json!({"env": [{"name": "X", "valueFrom": file("env", "NONE", false)}]}),
    )?;
    let expected = "X_A=map\nX_B=secret\nX_C=$(X_A)\nX_D=a b\nX_E=a b,$(X_D),$(X_F),443\nX_F=96\nX_G=worker1";
    expect(&namespace.exec("p", "env | grep ^X_ | sort")?, expected)?;
    namespace.has_event("missing", "Failed", "key \"NONE\" not found")
}

#[test]
fn the_security_context_reaches_the_process() -> Result<()> {
    let namespace = Namespace::new("security")?;
    let of_pod = json!({"runAsGroup": 20, "fsGroup": 30, "supplementalGroups": [40],
        "seccompProfile": {"type": "RuntimeDefault"}, "sysctls": [{"name": "net/ipv4/tcp_fin_timeout", "value": "17"}]});
    let own = json!({"runAsUser": 10, "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true,
        "capabilities": {"drop": ["ALL"], "add": ["CHOWN"]}});
    namespace.pod("p", json!({"securityContext": of_pod}), json!({"securityContext": own}))?;
    for (script, expected) in [
        ("echo $(id -u) $(id -G)", "10 20 30 40"),
        ("echo $(grep -E '^(CapBnd|NoNewPrivs|Seccomp):' /proc/1/status | cut -f2)", "0000000000000001 1 2"),
        ("awk '$2 == \"/\" { print substr($4, 1, 2) }' /proc/mounts", "ro"),
        ("cat /proc/sys/net/ipv4/tcp_fin_timeout", "17"),
    ] {
        expect(&namespace.exec("p", script)?, expected).context(script)?;
    }
    Ok(())
}

#[test]
fn an_ephemeral_container_joins_its_target() -> Result<()> {
    let namespace = Namespace::new("debug")?;
    namespace.pod("p", json!({}), json!({}))?;
    let target = namespace.exec("p", "readlink /proc/self/ns/pid")?;
    namespace.kubectl(&format!(
        "debug p --profile=baseline --image={BUSYBOX} -c debug --target=c -- readlink /proc/self/ns/pid"
    ))?;
    namespace.shows("p", "{.status.ephemeralContainerStatuses[0].state.terminated.exitCode}", "0")?;
    expect(&namespace.kubectl("logs p -c debug")?, &target)
}

#[test]
fn log_options_select_and_stamp_whole_lines() -> Result<()> {
    let namespace = Namespace::new("logs")?;
    let script =
        "printf '%040000d\\n' 0; echo second; until [ -e /tmp/stop ]; do sleep 1; done; sleep 2; echo last";
    namespace.pod("p", json!({"restartPolicy": "Never"}), shell("c", script))?;
    namespace.exec("p", "mkdir -p /tmp; touch /tmp/stop")?;
    let log = namespace.kubectl("logs p --follow --timestamps")?;
    let lines: Vec<_> = log.lines().filter_map(|line| line.split_once(' ')).collect();
    ensure!(
        lines.iter().map(|line| line.1).eq([&"0".repeat(40_000), "second", "last"]),
        "{}",
        log.replace("0000", "")
    );
    expect(&namespace.kubectl("logs p --tail=2 --limit-bytes=9")?, "second\nla")?;
    expect(&namespace.kubectl("logs p --since-time=2200-01-01T00:00:00Z")?, "")?;
    ensure!(
        namespace.kubectl("logs p --previous").is_err_and(|error| error.to_string().contains("not found"))
    );
    Ok(())
}

#[test]
fn a_resize_that_needs_no_cgroup_change_completes() -> Result<()> {
    let namespace = Namespace::new("equivalent")?;
    let template = format!("{{.status.containerStatuses[0].resources.requests.cpu}},{PENDING}");
    namespace.pod("p", json!({}), json!({"resources": {"requests": {"cpu": "2m"}}}))?;
    namespace.shows("p", &template, "2m,")?;
    namespace.resize("p", json!({"requests": {"cpu": "1m"}}))?;
    namespace.shows("p", &template, "1m,")
}

mod disruptive {
    use super::*;

    fn restart_kubelet(lab: &Lab) -> Result<()> {
        let pid = || -> Result<i64> {
            let named =
                |list: &Value, name: &str| list.as_array()?.iter().find(|one| one["name"] == name).cloned();
            let node = named(&serde_json::from_str(&lab.wladm("status -o json")?)?, NODE);
            node.and_then(|node| named(&node["services"], "kubelet")?["pid"].as_i64())
                .context("no kubelet runs")
        };
        let old = pid()?;
        ensure!(std::process::Command::new("kill").args(["-9", &old.to_string()]).status()?.success());
        eventually("a new kubelet", || (pid()? != old).then_some(()).context("the old pid"))
    }

    #[test]
    fn status_shows_the_resources_in_force_across_restarts() -> Result<()> {
        let namespace = Namespace::new("resize")?;
        let memory = |amount: &str| json!({"limits": {"memory": amount}, "requests": {"memory": amount}});
        let status = ".status.containerStatuses[0]";
        let template = format!(
            "{{{status}.resources.limits.memory}},{{.status.allocatedResources.memory}},{{{status}.restartCount}},{PENDING}"
        );
        let node = |label: &str| namespace.lab.kubectl(&format!("label --overwrite node {NODE} {label}"));
        node("fields=yes")?;
        namespace.pod(
            "p",
            json!({"nodeSelector": {"fields": "yes"}}),
            json!({"resources": memory("64Mi")}),
        )?;
        expect(&namespace.exec("p", MEMORY_LIMIT)?, "67108864")?;
        // The next kubelet would reject the pod if it were new.
        node("fields-")?;
        namespace.resize("p", memory("128Mi"))?;
        namespace.shows("p", &template, "64Mi,64Mi,0,Infeasible")?;
        namespace.has_event("p", "ResizeInfeasible", "recreate the pod")?;

        restart_kubelet(&namespace.lab)?;
        namespace.resize("p", memory("256Mi"))?;
        namespace.shows("p", &template, "64Mi,64Mi,0,Infeasible")?;

        // As after an upgrade from a kubelet that wrote no checkpoint.
        let uid = namespace.kubectl("get pod p -o jsonpath={.metadata.uid}")?;
        namespace.lab.wladm(&format!("exec {NODE} rm /var/lib/kubelet/pods/{uid}/allocation.json"))?;
        restart_kubelet(&namespace.lab)?;
        namespace.resize("p", memory("192Mi"))?;
        // The container may take the command down with it; the restart count shows that it ran.
        let _ = namespace.exec("p", "mkdir -p /tmp; touch /tmp/stop");
        namespace.shows("p", &template, "64Mi,64Mi,1,Infeasible")?;
        expect(&namespace.exec("p", MEMORY_LIMIT)?, "67108864")?;

        namespace.resize("p", memory("64Mi"))?;
        namespace.shows("p", &template, "64Mi,64Mi,1,")
    }
}
