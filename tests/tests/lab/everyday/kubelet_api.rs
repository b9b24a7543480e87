//! The kubelet's stats, `/runningpods/` and `/checkpoint`.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use windlass_tests::http::url_host;
use windlass_tests::lab::{Lab, eventually};
use windlass_tests::namespace::{BUSYBOX, Namespace};

fn find<'a>(list: &'a Value, pointer: &str, value: &str) -> Result<&'a Value> {
    let mut items = list.as_array().into_iter().flatten();
    let found = items.find(|one| one.pointer(pointer).is_some_and(|own| own == value));
    found.with_context(|| format!("no {value} in {list}"))
}

fn check_summary(summary: &Value, namespace: &str, has_psi: bool) -> Result<()> {
    let (node, pod) = (&summary["node"], find(&summary["pods"], "/podRef/namespace", namespace)?);
    let system = |name| find(&node["systemContainers"], "/name", name);
    let container = &pod["containers"][0];
    for stats in [node, system("kubelet")?, system("runtime")?, system("pods")?, pod, container] {
        for field in ["/startTime", "/cpu/usageNanoCores", "/memory/rssBytes", "/memory/pageFaults"] {
            ensure!(stats.pointer(field).is_some_and(|value| !value.is_null()), "no {field} in {stats}");
        }
        ensure!(stats["io"]["psi"]["some"]["total"].is_u64() == has_psi, "{stats}");
    }
    let parts = ["availableBytes", "workingSetBytes"].map(|field| container["memory"][field].as_u64());
    ensure!(parts.into_iter().sum::<Option<u64>>() == Some(64 << 20), "{container}");
    ensure!(node["swap"]["swapAvailableBytes"].is_u64(), "{node}");
    Ok(())
}

/// `nodes/proxy`, which allows most paths, does not allow a checkpoint.
fn check_checkpoint_authorization(ns: &Namespace) -> Result<()> {
    let namespace = &ns.name;
    let address = url_host(&ns.kubectl("get pod p -o jsonpath={.status.hostIP}")?);
    for (account, expected) in
        [("proxy", "subresource(s)=[checkpoint]"), ("checkpoint", "cannot parse value of timeout")]
    {
        let (name, header) = (format!("{namespace}-{account}"), "apiVersion: rbac.authorization.k8s.io/v1");
        let manifest = format!(
            "{{apiVersion: v1, kind: ServiceAccount, metadata: {{name: {account}}}}}\n---\n\
             {{{header}, kind: ClusterRole, metadata: {{name: {name}}}, \
              rules: [{{apiGroups: [''], resources: [nodes/{account}], verbs: [create]}}]}}\n---\n\
             {{{header}, kind: ClusterRoleBinding, metadata: {{name: {name}}}, roleRef: {{kind: ClusterRole, name: {name}}}, \
              subjects: [{{kind: ServiceAccount, name: {account}, namespace: {namespace}}}]}}"
        );
        ns.lab.apply(namespace, &manifest)?;
        let token = ns.kubectl(&format!("create token {account}"))?;
        let url = format!("https://{address}:10250/checkpoint/{namespace}/p/c?timeout=soon");
        eventually(expected, || {
            let response =
                ns.lab.wladm(&format!("exec worker1 -- curl -ksS -X POST --oauth2-bearer {token} {url}"))?;
            ensure!(response.contains(expected), "{response}");
            Ok(())
        })?;
        ns.kubectl(&format!("delete clusterrole,clusterrolebinding {name}"))?;
    }
    Ok(())
}

#[test]
fn the_kubelet_reports_a_running_pod_and_guards_its_checkpoints() -> Result<()> {
    let ns = Namespace::new(Lab::open()?, "kubelet-api")?;
    ns.pod("p", &format!("{BUSYBOX}, resources: {{limits: {{memory: 64Mi}}}}"), "")?;
    ns.ready("p")?;
    let get = |path: &str| ns.kubectl(&format!("get --raw /api/v1/nodes/worker1/proxy/{path}"));
    let has_psi = std::fs::read("/proc/pressure/io").is_ok();
    eventually("the summary", || check_summary(&get("stats/summary")?.parse()?, &ns.name, has_psi))?;
    ensure!(get("metrics/resource")?.contains("\nnode_swap_usage_bytes "));
    ensure!(
        get("metrics/cadvisor")?.contains("container_pressure_cpu_waiting_seconds_total{container=\"c\"")
            == has_psi
    );
    let running: Value = get("runningpods/")?.parse()?;
    ensure!(
        find(&running["items"], "/metadata/namespace", &ns.name)?["spec"]["containers"][0]["name"] == "c"
    );
    check_checkpoint_authorization(&ns)
}
