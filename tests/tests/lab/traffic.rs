//! NetworkPolicy, host ports and Service fields, with real pods.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use windlass_tests::http::url_host;
use windlass_tests::lab::{Lab, eventually, expect};

/// The servers' port. No other test may use it, because one server listens on a node's host network.
const PORT: u16 = 18_224;
const IDLE: &str = "exec sleep 3600";
const DENY_EGRESS: &str = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: closed}, \
    spec: {podSelector: {matchLabels: {role: closed}}, policyTypes: [Egress]}}";

struct Namespace {
    lab: Lab,
    name: &'static str,
}

impl Namespace {
    fn new(name: &'static str) -> Result<Self> {
        let lab = Lab::open()?;
        lab.namespace(name)?;
        Ok(Self { lab, name })
    }

    fn kubectl(&self, arguments: &str) -> Result<String> {
        self.lab.kubectl(&format!("-n {} {arguments}", self.name))
    }

    fn apply(&self, manifest: impl ToString) -> Result<()> {
        self.lab.apply(self.name, &manifest.to_string()).map(drop)
    }

    /// Waits until the field is set.
    fn field(&self, object: &str, path: &str) -> Result<String> {
        eventually(path, || {
            let value = self.kubectl(&format!("get {object} -o jsonpath={{{path}}}"))?;
            ensure!(!value.is_empty(), "empty in {object}");
            Ok(value)
        })
    }

    fn shell(&self, pod: &str, script: &str) -> Result<String> {
        self.lab.kubectl_with(&["-n", self.name, "exec", pod, "--", "sh", "-c", script], "")
    }

    /// Starts a web server. Returns a script that calls it once and prints "hello" or "blocked".
    fn server(&self, node: &str, host_network: bool) -> Result<String> {
        let mut web =
            pod("web", "web", &format!("echo hello >/tmp/index.html; exec httpd -f -p {PORT} -h /tmp"));
        web["spec"]["nodeName"] = json!(node);
        web["spec"]["hostNetwork"] = json!(host_network);
        self.apply(web)?;
        let address = url_host(&self.field("pod/web", ".status.podIP")?);
        let call =
            format!("(timeout ${{WAIT:-3}} wget -qO- http://{address}:{PORT} || echo blocked) 2>/dev/null");
        eventually("the server listens", || expect(&self.shell("web", &call)?, "hello"))?;
        Ok(call)
    }

    /// Denies egress to pods labelled `role: closed`, and waits until worker1 enforces that.
    fn close(&self, call: &str) -> Result<()> {
        self.apply(pod("client", "closed", IDLE))?;
        eventually("open at first", || expect(&self.shell("client", call)?, "hello"))?;
        self.apply(DENY_EGRESS)?;
        eventually("the policy holds", || expect(&self.shell("client", call)?, "blocked"))
    }

    /// The result that a pod has written.
    fn result(&self, pod: &str) -> Result<String> {
        eventually("a result", || self.shell(pod, "grep . /tmp/result"))
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = self.kubectl(&format!("delete namespace {} --wait=false", self.name));
    }
}

fn pod(name: &str, role: &str, script: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"role": role}},
        "spec": {
            "nodeName": "worker1", "terminationGracePeriodSeconds": 1,
            "containers": [{"name": "c", "image": "busybox:1", "command": ["sh", "-c", script]}],
        },
    })
}

#[test]
fn a_policy_decides_a_pods_first_connection() -> Result<()> {
    let namespace = Namespace::new("policy-from-start")?;
    let call = namespace.server("worker2", false)?;
    namespace.close(&call)?;
    let roles = [("closed", 3, "blocked"), ("open", 120, "hello")];
    for (role, wait, _) in roles {
        let script = format!("WAIT={wait}; {call} >/tmp/result; {IDLE}");
        namespace.apply(pod(role, role, &script))?;
        // The hook keeps the pod starting until its call has ended.
        let mut hooked = pod(&format!("{role}-hooked"), role, &script);
        let hook = json!({"exec": {"command": ["sh", "-c", "until [ -s /tmp/result ]; do sleep 0.2; done"]}});
        hooked["spec"]["containers"][0]["lifecycle"] = json!({"postStart": hook});
        namespace.apply(hooked)?;
    }
    for (role, _, expected) in roles {
        expect(&namespace.result(role)?, expected)?;
        expect(&namespace.result(&format!("{role}-hooked"))?, expected)?;
    }
    Ok(())
}

