//! Tables for the two plans.

use serde_json::{Value, json};

use super::{budget, node, pod, pods, snapshot, with};
use crate::autoscaler::simulation::Simulation;
use crate::autoscaler::template::DaemonSet;
use crate::autoscaler::{AutoscalerArgs, scale_down, scale_up};
use crate::plugins::default_profile;
use crate::tests::cache;

fn apart() -> Value {
    let term =
        json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "a"}}});
    json!({"spec": {"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}}})
}

fn group(name: &str, change: Value, upcoming: usize, headroom: usize) -> scale_up::Candidate {
    let model = snapshot(&[with(node(name), change)]).nodes[0].clone();
    scale_up::Candidate { group: name.to_owned(), model: Some(model), upcoming, headroom: Ok(headroom) }
}

/// The increases as `GROUP+NODES`, then the reasons of the pods that are left.
fn grown(
    cpus: &str,
    change: Value,
    groups: &[scale_up::Candidate],
    daemon: Option<Value>,
    limit: usize,
) -> String {
    let pending =
        cpus.split(' ').enumerate().map(|(n, cpu)| with(pod(&format!("p{n}"), cpu, ""), change.clone()));
    let daemon = daemon.map(
        |spec| json!({"metadata": {"namespace": "n", "name": "d"}, "spec": {"template": {"spec": spec}}}),
    );
    let daemons = Vec::from_iter(daemon.map(|set| serde_json::from_value::<DaemonSet>(set).unwrap().pod()));
    let plugins = default_profile();
    let simulation = Simulation::new(&plugins, snapshot(&[]));
    let plan = scale_up::plan(simulation, pods(&Vec::from_iter(pending)), groups, &daemons, limit);
    let increases = plan.increases.iter().map(|one| format!("{}+{}", one.group, one.nodes));
    Vec::from_iter(increases.chain(plan.unschedulable_pods.into_iter().map(|(_, why)| why))).join("; ")
}

#[test]
fn pending_pods_add_the_fewest_nodes_within_the_limits() {
    for (cpus, upcoming, headroom, limit, expected) in [
        ("1", 0, 9, 9, "g+1"),
        ("1 1 3 3", 0, 9, 9, "g+2"),
        ("3 3 3", 1, 9, 9, "g+2"),
        ("2 2", 1, 9, 9, ""),
        ("5 1", 0, 9, 9, "g+1; 1 Insufficient cpu"),
        ("3 3 3", 0, 2, 9, "g+2; 1 max node group size reached"),
        ("3 3", 0, 9, 1, "g+1; 1 max total nodes in cluster reached"),
    ] {
        assert_eq!(
            grown(cpus, json!({}), &[group("g", json!({}), upcoming, headroom)], None, limit),
            expected,
            "{cpus}"
        );
    }
}

#[test]
fn a_new_node_is_judged_by_the_schedulers_filters() {
    let tainted = |key: &str| json!({"spec": {"taints": [{"key": key, "effect": "NoSchedule"}]}});
    let pinned = json!({"spec": {"nodeSelector": {"kubernetes.io/hostname": "g"}}});
    for (pod, node, expected) in [
        (apart(), json!({}), "g+2"),
        (json!({}), tainted("gpu"), "1 node(s) had untolerated taint {gpu: }"),
        (json!({}), tainted("node.kubernetes.io/disk-pressure"), "g+1"),
        (json!({}), tainted("DeletionCandidateOfClusterAutoscaler"), "g+1"),
        (pinned, json!({}), "1 node(s) didn't match Pod's node affinity/selector"),
    ] {
        let found = grown("1 1", pod, &[group("g", node, 0, 9)], None, 9);
        assert_eq!(found.split("; ").next(), Some(expected));
    }
}

#[test]
fn daemon_sets_that_would_run_on_a_new_node_take_capacity() {
    let daemon = json!({"containers": [{"name": "c", "resources": {"limits": {"cpu": "1"}}}]});
    let elsewhere = with(daemon.clone(), json!({"nodeSelector": {"disk": "ssd"}}));
    for (daemon, expected) in [(daemon, "g+2"), (elsewhere, "g+1")] {
        assert_eq!(grown("2 2", json!({}), &[group("g", json!({}), 0, 9)], Some(daemon), 9), expected);
    }
}

#[test]
fn the_group_that_needs_the_fewest_and_then_the_smallest_nodes_grows() {
    let large = |headroom| group("large", json!({"status": {"allocatable": {"cpu": "8"}}}), 0, headroom);
    let small = |headroom| scale_up::Candidate { headroom, ..group("small", json!({}), 0, 0) };
    for (cpus, groups, expected) in [
        ("3", [large(9), small(Ok(9))], "small+1"),
        ("3 3", [large(9), small(Ok(9))], "large+1"),
        ("3", [large(9), small(Err("in backoff"))], "large+1"),
        ("7 3 3", [large(1), small(Ok(9))], "small+2; large+1"),
    ] {
        assert_eq!(grown(cpus, json!({}), &groups, None, 9), expected, "{cpus}");
    }
}

/// The results on the nodes `a` and, if it is among the objects, `b`. The node `fixed` is of no group.
fn shrunk(mut objects: Vec<Value>, spare: usize) -> String {
    for name in ["a", "fixed"] {
        if objects.iter().all(|one| one["metadata"]["name"] != name) {
            objects.push(node(name));
        }
    }
    let (snapshot, args, plugins) = (snapshot(&objects), AutoscalerArgs::default(), default_profile());
    let candidates =
        snapshot.nodes.iter().filter(|node| node.name() != "fixed").map(|node| scale_down::Candidate {
            node: node.clone(),
            group: "g".to_owned(),
            options: args.defaults(),
            is_draining: false,
        });
    let rules = scale_down::DrainRules {
        args: &args,
        budgets: &cache(&objects).list(),
        volumes: &cache(&objects).list(),
    };
    let (candidates, spare) = (Vec::from_iter(candidates), [("g".to_owned(), spare)].into());
    let results = scale_down::plan(Simulation::new(&plugins, snapshot), &candidates, spare, rules);
    Vec::from_iter(results.into_iter().map(|result| result.err().unwrap_or_else(|| "unneeded".to_owned())))
        .join("; ")
}

#[test]
fn a_node_is_unneeded_if_it_is_under_used_and_its_pods_fit_elsewhere() {
    for (objects, spare, expected) in [
        (vec![], 1, "unneeded"),
        (vec![], 0, "its group is at its minimum size"),
        (vec![node("b")], 1, "unneeded; its group is at its minimum size"),
        (vec![pod("p", "1999m", "a")], 1, "unneeded"),
        (vec![pod("p", "2", "a")], 1, "it is not under-used"),
        (vec![pod("p", "1", "a"), pod("q", "3500m", "fixed")], 1, "pod default/p fits nowhere else"),
        (
            vec![with(pod("p", "1", "a"), apart()), pod("q", "1", "fixed")],
            1,
            "pod default/p fits nowhere else",
        ),
        (vec![pod("p", "1", "a"), budget(0)], 1, "a disruption budget protects pod default/p"),
        (vec![pod("p", "500m", "a"), pod("q", "500m", "a"), budget(1)], 1, "unneeded"),
    ] {
        assert_eq!(shrunk(objects, spare), expected);
    }
    let both = vec![node("b"), pod("p", "1", "a"), pod("q", "1", "b"), pod("r", "3", "fixed")];
    assert!(
        shrunk(both, 2).starts_with("unneeded; pod default/"),
        "the capacity of `fixed` is given out once"
    );
}

#[test]
fn some_pods_hold_their_node() {
    let note = |name: &str, value: &str| json!({"metadata": {"annotations": {format!("cluster-autoscaler.kubernetes.io/{name}"): value}}});
    let volume = |source: Value| json!({"spec": {"volumes": [with(json!({"name": "v"}), source)]}});
    let (bare, scratch) = (
        json!({"metadata": {"ownerReferences": []}}),
        json!({"spec": {"volumes": [{"name": "v", "emptyDir": {}}]}}),
    );
    let daemon =
        json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "name": "d", "uid": "d", "controller": true});
    for (change, expected) in [
        (bare.clone(), "has no controller"),
        (with(bare.clone(), note("safe-to-evict", "true")), "unneeded"),
        (with(bare.clone(), json!({"status": {"phase": "Succeeded"}})), "unneeded"),
        (with(bare, json!({"spec": {"priority": -11}})), "unneeded"),
        (note("safe-to-evict", "false"), "not safe to evict"),
        (scratch.clone(), "has the local volume v"),
        (with(scratch.clone(), note("safe-to-evict-local-volumes", "w,v")), "unneeded"),
        (with(scratch, json!({"metadata": {"ownerReferences": [daemon]}})), "unneeded"),
        (volume(json!({"emptyDir": {"medium": "Memory"}})), "unneeded"),
        (volume(json!({"hostPath": {"path": "/"}})), "has the local volume v"),
        (json!({"metadata": {"namespace": "kube-system"}}), "system pod"),
    ] {
        let found = shrunk(vec![with(pod("p", "1", "a"), change.clone())], 1);
        assert!(found.contains(expected), "{change}: {found}");
    }
    assert!(
        shrunk(vec![with(node("a"), note("scale-down-disabled", "true"))], 1).contains("scale-down-disabled")
    );
}

