//! A scheduler with a configuration file and no more than upstream's roles, on Nodes without kubelets.

use std::sync::mpsc::channel;

use anyhow::{Result, ensure};
use axum::extract::Path;
use axum::routing::post;
use axum::{Json, Router};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use windlass_tests::lab::{eventually, expect};
use windlass_tests::server::{ApiServer, Store, free_port};

use crate::fixture::{Fixture, NONE, Process, named};

const USERS: &str = "admin-token,admin,1,system:masters\nscheduler-token,system:kube-scheduler,2\n";
const PODS: &str = "/api/v1/namespaces/default/pods";
const GROUP: &str = "scheduling.x-k8s.io/pod-group";

/// Nodes `a` and `b` with 4 CPUs each.
struct Cluster {
    server: ApiServer,
    fixture: Fixture,
}

impl Cluster {
    fn start() -> Result<Self> {
        let fixture = Fixture::new()?;
        let server = ApiServer::start_with(Store::Windlass, &[&fixture.flag("token-auth-file", USERS)?])?;
        let cluster = Self { server, fixture };
        let accounts = "/api/v1/namespaces/default/serviceaccounts";
        eventually("the namespace", || cluster.create(accounts, named("default")))?;
        for name in ["a", "b"] {
            let status = json!({"allocatable": {"cpu": "4", "memory": "8Gi", "pods": "20"}});
            cluster.create(
                "/api/v1/nodes",
                json!({"metadata": {"name": name, "labels": {"name": name}}, "status": status}),
            )?;
        }
        let class = json!({"metadata": {"name": "high"}, "value": 9});
        cluster.create("/apis/scheduling.k8s.io/v1/priorityclasses", class)?;
        Ok(cluster)
    }

    /// Starts a scheduler whose only flags are the file and its port.
    fn schedule(&self, mut config: Value) -> Result<Process> {
        let kubeconfig = self.server.kubeconfig()?;
        std::fs::write(
            &kubeconfig,
            std::fs::read_to_string(&kubeconfig)?.replace("admin-token", "scheduler-token"),
        )?;
        config["apiVersion"] = "kubescheduler.config.k8s.io/v1".into();
        config["kind"] = "KubeSchedulerConfiguration".into();
        config["clientConnection"] = json!({"kubeconfig": kubeconfig});
        config["leaderElection"] = json!({"leaderElect": false});
        config["podMaxBackoffSeconds"] = 1.into();
        let flags = [&self.fixture.flag("config", config)?, "--ops-bind-address=127.0.0.1:0"];
        self.fixture.spawn("windlass-scheduler", "scheduler.log", &flags)
    }

    fn create(&self, path: &str, object: Value) -> Result<Value> {
        self.server.request("admin", &format!("POST {path}"), &object, 201)
    }

    /// A pod that is gone as soon as it is deleted.
    fn pod(&self, name: &str, requests: Value, labels: Value, mut spec: Value) -> Result<Value> {
        spec["containers"] = json!([{"name": "c", "image": "i", "resources": {"limits": requests}}]);
        spec["tolerations"] = json!([{"operator": "Exists"}]);
        spec["terminationGracePeriodSeconds"] = 0.into();
        let pod = json!({"metadata": {"name": name, "labels": labels}, "spec": spec});
        eventually("admission's caches", || self.create(PODS, pod.clone()))
    }

    fn get(&self, name: &str) -> Result<Value> {
        self.server.request("admin", &format!("GET {PODS}/{name}"), NONE, 200)
    }

    fn node_of(&self, name: &str) -> Result<String> {
        eventually(&format!("a node for {name}"), || {
            let pod = self.get(name)?;
            pod["spec"]["nodeName"]
                .as_str()
                .map(str::to_owned)
                .ok_or_else(|| anyhow::anyhow!("{}", pod["status"]))
        })
    }

    fn wait_until_unschedulable(&self, name: &str, why: &str) -> Result<()> {
        eventually(&format!("{name} waits: {why}"), || {
            let condition = &self.get(name)?["status"]["conditions"][0];
            ensure!(
                condition["message"].as_str().is_some_and(|message| message.contains(why)),
                "{condition}"
            );
            Ok(())
        })
    }
}