#[test]
fn an_egress_policy_covers_the_own_node_and_can_allow_dns() -> Result<()> {
    let namespace = Namespace::new("policy-own-node")?;
    let call = namespace.server("worker1", true)?;
    namespace.close(&call)?;
    let lookup = "timeout 3 nslookup -type=srv _https._tcp.kubernetes.default.svc.cluster.local >/dev/null && echo found || echo blocked";
    expect(&namespace.shell("client", lookup)?, "blocked")?;
    namespace.apply(DENY_EGRESS.replace(
        "[Egress]",
        "[Egress], egress: [{ports: [{port: 53, protocol: UDP}], to: [{podSelector: {matchLabels: {k8s-app: kube-dns}}, \
         namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}}]}]",
    ))?;
    eventually("DNS is allowed", || expect(&namespace.shell("client", lookup)?, "found"))?;
    expect(&namespace.shell("client", &call)?, "blocked")
}

#[test]
fn a_udp_sender_reaches_the_next_pod_behind_a_host_port() -> Result<()> {
    let namespace = Namespace::new("udp-hostport")?;
    let node = url_host(&namespace.field("node/worker1", ".status.addresses[0].address")?);
    // syslogd sends everything from one socket.
    namespace.apply(pod(
        "sender",
        "sender",
        &format!("syslogd -R {node}:{PORT}; while sleep 0.2; do logger x; done"),
    ))?;
    let mut sink = pod("sink", "sink", IDLE);
    sink["spec"]["containers"][0]["ports"] =
        json!([{"containerPort": 514, "hostPort": PORT, "protocol": "UDP"}]);
    for which in ["the first pod receives", "its replacement receives"] {
        namespace.kubectl("delete pod sink --ignore-not-found")?;
        namespace.apply(&sink)?;
        // Both count datagrams to closed ports.
        let received = "grep -E '^(Udp: [0-9]+|Udp6NoPorts)[[:space:]]+[1-9]' /proc/net/snmp /proc/net/snmp6";
        eventually(which, || namespace.shell("sink", received))?;
    }
    Ok(())
}

#[test]
fn what_a_service_cannot_have_is_an_event() -> Result<()> {
    let namespace = Namespace::new("service-fields")?;
    let is_ipv6 = namespace.field("node/cp1", ".status.addresses[0].address")?.contains(':');
    let (of_other_family, mismatch) =
        if is_ipv6 { ("192.0.2.1", "is not an IPv6 address") } else { ("fd00::1", "is not an IPv4 address") };
    namespace.apply(
        "{apiVersion: v1, kind: Service, metadata: {name: web, annotations: {service.kubernetes.io/topology-mode: Auto}}, \
         spec: {type: LoadBalancer, loadBalancerIP: 'ADDRESS', trafficDistribution: PreferSameZone, \
         selector: {role: web}, ports: [{port: 80}]}}"
            .replace("ADDRESS", of_other_family),
    )?;
    for (reason, expected) in [
        ("FieldIgnored", "spec.trafficDistribution"),
        ("TopologyAwareHintsDisabled", "no zone hints"),
        ("SyncLoadBalancerFailed", mismatch),
    ] {
        let message =
            namespace.field(&format!("events --field-selector reason={reason}"), ".items[*].message")?;
        ensure!(message.contains(expected), "{reason}: {message}");
    }
    Ok(())
}

#[test]
fn bandwidth_annotations_shape_a_pods_link_and_open_no_way_around_a_policy() -> Result<()> {
    let namespace = Namespace::new("bandwidth")?;
    let call = namespace.server("worker2", false)?;
    namespace.close(&call)?;
    for (role, wait, expected) in [("closed", 3, "blocked"), ("open", 120, "hello")] {
        let mut shaped = pod(role, role, &format!("WAIT={wait}; {call} >/tmp/result; {IDLE}"));
        shaped["metadata"]["annotations"] =
            json!({"kubernetes.io/ingress-bandwidth": "7M", "kubernetes.io/egress-bandwidth": "9M"});
        namespace.apply(shaped)?;
        expect(&namespace.result(role)?, expected)?;
    }
    let queues = namespace.lab.wladm("exec worker1 -- tc qdisc show")?;
    ensure!(["rate 7Mbit", "rate 9Mbit"].iter().all(|rate| queues.contains(rate)), "{queues}");
    Ok(())
}