#[test]
fn a_volume_on_the_node_holds_it_and_one_in_its_zone_does_not() {
    let labels = json!({"metadata": {"labels": {"zone": "z", "lvm/node": "a", "lvm/id": "7", "rack": "r"}}});
    let fixed = with(node("fixed"), json!({"metadata": {"labels": {"rack": "r"}}}));
    for (key, value, source, expected) in [
        ("kubernetes.io/hostname", "a", "local", "it has the PersistentVolume v"),
        ("kubernetes.io/hostname", "fixed", "local", "unneeded"),
        ("lvm/node", "a", "csi", "it has the PersistentVolume v"),
        ("lvm/id", "7", "csi", "it has the PersistentVolume v"),
        ("zone", "z", "csi", "unneeded"),
        ("rack", "r", "csi", "unneeded"),
    ] {
        let term = json!({"matchExpressions": [{"key": key, "operator": "In", "values": [value]}]});
        let spec = json!({source: {}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}});
        let volume = json!({"kind": "PersistentVolume", "metadata": {"name": "v"}, "spec": spec});
        assert_eq!(
            shrunk(vec![with(node("a"), labels.clone()), fixed.clone(), volume], 1),
            expected,
            "{key}={value}"
        );
    }
}

#[test]
fn a_host_path_behind_a_claim_holds_the_node_of_its_pod() {
    let mounts = json!({"spec": {"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]}});
    let claim = json!({
        "kind": "PersistentVolumeClaim", "spec": {"volumeName": "v"}, "status": {"phase": "Bound"},
        "metadata": {"name": "c", "namespace": "default", "annotations": {"pv.kubernetes.io/bind-completed": "yes"}},
    });
    for (source, node, expected) in [
        ("hostPath", "a", "it has the PersistentVolume v"),
        ("hostPath", "fixed", "unneeded"),
        ("nfs", "a", "unneeded"),
    ] {
        let spec = json!({source: {}, "claimRef": {"namespace": "default", "name": "c"}});
        let volume = json!({"kind": "PersistentVolume", "metadata": {"name": "v"}, "spec": spec});
        assert_eq!(
            shrunk(vec![with(pod("p", "1", node), mounts.clone()), claim.clone(), volume], 1),
            expected
        );
    }
}

#[test]
fn a_new_node_has_the_csi_drivers_of_its_model_or_without_one_all() {
    api::Release::V1_37.serve();
    let csi_node = |driver: &str, count: u8| json!({"kind": "CSINode", "metadata": {"name": "g"}, "spec": {"drivers": [{"name": driver, "allocatable": {"count": count}}]}});
    let mut storage = vec![
        json!({"kind": "CSIDriver", "metadata": {"name": "csi"}, "spec": {"preventPodSchedulingIfMissing": true}}),
        json!({"kind": "StorageClass", "metadata": {"name": "sc"}, "provisioner": "csi", "volumeBindingMode": "WaitForFirstConsumer"}),
    ];
    let mut pending = Vec::new();
    for name in ["x", "y"] {
        storage.push(json!({"kind": "PersistentVolumeClaim", "metadata": {"name": name, "namespace": "default"}, "spec": {"storageClassName": "sc"}}));
        pending.push(with(
            pod(name, "1", ""),
            json!({"spec": {"volumes": [{"persistentVolumeClaim": {"claimName": name}}]}}),
        ));
    }

    for (existing, expected) in [
        (vec![], 1),
        (vec![node("g")], 0),
        (vec![node("g"), csi_node("other", 9)], 0),
        (vec![node("g"), csi_node("csi", 9)], 1),
        (vec![node("g"), csi_node("csi", 1)], 2),
    ] {
        let plugins = default_profile();
        let simulation = Simulation::new(&plugins, snapshot(&[&storage[..], &existing[..]].concat()));

        let plan = scale_up::plan(simulation, pods(&pending), &[group("g", json!({}), 0, 9)], &[], 9);

        assert_eq!(plan.increases.iter().map(|one| one.nodes).sum::<usize>(), expected, "{existing:?}");
    }
}

#[test]
fn a_starting_node_awaits_only_the_required_drivers_of_its_model() {
    api::Release::V1_37.serve();
    let csi_node = |name: &str, drivers: Value| json!({"kind": "CSINode", "metadata": {"name": name}, "spec": {"drivers": drivers}});
    let cluster = snapshot(&[
        json!({"kind": "CSIDriver", "metadata": {"name": "csi"}, "spec": {"preventPodSchedulingIfMissing": true}}),
        csi_node("model", json!([{"name": "csi"}, {"name": "optional"}])),
        csi_node("started", json!([{"name": "csi"}])),
        csi_node("starting", json!([{"name": "optional"}])),
    ]);

    let found = ["started", "starting", "bare"].map(|node| cluster.volumes.has_drivers_of(node, "model"));
    assert_eq!(found, [true, false, false]);
}
