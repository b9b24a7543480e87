//! Statuses for small pods. Expected values follow the API reference and the pod lifecycle documentation.

mod recorded;

use serde_json::{Value, json};

use super::*;
use crate::pods::tests::plan::{instance, pod, sandbox};

/// The status after `old`, with containers written as `name:state`, newest first.
fn next(pod: &Pod, old: &PodStatus, containers: &[&str]) -> PodStatus {
    status_of(pod, old, &observed(pod, containers), &HashMap::new())
}

fn observed(pod: &Pod, containers: &[&str]) -> Observed {
    Observed {
        sandboxes: vec![sandbox(true)],
        containers: containers.iter().map(|text| instance(pod, text)).collect(),
    }
}

fn status_of(
    pod: &Pod,
    old: &PodStatus,
    observed: &Observed,
    failures: &HashMap<String, Failure>,
) -> PodStatus {
    generate(&StatusInputs {
        pod,
        old,
        unactuated: &Default::default(),
        observed,
        failures,
        probe_results: &|_| ProbeResults::default(),
        node_addresses: &["10.0.0.9".to_owned()],
        runtime: "fake",
        ended: false,
        now: Timestamp::now(),
    })
}

fn first(pod: &Pod, containers: &[&str]) -> PodStatus {
    next(pod, &PodStatus::default(), containers)
}

fn container(status: &PodStatus, name: &str) -> Value {
    json!(find(status, name))
}

fn summary(status: &PodStatus, kind: &str) -> String {
    let found = condition(status, kind).unwrap().clone();
    [Some(found.status), found.reason, found.message].into_iter().flatten().collect::<Vec<_>>().join(": ")
}

fn with_init(policy: &str) -> Pod {
    pod(
        json!({"restartPolicy": policy, "initContainers": [{"name": "i"}], "containers": [{"name": "a"}, {"name": "b"}]}),
    )
}

#[test]
fn the_phase_sums_up_the_containers() {
    for (policy, containers, phase) in [
        ("Always", &[][..], "Pending"),
        ("Always", &["i:running"], "Pending"),
        ("Always", &["i:1"], "Pending"),
        ("Never", &["i:1"], "Failed"),
        ("Always", &["a:running", "i:0"], "Pending"),
        ("Never", &["b:1", "a:running", "i:0"], "Running"),
        ("Always", &["b:0", "a:0", "i:0"], "Running"),
        ("OnFailure", &["b:1", "a:0", "i:0"], "Running"),
        ("OnFailure", &["b:0", "a:0", "i:0"], "Succeeded"),
        ("Never", &["b:1", "a:0", "i:0"], "Failed"),
        ("Always", &["b:unknown", "a:running", "i:0"], "Running"),
        // The runtime has forgotten the init container.
        ("Always", &["b:running", "a:running"], "Running"),
        ("Never", &["b:0", "a:0"], "Succeeded"),
    ] {
        assert_eq!(first(&with_init(policy), containers).phase.unwrap(), phase, "{policy} {containers:?}");
    }
}

#[test]
fn conditions_name_what_is_missing() {
    for (containers, kind, expected) in [
        (
            &["i:running"][..],
            "Initialized",
            "False: ContainersNotInitialized: containers with incomplete status: [i]",
        ),
        (&["i:0"], "Initialized", "True"),
        (&["a:running", "i:0"], "Ready", "False: ContainersNotReady: containers with unready status: [b]"),
        (&["b:running", "a:running", "i:0"], "Ready", "True"),
        (&["b:0", "a:0", "i:0"], "Ready", "False: PodCompleted"),
        (&["b:1", "a:0", "i:0"], "ContainersReady", "False: PodFailed"),
    ] {
        assert_eq!(summary(&first(&with_init("Never"), containers), kind), expected);
    }
}

#[test]
fn a_readiness_gate_holds_back_the_pod_but_not_its_containers() {
    let mut pod =
        pod(json!({"containers": [{"name": "a"}], "readinessGates": [{"conditionType": "example.com/g"}]}));
    let closed = first(&pod, &["a:running"]);
    assert!(summary(&closed, "Ready").starts_with("False: ReadinessGatesNotReady"));
    pod.status =
        serde_json::from_value(json!({"conditions": [{"type": "example.com/g", "status": "True"}]})).unwrap();
    let open = next(&pod, &closed, &["a:running"]);
    assert_eq!([summary(&open, "Ready"), summary(&open, "ContainersReady")], ["True", "True"]);
    assert_eq!(condition(&open, "ContainersReady"), condition(&closed, "ContainersReady"));
}

#[test]
fn only_a_container_that_will_restart_waits() {
    let pod = pod(json!({"containers": [{"name": "a"}], "ephemeralContainers": [{"name": "d"}]}));
    let failure = Failure { reason: "RunContainerError", message: String::new(), retry_at: Timestamp::MAX };
    let failures = ["a", "d"].map(|name| (name.to_owned(), failure.clone())).into();
    let status = status_of(&pod, &PodStatus::default(), &observed(&pod, &["d:128", "a:128"]), &failures);
    assert_eq!(container(&status, "a")["state"]["waiting"]["reason"], "RunContainerError");
    assert_eq!(container(&status, "a")["lastState"]["terminated"]["exitCode"], 128);
    assert_eq!(container(&status, "d")["state"]["terminated"]["exitCode"], 128);
}

