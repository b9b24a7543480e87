//! The cluster repairs what breaks: containers, pods, nodes, rollouts, its own processes. These
//! tests disturb the whole lab, so `deploy/test` runs them one at a time.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use windlass_tests::http::url_host;
use windlass_tests::lab::{Lab, call, eventually, expect};

const BUSYBOX: &str = "registry.k8s.io/e2e-test-images/busybox:1.37.0-1";
const HTTPD: &str = "registry.k8s.io/e2e-test-images/nginx:1.27-0";
/// How long a terminating pod goes on serving while the proxies learn that it is leaving.
const PRE_STOP_SECONDS: u32 = 20;
/// Requests that a [`TrafficGenerator`] still makes after it is asked to stop.
const FINAL_REQUESTS: u32 = 30;

fn deployment(name: &str, replicas: u32, grace_seconds: u32, container: &str) -> String {
    format!(
        "{{apiVersion: apps/v1, kind: Deployment, metadata: {{name: {name}}}, spec: {{replicas: {replicas}, \
         selector: {{matchLabels: {{app: {name}}}}}, template: {{metadata: {{labels: {{app: {name}}}}}, spec: {{\
         terminationGracePeriodSeconds: {grace_seconds}, tolerations: [{{key: node.kubernetes.io/unreachable, operator: Exists, \
         effect: NoExecute, tolerationSeconds: 2}}], containers: [{container}]}}}}}}}}"
    )
}

/// A deployment's containers by id with their restart counts.
fn containers(lab: &Lab) -> Result<BTreeMap<String, String>> {
    let pods = lab.get("pods -n killing -l app=web")?;
    let pods = pods["items"].as_array().context("no pods")?.clone();
    let statuses = pods
        .iter()
        .flat_map(|pod| pod["status"]["containerStatuses"].as_array().cloned().unwrap_or_default());
    Ok(statuses
        .map(|status| (status["containerID"].to_string(), status["restartCount"].to_string()))
        .collect())
}

#[test]
fn containers_and_pods_come_back_and_probes_count() -> Result<()> {
    let lab = Lab::open()?;
    lab.namespace("healing")?;
    let on = |arguments: &str| lab.kubectl(&format!("-n healing {arguments}"));
    // A probe passes from the container's first moment, however slow it is, until the test creates its file.
    let probe = |file: &str| {
        format!(
            "{{exec: {{command: [test, '!', -e, {file}]}}, periodSeconds: 1, timeoutSeconds: 120, failureThreshold: 1}}"
        )
    };
    let container = format!(
        "{{name: c, image: '{BUSYBOX}', command: [sleep, '3600'], livenessProbe: {}, readinessProbe: {}}}",
        probe("/tmp/dead"),
        probe("/tmp/unready")
    );
    lab.apply("healing", &deployment("web", 1, 1, &container))?;
    on("expose deployment web --port=80")?;
    on("rollout status deployment/web --timeout=180s")?;
    let endpoints = || {
        on(
            "get endpointslices -l kubernetes.io/service-name=web -o jsonpath={.items[*].endpoints[*].conditions.ready}",
        )
    };
    let restarts =
        || on("get pods -l app=web -o jsonpath={.items[0].status.containerStatuses[0].restartCount}");
    eventually("a ready endpoint", || expect(&endpoints()?, "true"))?;

    on("exec deployment/web -- touch /tmp/unready")?;
    eventually("the unready pod to leave the service", || expect(&endpoints()?, "false"))?;
    on("exec deployment/web -- rm /tmp/unready")?;
    eventually("the endpoint to be ready again", || expect(&endpoints()?, "true"))?;

    expect(&restarts()?, "0")?;
    on("exec deployment/web -- touch /tmp/dead")?;
    eventually("a restart after the failed liveness probe", || expect(&restarts()?, "1"))?;
    on("wait pod -l app=web --for=condition=Ready --timeout=180s")?;
    let pod = on("get pods -l app=web -o jsonpath={.items[0].metadata.name}")?;
    on(&format!("delete pod {pod}"))?;
    eventually("another pod", || {
        let now = on(
            "get pods -l app=web --field-selector=status.phase=Running -o jsonpath={.items[*].metadata.name}",
        )?;
        ensure!(!now.is_empty() && !now.contains(&pod), "{now:?}");
        Ok(())
    })?;
    lab.kubectl("delete namespace healing --wait=false")?;
    Ok(())
}