#[test]
fn a_scheduler_that_has_not_reached_the_api_server_is_live_but_not_ready() -> Result<()> {
    let fixture = Fixture::new()?;
    let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
    let kubeconfig = json!({"apiVersion": "v1", "kind": "Config", "current-context": "a",
        "clusters": [{"name": "a", "cluster": {"server": format!("http://{}", silent.local_addr()?)}}],
        "users": [{"name": "a", "user": {}}], "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}]});
    let address = format!("127.0.0.1:{}", free_port()?);
    let flags = [&*fixture.flag("kubeconfig", kubeconfig)?, &format!("--ops-bind-address={address}")];
    let _scheduler = fixture.spawn("windlass-scheduler", "scheduler.log", &flags)?;

    for (path, expected) in [
        ("livez/ping", "200"),
        ("healthz", "200"),
        ("readyz", "500"),
        ("readyz/sched-handler-sync", "500"),
        ("readyz/shutdown", "200"),
    ] {
        let url = format!("http://{address}/{path}");
        let status = eventually("a response", || {
            let arguments = ["-s", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", &url];
            let output = std::process::Command::new("curl").args(arguments).output()?;
            ensure!(output.status.success());
            Ok(output.stdout)
        })?;
        assert_eq!(String::from_utf8(status)?, expected, "{path}");
    }
    Ok(())
}

fn cpus(count: u32) -> Value {
    json!({"cpu": count.to_string()})
}

#[test]
fn each_profile_places_its_pods_by_its_own_rules() -> Result<()> {
    let cluster = Cluster::start()?;
    let only_a = json!({"nodeSelectorTerms": [{"matchExpressions": [{"key": "name", "operator": "In", "values": ["a"]}]}]});
    let _scheduler = cluster.schedule(json!({"profiles": [
        {"schedulerName": "default-scheduler"},
        {"schedulerName": "packing",
            "plugins": {"score": {"disabled": [{"name": "*"}], "enabled": [{"name": "NodeResourcesFit"}]}},
            "pluginConfig": [{"name": "NodeResourcesFit", "args": {"scoringStrategy": {"type": "MostAllocated"}}}]},
        {"schedulerName": "pinned", "pluginConfig": [{"name": "NodeAffinity",
            "args": {"addedAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": only_a}}}]},
    ]}))?;
    for (profile, node) in [("pinned", "a"), ("packing", "a"), ("default-scheduler", "b")] {
        cluster.pod(profile, cpus(1), json!({}), json!({"schedulerName": profile}))?;
        expect(&cluster.node_of(profile)?, node)?;
    }
    cluster.pod("large", cpus(3), json!({}), json!({"schedulerName": "pinned"}))?;
    cluster.wait_until_unschedulable(
        "large",
        "1 Insufficient cpu, 1 node(s) didn't match scheduler-enforced node affinity",
    )?;
    eventually("an event by the profile", || {
        let path = "GET /api/v1/namespaces/default/events?fieldSelector=involvedObject.name=packing";
        let events = cluster.server.request("admin", path, NONE, 200)?;
        expect(events["items"][0]["source"]["component"].as_str().unwrap_or_default(), "packing")
    })
}

#[test]
fn an_extender_filters_scores_reviews_victims_and_binds() -> Result<()> {
    let (cluster, (sender, bindings)) = (Cluster::start()?, channel());
    // The extender prefers `b`, allows preemption only there, and filters out every node for the pod `unwanted`.
    let respond = move |Path(verb): Path<String>, Json(args): Json<Value>| async move {
        Json(match verb.as_str() {
            "filter" if args["Pod"]["metadata"]["name"] == "unwanted" => {
                json!({"FailedNodes": {"a": "no", "b": "no"}})
            }
            "filter" => json!({"Nodes": args["Nodes"]}),
            "prioritize" => json!([{"Host": "b", "Score": 10}]),
            "preempt" => {
                let uid = &args["NodeNameToVictims"]["b"]["Pods"][0]["metadata"]["uid"];
                json!({"NodeNameToMetaVictims": {"b": {"Pods": [{"UID": uid}]}}})
            }
            _ => json!({"Error": sender.send(args).err().map(|error| error.to_string())}),
        })
    };
    let listener = cluster.fixture.runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
    let url = format!("http://{}", listener.local_addr()?);
    cluster
        .fixture
        .runtime
        .spawn(axum::serve(listener, Router::new().route("/{verb}", post(respond))).into_future());
    cluster.pod("on-a", cpus(1), json!({}), json!({"nodeName": "a"}))?;
    cluster.pod("on-b", cpus(3), json!({}), json!({"nodeName": "b"}))?;
    let _scheduler = cluster.schedule(json!({"extenders": [{
        "urlPrefix": url, "filterVerb": "filter", "prioritizeVerb": "prioritize", "weight": 9, "httpTimeout": "5m",
        "preemptVerb": "preempt", "bindVerb": "bind",
        "managedResources": [{"name": "example.com/slice", "ignoredByScheduler": true}],
    }]}))?;
    let managed = |cpu: &str| json!({"cpu": cpu, "example.com/slice": "1"});
    let binds = |pod: Value| {
        let bind_args = eventually("a call to bind", || {
            bindings
                .try_iter()
                .find(|call| call["PodUID"] == pod["metadata"]["uid"])
                .ok_or_else(|| anyhow::anyhow!("none"))
        })?;
        let name = bind_args["PodName"].as_str().unwrap_or_default();
        ensure!(cluster.get(name)?["spec"]["nodeName"].is_null(), "the scheduler has bound it");
        cluster.create(
            &format!("{PODS}/{name}/binding"),
            json!({"metadata": {"name": name}, "target": {"name": bind_args["Node"]}}),
        )?;
        cluster.node_of(name)
    };
    cluster.pod("unwanted", managed("0"), json!({}), json!({}))?;
    cluster.wait_until_unschedulable("unwanted", "0/2 nodes are available: 2 no.")?;
    expect(&binds(cluster.pod("preferred", managed("0"), json!({}), json!({}))?)?, "b")?;
    expect(
        &binds(cluster.pod("urgent", managed("4"), json!({}), json!({"priorityClassName": "high"}))?)?,
        "b",
    )?;
    cluster.server.request("admin", &format!("GET {PODS}/on-b"), NONE, 404)?;
    cluster.pod("plain", cpus(1), json!({}), json!({}))?;
    expect(&cluster.node_of("plain")?, "a")
}

#[test]
fn without_the_crd_a_pod_of_a_group_is_scheduled_on_its_own() -> Result<()> {
    let cluster = Cluster::start()?;
    // Without the permission, the list would fail with 403 before the API server looks for the resource.
    let subjects = json!([{"kind": "User", "name": "system:kube-scheduler"}]);
    let role = json!({"kind": "ClusterRole", "name": "cluster-admin"});
    let binding = json!({"metadata": {"name": "scheduler"}, "roleRef": role, "subjects": subjects});
    cluster.create("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding)?;
    eventually("the scheduler's permission", || {
        cluster.server.request("scheduler", "GET /api/v1/secrets", NONE, 200)
    })?;

    let _scheduler = cluster.schedule(json!({}))?;
    cluster.pod("grouped", cpus(1), json!({GROUP: "first"}), json!({}))?;
    cluster.node_of("grouped").map(drop)
}

#[test]
fn groups_by_label_and_by_object_run_whole_or_wait() -> Result<()> {
    let cluster = Cluster::start()?;
    for document in include_str!("../../../deploy/manifests/pod-groups.yaml").split("---\n") {
        let field =
            |name: &str| document.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
        let path = format!("/apis/{}/{}s", field("apiVersion: "), field("kind: ").to_lowercase());
        let headers = ["-H", "Authorization: Bearer admin-token", "-H", "Content-Type: application/yaml"];
        let (status, body) =
            cluster.server.curl(&path, &[&headers[..], &["--data-binary", document]].concat())?;
        ensure!(status == 201, "{body}");
    }
    // Without this wait, the pods of the second group would be scheduled one by one.
    eventually("the CRD and the scheduler's permission", || {
        cluster.server.request("scheduler", "GET /apis/scheduling.x-k8s.io/v1alpha1/podgroups", NONE, 200)
    })?;
    let _scheduler = cluster.schedule(json!({}))?;
    let first = json!({GROUP: "first", "pod-group.scheduling.sigs.k8s.io/min-available": "3"});
    cluster.pod("first-0", cpus(2), first.clone(), json!({}))?;
    cluster.wait_until_unschedulable(
        "first-0",
        r#"pod group "first" has fewer than the 3 pods that it needs"#,
    )?;
    for name in ["first-1", "first-2"] {
        cluster.pod(name, cpus(2), first.clone(), json!({}))?;
    }
    for name in ["first-0", "first-1", "first-2"] {
        cluster.node_of(name)?;
    }
    for name in ["second-0", "second-1"] {
        cluster.pod(name, cpus(2), json!({GROUP: "second"}), json!({}))?;
    }
    cluster.wait_until_unschedulable("second-0", r#"pod group "second" has no size"#)?;
    let group = json!({"apiVersion": "scheduling.x-k8s.io/v1alpha1", "kind": "PodGroup",
        "metadata": {"name": "second"}, "spec": {"minMember": 2}});
    eventually("the CRD", || {
        cluster.create("/apis/scheduling.x-k8s.io/v1alpha1/namespaces/default/podgroups", group.clone())
    })?;
    for name in ["second-0", "second-1"] {
        cluster.wait_until_unschedulable(name, r#"pod group "second" needs 2 pods, and only 1 would fit"#)?;
    }
    // The group holds nothing while it waits.
    cluster.pod("single", cpus(2), json!({}), json!({}))?;
    cluster.node_of("single")?;
    cluster.server.request("admin", &format!("DELETE {PODS}?labelSelector={GROUP}%3Dfirst"), NONE, 200)?;
    cluster.node_of("second-0").and(cluster.node_of("second-1")).map(drop)
}