#[test]
fn a_container_that_vanished_counts_one_restart() {
    let pod = pod(json!({"containers": [{"name": "a"}]}));
    let lost = next(&pod, &first(&pod, &["a:running", "a:1"]), &[]);
    assert_eq!(container(&lost, "a")["lastState"]["terminated"]["reason"], "ContainerStatusUnknown");
    assert_eq!(next_restart_count(&next(&pod, &lost, &[]), "a"), 1);
}

#[test]
fn termination_leaves_containers_waiting_that_never_had_their_turn() {
    let init = json!([{"name": "i"}, {"name": "j"}, {"name": "k"}]);
    let pod = pod(json!({"initContainers": init, "containers": [{"name": "a"}]}));
    let mut status = first(&pod, &["j:created", "i:0"]);
    terminate(&pod, &mut status, Timestamp::now());
    let codes = ["i", "j", "k", "a"].map(|name| last_exit(&status, name).map(|exit| exit.exit_code));
    assert_eq!((status.phase.as_deref(), codes), (Some("Failed"), [Some(0), Some(137), None, None]));
}

#[test]
fn a_restart_of_all_containers_never_looks_final() {
    let rules = json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}]);
    let init = json!([{"name": "s", "restartPolicy": "Always", "restartPolicyRules": rules}]);
    let pod = pod(json!({"restartPolicy": "Never", "initContainers": init, "containers": [{"name": "a"}]}));
    let mut status = PodStatus::default();
    for (containers, restarting) in [
        (&["a:running", "s:1"][..], false),
        (&["a:running", "s:42"], true),
        (&["a:137", "s:42"], true),
        (&["s:42"], true),
        (&[], false),
        (&[], false),
    ] {
        status = next(&pod, &status, containers);
        let found = (status.phase.as_deref(), restart_all::is_in_progress(&status));
        assert_eq!(found, (Some("Running"), restarting), "{containers:?}");
    }
    assert_eq!(["s", "a"].map(|name| next_restart_count(&status, name)), [1, 1]);
}

#[test]
fn each_termination_is_counted_once() {
    let pod = pod(json!({"containers": [{"name": "a"}]}));
    let (mut old, mut counted) = (PodStatus::default(), Vec::new());
    for containers in
        [&["a:running"][..], &["a:1"], &["a:1"], &["a:running", "a:1"], &["a:3", "a:2", "a:1"], &[]]
    {
        let mut observed = observed(&pod, containers);
        observed.containers.iter_mut().rev().enumerate().for_each(|(index, one)| one.id = index.to_string());
        let new = status_of(&pod, &old, &observed, &HashMap::new());
        counted.extend(terminations::since(&old, &new).map(|(_, exit)| exit.exit_code));
        old = new;
    }
    assert_eq!(counted, [1, 3, 2]);
}

#[test]
fn recursive_read_only_is_what_the_runtime_reports() {
    let mounts = ["/x", "/y"].map(
        |path| json!({"name": "v", "mountPath": path, "readOnly": true, "recursiveReadOnly": "IfPossible"}),
    );
    let pod = pod(json!({"containers": [{"name": "a", "volumeMounts": mounts}]}));
    let mut observed = observed(&pod, &["a:running"]);
    observed.containers[0].recursive_read_only.push("/x".to_owned());
    let status = container(&status_of(&pod, &PodStatus::default(), &observed, &HashMap::new()), "a");
    assert_eq!(
        [0, 1].map(|index| &status["volumeMounts"][index]["recursiveReadOnly"]),
        ["Enabled", "Disabled"]
    );
}

#[test]
fn an_init_container_that_runs_again_does_not_get_the_status_rejected() {
    for (policy, state) in [("OnFailure", "terminated"), ("Always", "running")] {
        let mut pod = with_init(policy);
        let stored = first(&pod, &["b:running", "a:running", "i:0"]);
        let generated = next(&pod, &stored, &["i:running"]);
        pod.status = Some(stored);
        let merged = merge::merge_with_stored(&pod, &generated, true);
        assert!(container(&merged, "i")["state"][state].is_object(), "{policy}");
        assert!(summary(&merged, "Ready").starts_with("False"));
    }
}

#[test]
fn a_missing_sandbox_is_explained_from_1_37() {
    let shown = |sandboxes| {
        let observed = Observed { sandboxes, containers: Vec::new() };
        let status = status_of(&with_init("Always"), &PodStatus::default(), &observed, &HashMap::new());
        summary(&status, conditions::READY_TO_START)
    };
    assert_eq!(shown(vec![]), "False");

    api::Release::V1_37.serve();
    assert_eq!(shown(vec![]), "False: PodSandboxNotReady: no pod sandbox exists");
    assert_eq!(shown(vec![sandbox(false)]), "False: PodSandboxNotReady: pod sandbox is not ready");
    assert_eq!(shown(vec![sandbox(true)]), "True");
}