#[test]
fn a_lost_node_is_noticed_and_its_pods_move() -> Result<()> {
    let lab = Lab::open()?;
    lab.namespace("moving")?;
    let on = |arguments: &str| lab.kubectl(&format!("-n moving {arguments}"));
    lab.apply(
        "moving",
        &deployment("web", 2, 1, &format!("{{name: c, image: '{BUSYBOX}', command: [sleep, '3600']}}")),
    )?;
    on("rollout status deployment/web --timeout=180s")?;
    let node = on("get pods -l app=web -o jsonpath={.items[0].spec.nodeName}")?;
    lab.wladm(&format!("node cut {node}"))?;
    let ready = || {
        lab.kubectl(&format!("get node {node} -o jsonpath={{.status.conditions[?(@.type=='Ready')].status}}"))
    };
    let moved = eventually("the node's Ready condition to be Unknown", || expect(&ready()?, "Unknown"))
        .and_then(|()| {
            eventually("two pods elsewhere", || {
                let pods = on("get pods -l app=web --field-selector=status.phase=Running -o json")?;
                let pods: Value = serde_json::from_str(&pods)?;
                let live = pods["items"].as_array().into_iter().flatten().filter(|pod| {
                    pod["metadata"]["deletionTimestamp"].is_null() && pod["spec"]["nodeName"] != node.as_str()
                });
                ensure!(live.count() == 2, "not yet");
                Ok(())
            })
        });
    lab.wladm(&format!("node heal {node}"))?;
    moved?;
    eventually("the node to be back", || expect(&ready()?, "True"))?;
    eventually("the old pods to be gone", || {
        ensure!(on("get pods -l app=web -o name")?.lines().count() == 2, "old pods remain");
        Ok(())
    })?;
    lab.kubectl("delete namespace moving --wait=false")?;
    Ok(())
}

/// Sends requests to a Service continuously and counts the failures.
struct TrafficGenerator {
    stop: Arc<AtomicBool>,
    failures: Arc<AtomicU32>,
    requests: Arc<AtomicU32>,
    thread: std::thread::JoinHandle<()>,
}

