//! kubectl's rollout verbs, Helm and the autoscaler on a hub, with members that run controllers but no kubelet.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::json;
use windlass_tests::lab::eventually;

use super::{Hub, TEMPLATES, User, crd, deployment, policy};
use crate::controller_manager::Cluster;

/// Names Helm's binary, of version 4, if that is not `helm` on the `PATH`.
const HELM: &str = "WINDLASS_TEST_HELM";
const PODS: &str = "/api/v1/namespaces/shop/pods";
const IMAGE: &str = ".spec.template.spec.containers[0].image";
const HOOK_AND_ROLE: &str = r#"apiVersion: batch/v1
kind: Job
metadata: {name: migrate, annotations: {helm.sh/hook: "pre-install,pre-upgrade,pre-rollback"}}
spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: "migrate:{{ .Release.Revision }}"}]}}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: reader}
rules: [{apiGroups: [""], resources: [configmaps], verbs: [get]}]
"#;

/// Runs `test` with a hub that places everything in two members, whose pods become ready or succeed at once.
fn with_members(strategy: &str, test: impl FnOnce(&User, &[User]) -> Result<()> + Send) -> Result<()> {
    let (hub, mut clusters, mut admins) = (Hub::start()?, Vec::new(), Vec::new());
    for name in ["east", "west"] {
        let cluster = Cluster::with_healthy_nodes(&["n"])?;
        let admin = User::new(&cluster.server, "admin", "admin-token")?;
        hub.federation(&format!("join {name} --grant=roles --member-kubeconfig={}", admin.0.display()))?;
        clusters.push(cluster);
        admins.push(admin);
    }
    hub.admin.apply(TEMPLATES)?;
    hub.admin
        .apply(&policy("all", &format!("resources: [{{kind: '*'}}], replicas: {{strategy: {strategy}}}")))?;
    std::thread::scope(|scope| {
        let test = scope.spawn(|| test(&hub.admin, &admins));
        while !test.is_finished() {
            clusters.iter().try_for_each(start_pods)?;
            std::thread::sleep(Duration::from_millis(200));
        }
        test.join().map_err(|_| anyhow!("the test panicked"))?
    })
}

fn start_pods(member: &Cluster) -> Result<()> {
    let pending = member.get(&format!("{PODS}?fieldSelector=status.phase=Pending"))?;
    for pod in pending["items"].as_array().into_iter().flatten() {
        ensure!(pod["spec"]["schedulingGates"].is_null(), "{pod}");
        let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": pod["metadata"]["creationTimestamp"]});
        let status = match pod["spec"]["restartPolicy"].as_str() {
            Some("Never") => json!({"phase": "Succeeded"}),
            _ => json!({"phase": "Running", "conditions": [ready]}),
        };
        let name = pod["metadata"]["name"].as_str().unwrap_or_default();
        // The pod may have been deleted since the list.
        let _ = member.patch(&format!("{PODS}/{name}/status"), json!({"status": status}));
    }
    Ok(())
}

