//! A field of a pod's spec takes effect in its containers, or the pod says that it does not.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use windlass_tests::lab::{Lab, eventually, expect};

const BUSYBOX: &str = "docker.io/library/busybox:1";
const NODE: &str = "worker1";
const MEMORY_LIMIT: &str = "cat /sys/fs/cgroup/memory.max || cat /sys/fs/cgroup/memory/memory.limit_in_bytes";
const CPU_QUOTA: &str = "cut -d' ' -f1 /sys/fs/cgroup/cpu.max || cat /sys/fs/cgroup/cpu/cpu.cfs_quota_us";
/// The allocated memory, the memory limit in force and the restarts of the container `c`.
const MEMORY: &str = "{.status.containerStatuses[0].allocatedResources.memory},\
    {.status.containerStatuses[0].resources.limits.memory},{.status.containerStatuses[0].restartCount}";
const IN_PROGRESS: &str = "{.status.conditions[?(@.type==\"PodResizeInProgress\")].status}";

/// A test's namespace, deleted on drop.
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
    namespace.pod("unknown", json!({}), json!({"resources": {"limits": {"example.com/none": "1"}}}))?;
    namespace.pod("users", json!({"hostUsers": false}), json!({}))?;
    namespace.pod("fqdn", json!({"setHostnameAsFQDN": true, "subdomain": "s".repeat(40)}), json!({}))?;
    namespace.pod("nul", json!({}), json!({"env": [{"name": "KEY", "value": "a\0b"}]}))?;
    namespace.has_event(
        "unknown",
        "UnsupportedField",
        "spec.containers{c}.resources.limits[example.com/none]",
    )?;
    namespace.shows("unknown", "{.status.phase}", "Running")?;
    let handlers =
        format!("get node {NODE} -o jsonpath={{.status.runtimeHandlers[*].features.userNamespaces}}");
    if namespace.kubectl(&handlers)?.contains("true") {
        expect(
            &namespace.exec("users", "awk '{ print $1, ($2 > 0), $3 }' /proc/self/uid_map")?,
            "0 1 65536",
        )?;
    } else {
        namespace.has_event("users", "FailedCreatePodSandBox", "does not support user namespaces")?;
    }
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

/// Resources with these limits and almost no CPU request, since other tests may leave little CPU.
fn size(cpu: &str, memory: &str) -> Value {
    json!({"limits": {"cpu": cpu, "memory": memory}, "requests": {"cpu": "1m", "memory": memory}})
}

#[test]
fn a_resize_reaches_the_cgroup_and_restarts_nothing() -> Result<()> {
    let namespace = Namespace::new("resize")?;
    let (template, limits) = (format!("{MEMORY},{IN_PROGRESS}"), format!("{CPU_QUOTA}; {MEMORY_LIMIT}"));
    namespace.pod("p", json!({}), json!({"resources": size("200m", "64Mi")}))?;
    expect(&namespace.exec("p", &limits)?, "20000\n67108864")?;
    // On cgroup v1 the kernel rejects a quota above the pod's, and a pod's below a container's.
    for (cpu, memory, expected) in
        [("300m", "128Mi", "30000\n134217728"), ("150m", "48Mi", "15000\n50331648")]
    {
        namespace.resize("p", size(cpu, memory))?;
        namespace.shows("p", &template, &format!("{memory},{memory},0,"))?;
        expect(&namespace.exec("p", &limits)?, expected)?;
    }
    namespace.resize("p", size("150m", "8Ki"))?;
    namespace.has_event("p", "ResizeError", "memory limit (8192) below current usage")?;
    namespace.shows("p", &template, "8Ki,48Mi,0,True")
}

mod disruptive {
    use super::*;

    #[test]
    fn resizes_go_on_across_kubelet_restarts() -> Result<()> {
        let namespace = Namespace::new("restart")?;
        let template = format!("{MEMORY},{IN_PROGRESS}");
        let node = |label: &str| namespace.lab.kubectl(&format!("label --overwrite node {NODE} {label}"));
        node("fields=yes")?;
        let policy = json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]);
        let container = json!({"resources": size("200m", "64Mi"), "resizePolicy": policy});
        namespace.pod("p", json!({"nodeSelector": {"fields": "yes"}}), container)?;
        expect(&namespace.exec("p", MEMORY_LIMIT)?, "67108864")?;
        // The next kubelet would reject the pod if it were new.
        node("fields-")?;
        namespace.resize("p", size("200m", "8Ki"))?;
        namespace.shows("p", &template, "8Ki,64Mi,0,True")?;
        namespace.lab.kill(NODE, "kubelet")?;
        namespace.resize("p", size("200m", "96Mi"))?;
        namespace.shows("p", &template, "96Mi,96Mi,0,")?;

        // As after an upgrade from a kubelet that wrote no checkpoint.
        let uid = namespace.kubectl("get pod p -o jsonpath={.metadata.uid}")?;
        namespace.lab.wladm(&format!("exec {NODE} rm /var/lib/kubelet/pods/{uid}/allocation.json"))?;
        namespace.lab.kill(NODE, "kubelet")?;
        namespace.resize("p", size("300m", "128Mi"))?;
        namespace.shows("p", &template, "128Mi,128Mi,1,")?;
        expect(&namespace.exec("p", &format!("{CPU_QUOTA}; {MEMORY_LIMIT}"))?, "30000\n134217728")
    }

    #[test]
    fn a_critical_pod_preempts_only_the_pod_that_has_what_it_needs() -> Result<()> {
        const SEAT: &str = "example.com/seat";
        let namespace = Namespace::new("preemption")?;
        let offer = |seats: Value| {
            let patch = json!({"status": {"capacity": {SEAT: seats}, "allocatable": {SEAT: seats}}});
            namespace.kubectl(&format!("patch node {NODE} --subresource status --type merge -p {patch}"))
        };
        let seated = || json!({"resources": {"limits": {SEAT: "1"}}});
        let preempt = || -> Result<()> {
            namespace.pod("bystander", json!({}), json!({}))?;
            namespace.pod("victim", json!({}), seated())?;
            namespace.shows("bystander", "{.status.phase}", "Running")?;
            namespace.shows("victim", "{.status.phase}", "Running")?;
            namespace.pod("critical", json!({"priorityClassName": "system-cluster-critical"}), seated())?;
            let disruption = "{.status.conditions[?(@.type==\"DisruptionTarget\")].reason}";
            let template = format!("{{.status.phase}},{{.status.reason}},{disruption}");
            namespace.shows("victim", &template, "Failed,Preempting,TerminationByKubelet")?;
            namespace.shows("critical", &template, "Running,,")?;
            namespace.shows("bystander", &template, "Running,,")
        };
        offer("1".into())?;
        let result = preempt();
        offer(Value::Null)?;
        result
    }
}