impl TrafficGenerator {
    fn start(address: String) -> Self {
        let (stop, failures, requests) =
            (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
        let (ended, failed, counted) = (stop.clone(), failures.clone(), requests.clone());
        let thread = std::thread::spawn(move || {
            while !ended.load(Ordering::SeqCst) {
                counted.fetch_add(1, Ordering::SeqCst);
                if let Err(error) = http_get(&address) {
                    eprintln!("request {} failed: {error}", counted.load(Ordering::SeqCst));
                    failed.fetch_add(1, Ordering::SeqCst);
                }
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        Self { stop, failures, requests, thread }
    }

    fn finish(self) -> Result<()> {
        let enough = self.requests.load(Ordering::SeqCst) + FINAL_REQUESTS;
        let completed = eventually("the last requests", || {
            ensure!(self.requests.load(Ordering::SeqCst) >= enough, "fewer than {enough} were made");
            Ok(())
        });
        self.stop.store(true, Ordering::SeqCst);
        self.thread.join().map_err(|_| anyhow::anyhow!("the traffic generator panicked"))?;
        let (failures, requests) =
            (self.failures.load(Ordering::SeqCst), self.requests.load(Ordering::SeqCst));
        ensure!(failures == 0, "{failures} of {requests} requests failed");
        completed
    }
}

fn http_get(address: &str) -> Result<()> {
    let mut stream = TcpStream::connect_timeout(&address.parse()?, Duration::from_secs(10))?;
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    ensure!(response.contains(" 200 "), "{response:?}");
    Ok(())
}

#[test]
fn rollouts_and_drains_lose_no_request_and_a_broken_rollout_stops() -> Result<()> {
    let lab = Lab::open()?;
    lab.namespace("rolling")?;
    let on = |arguments: &str| lab.kubectl(&format!("-n rolling {arguments}"));
    let container = format!(
        "{{name: c, image: '{HTTPD}', readinessProbe: {{httpGet: {{path: /, port: 80}}, periodSeconds: 1, timeoutSeconds: 120}}, \
         lifecycle: {{preStop: {{sleep: {{seconds: {PRE_STOP_SECONDS}}}}}}}}}"
    );
    lab.apply("rolling", &deployment("web", 3, 120, &container))?;
    // All three pods may be on the drained node.
    on("create poddisruptionbudget web --selector=app=web --min-available=1")?;
    on("expose deployment web --port=80 --type=LoadBalancer")?;
    on("rollout status deployment/web --timeout=180s")?;
    let address = eventually("a load balancer address that responds", || {
        let address = format!(
            "{}:80",
            url_host(&on("get service web -o jsonpath={.status.loadBalancer.ingress[0].ip}")?)
        );
        http_get(&address).map(|()| address)
    })?;

    let traffic = TrafficGenerator::start(address.clone());
    on("set env deployment/web VERSION=2")?;
    on("rollout status deployment/web --timeout=180s")?;
    traffic.finish().context("during the rollout")?;

    let traffic = TrafficGenerator::start(address.clone());
    let drained =
        lab.kubectl("drain worker1 --ignore-daemonsets --delete-emptydir-data --force --timeout=180s");
    let left = lab.kubectl("get pods -n rolling --field-selector=spec.nodeName=worker1 -o name");
    lab.kubectl("uncordon worker1")?;
    drained?;
    expect(&left?, "")?;
    on("rollout status deployment/web --timeout=180s")?;
    // Only a pod that has stopped, whether for the rollout or the drain, shows a rule that still leads to it.
    eventually("the old pods to be gone", || {
        ensure!(on("get pods -o name")?.lines().count() == 3, "old pods remain");
        Ok(())
    })?;
    traffic.finish().context("during the drain")?;

    let traffic = TrafficGenerator::start(address);
    on("set image deployment/web c=registry.invalid/none:1")?;
    eventually("the new pods to fail", || {
        let reasons =
            on("get pods -o jsonpath={.items[*].status.containerStatuses[*].state.waiting.reason}")?;
        ensure!(reasons.contains("ImagePull"), "{reasons:?}");
        Ok(())
    })?;
    ensure!(
        on("get deployment web -o jsonpath={.status.availableReplicas}")?.parse::<u32>()? >= 2,
        "the old pods were removed"
    );
    on("rollout undo deployment/web")?;
    on("rollout status deployment/web --timeout=180s")?;
    expect(&on("get deployment web -o jsonpath={.spec.template.spec.containers[0].image}")?, HTTPD)?;
    traffic.finish().context("during the broken rollout")?;
    lab.kubectl("delete namespace rolling --wait=false")?;
    Ok(())
}

#[test]
fn any_process_may_be_killed() -> Result<()> {
    let lab = Lab::open()?;
    lab.namespace("killing")?;
    let on = |arguments: &str| lab.kubectl(&format!("-n killing {arguments}"));
    lab.apply(
        "killing",
        &deployment("web", 2, 1, &format!("{{name: c, image: '{BUSYBOX}', command: [sleep, '3600']}}")),
    )?;
    on("rollout status deployment/web --timeout=180s")?;
    let before = containers(&lab)?;
    for (index, (node, executable)) in [
        ("cp1", "store"),
        ("cp1", "apiserver"),
        ("cp1", "scheduler"),
        ("cp1", "controller-manager"),
        ("worker1", "kubelet"),
        ("worker1", "proxy"),
        ("worker1", "containerd"),
    ]
    .into_iter()
    .enumerate()
    {
        on(&format!("create configmap acknowledged-{index}"))?;
        lab.kill(node, executable)?;
        for earlier in 0..=index {
            eventually(&format!("configmap {earlier} after {executable} was killed"), || {
                on(&format!("get configmap acknowledged-{earlier}"))
            })?;
        }
        // The cluster goes on: a new pod starts on the node that lost a process.
        let worker = if node == "cp1" { "worker2" } else { node };
        let pod = format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: after-{executable}}}, spec: {{nodeSelector: {{kubernetes.io/hostname: {worker}}}, \
             terminationGracePeriodSeconds: 1, containers: [{{name: c, image: '{BUSYBOX}', command: [sleep, '3600']}}]}}}}"
        );
        eventually("a new pod to be accepted", || lab.apply("killing", &pod))?;
        eventually("the new pod to be ready", || {
            on(&format!("wait pod/after-{executable} --for=condition=Ready --timeout=60s"))
        })?;
    }
    let after = containers(&lab)?;
    ensure!(before.len() == 2 && before == after, "containers changed from {before:?} to {after:?}");
    lab.kubectl("delete namespace killing --wait=false")?;
    Ok(())
}