fn run(binary: &str, user: &User, words: &str) -> Result<String> {
    let mut command = Command::new(binary);
    command.env("KUBECONFIG", &user.0).env("KUBECACHEDIR", user.0.with_extension("cache"));
    let output = command.args(words.split(' ')).output().with_context(|| format!("cannot run {binary}"))?;
    ensure!(output.status.success(), "{binary} {words}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
fn kubectl_rolls_templates_out_and_back() -> Result<()> {
    with_members("Weighted", |hub, members| {
        let kubectl = |words: &str| run("kubectl", hub, words);
        let all = "deployment/web statefulset/db daemonset/agent";
        let rolled_out = |image: &str| {
            kubectl(&format!("rollout status {all} --timeout=2m"))?;
            for member in members {
                assert_eq!(member.field("pods", ".items[*].spec.containers[0].image")?, [image; 3].join(" "));
            }
            anyhow::Ok(())
        };
        hub.apply(&deployment("web", 2, ""))?;
        hub.apply(&deployment("db", 2, "").replace("Deployment", "StatefulSet"))?;
        let agent = deployment("agent", 0, "tolerations: [{operator: Exists}]");
        hub.apply(&agent.replace("Deployment", "DaemonSet").replace("replicas: 0,", ""))?;
        rolled_out("app:1")?;

        kubectl("rollout pause deployment/web")?;
        kubectl(&format!("set image {all} c=app:2"))?;
        hub.until_contains("deployment/web", ".status.conditions[*].reason", "DeploymentPaused")?;
        kubectl("rollout resume deployment/web")?;
        rolled_out("app:2")?;
        assert_eq!(kubectl(&format!("rollout history {all} --revision=1"))?.matches("app:1").count(), 3);
        kubectl(&format!("rollout undo {all}"))?;
        rolled_out("app:1")?;
        kubectl(&format!("rollout restart {all}"))?;
        rolled_out("app:1")?;
        hub.until("deployment/web", r".metadata.annotations.deployment\.kubernetes\.io/revision", "4")?;
        hub.until(
            "statefulset/db",
            ".status.currentRevision",
            &hub.field("statefulset/db", ".status.updateRevision")?,
        )?;
        assert_eq!(hub.wlctl("get pods -o name")?, "");

        for partition in [2, 1] {
            let patch = json!({"spec": {"updateStrategy": {"rollingUpdate": {"partition": partition}}}});
            kubectl(&format!("patch statefulset/db -p {patch}"))?;
            kubectl("set image statefulset/db c=app:3")?;
            kubectl("rollout status statefulset/db --timeout=2m")?;
            let images = members.iter().map(|member| member.field("pod/db-0", ".spec.containers[0].image"));
            assert_eq!(images.collect::<Result<String>>()?.matches("app:1").count(), partition);
        }
        Ok(())
    })
}

#[test]
fn helm_installs_upgrades_rolls_back_and_tests_with_hooks() -> Result<()> {
    let binary = std::env::var(HELM).unwrap_or_else(|_| "helm".to_owned());
    with_members("Duplicate", |hub, members| {
        let helm = |words: &str| run(&binary, hub, words);
        let chart = hub.0.with_file_name("shop").display().to_string();
        helm(&format!("create {chart}"))?;
        fs::write(format!("{chart}/templates/more.yaml"), HOOK_AND_ROLE)?;
        // The legacy strategy is Helm 3's.
        for (words, version) in [
            (format!("install shop {chart} --set-string=image.tag=1 --wait"), 1),
            (format!("upgrade shop {chart} --set-string=image.tag=2 --wait=legacy"), 2),
            ("rollback shop --wait".to_owned(), 1),
        ] {
            helm(&format!("{words} --timeout=2m"))?;
            for member in members {
                assert_eq!(member.field("job/migrate", IMAGE)?, format!("migrate:{version}"));
                let running = member.field(
                    "pods --field-selector=status.phase=Running",
                    ".items[*].spec.containers[0].image",
                )?;
                assert!(running.contains(&format!("nginx:{version}")), "{words}: {running}");
            }
        }
        helm("test shop --timeout=2m")?;
        members[0].until("roles,secrets", ".items[*].metadata.name", "reader")?;
        helm("uninstall shop --wait")?;
        members[0].until_gone("deployment/shop service/shop role/reader")
    })
}

#[test]
fn an_autoscaler_scales_a_template_by_the_pods_of_all_members() -> Result<()> {
    with_members("Weighted", |hub, members| {
        hub.apply(&deployment("db", 2, "").replace("Deployment", "StatefulSet"))?;
        hub.until("statefulset/db", ".status.readyReplicas", "2")?;
        // A CRD stands in for metrics-server.
        for (member, memory) in members.iter().zip([100, 400]) {
            member.apply(&crd("PodMetrics", "pods", "metrics.k8s.io"))?;
            let sample = json!({
                "apiVersion": "metrics.k8s.io/v1beta1", "kind": "PodMetrics",
                "metadata": {"name": "db-0", "labels": {"app": "db"}},
                "containers": [{"name": "c", "usage": {"memory": memory.to_string()}}],
            });
            eventually("the CRD", || member.apply(&sample.to_string()))?;
        }
        hub.apply(
            "{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: db}, spec: {maxReplicas: 9,
              scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: db},
              behavior: {scaleDown: {stabilizationWindowSeconds: 0}},
              metrics: [{type: Resource, resource: {name: memory, target: {type: AverageValue, averageValue: 100}}}]}}",
        )?;
        hub.until("statefulset/db", ".status.readyReplicas", "5")?;

        members[1].wlctl("delete pods.metrics.k8s.io/db-0")?;
        let idle = r#"{"containers":[{"name":"c","usage":{"memory":"0"}}]}"#;
        members[0].wlctl(&format!("patch pods.metrics.k8s.io/db-0 --type=merge -p {idle}"))?;
        hub.until_event("db", "not scaling down while some load is unknown: member west")?;
        assert_eq!(hub.field("statefulset/db", ".spec.replicas")?, "5");
        Ok(())
    })
}