/// Sets up what containerd leaves when it is killed during `runc create`.
#[test]
fn processes_that_the_runtime_leaked_are_killed() -> Result<()> {
    let lab = Lab::open()?;
    lab.namespace("leaking")?;
    let on = |arguments: &str| lab.kubectl(&format!("-n leaking {arguments}"));
    let shell = |script: &str| call("wladm", &["lab", "exec", "worker1", "--", "bash", "-ec", script], "");
    let pod = format!(
        "{{apiVersion: v1, kind: Pod, metadata: {{name: p}}, spec: {{nodeName: worker1, \
         terminationGracePeriodSeconds: 1, containers: [{{name: c, image: '{BUSYBOX}', command: [sleep, '3600']}}]}}}}"
    );
    lab.apply("leaking", &pod)?;
    on("wait pod/p --for=condition=Ready --timeout=180s")?;
    let uid = on("get pod p -o jsonpath={.metadata.uid}")?;
    let pod_directories =
        format!("shopt -s nullglob; echo /sys/fs/cgroup/{{,*/}}kubepods/*/pod{uid} /var/log/pods/*{uid}");
    let pid = shell(&format!(
        r#"setsid sleep 3600 </dev/null &>/dev/null &
        # Frozen before its exec, it could keep stdout open.
        while [ "$(</proc/$!/comm)" != sleep ]; do kill -0 $!; sleep 0.1; done
        for cgroup in $({pod_directories}); do
          [ -e $cgroup/pids.max ] || [ -e $cgroup/freezer.state ] || continue
          mkdir $cgroup/leaked; echo $! >$cgroup/leaked/cgroup.procs
          [ ! -e $cgroup/freezer.state ] || echo FROZEN >$cgroup/leaked/freezer.state
        done
        printf $!"#
    ))?;
    on("delete pod p --timeout=180s")?;
    eventually("the process, the cgroup and the logs to be gone", || {
        expect(shell(&format!("test ! -e /proc/{pid}; {pod_directories}"))?.trim(), "")
    })?;

    let socket = "/run/windlass/containerd/containerd.sock";
    let containers = format!("ctr --address {socket} --namespace k8s.io containers");
    shell(&format!(
        "{containers} create {BUSYBOX} test-recorded
        for id in test-recorded test-deleted; do
          cd $(mktemp -d); echo '{{}}' >config.json; touch log
          containerd-shim-runc-v2 -namespace k8s.io -id $id -address {socket} start </dev/null
        done"
    ))?;
    let expect_shims = |expected: &str| {
        // The agent sweeps when it starts.
        lab.kill("worker1", "agent")?;
        eventually("only shims with a container to remain", || {
            let ids = shell(r"cat /proc/[0-9]*/cmdline | tr '\0' '\n' | sed -n '/^-id$/{n;/^test-/p}'")?;
            expect(ids.trim(), expected)
        })
    };
    expect_shims("test-recorded")?;
    shell(&format!("{containers} delete test-recorded"))?;
    expect_shims("")?;
    lab.kubectl("delete namespace leaking --wait=false")?;
    Ok(())
}
