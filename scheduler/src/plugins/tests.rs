//! The plugins about volumes together: for each node, why a pod does not fit.

use api::Release;
use serde_json::{Value, json};

use super::default_profile;
use super::volumes::VolumeBinding;
use crate::framework::{Plugin, ScheduleResult, schedule_pod};
use crate::node::{NodeInfo, PodInfo};
use crate::preemption::{Preemption, plan};
use crate::profile::Profile;
use crate::tests::{node, pod_with, reasons, snapshot_with};

const NO_VOLUME: &str = "node(s) didn't find available persistent volumes to bind";

fn using(name: &str, claims: &[&str]) -> PodInfo {
    let volumes: Vec<_> =
        claims.iter().map(|claim| json!({"persistentVolumeClaim": {"claimName": claim}})).collect();
    pod_with(name, json!({}), json!({"volumes": volumes}))
}

fn zones() -> [NodeInfo; 2] {
    ["a", "b"].map(|name| node(name, json!({"labels": {"topology.kubernetes.io/zone": name}})))
}

fn class(provisioner: &str) -> Value {
    json!({"kind": "StorageClass", "metadata": {"name": "sc"}, "provisioner": provisioner, "volumeBindingMode": "WaitForFirstConsumer"})
}

fn unbound(name: &str) -> Value {
    json!({"kind": "PersistentVolumeClaim", "metadata": {"name": name, "namespace": "default"},
        "spec": {"storageClassName": "sc", "resources": {"requests": {"storage": "2Gi"}}}})
}

/// A claim and its volume, both of this name.
fn bound(name: &str) -> [Value; 2] {
    let mut claim = unbound(name);
    claim["metadata"]["annotations"] = json!({"pv.kubernetes.io/bind-completed": "yes"});
    claim["spec"]["volumeName"] = name.into();
    let spec = json!({"csi": {"driver": "csi", "volumeHandle": name}, "claimRef": {"namespace": "default", "name": name}});
    [claim, json!({"kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec})]
}

#[test]
fn a_free_volume_goes_to_the_smallest_then_the_first_claim_of_its_attributes_class() {
    let free = json!({"kind": "PersistentVolume", "metadata": {"name": "v"},
        "spec": {"capacity": {"storage": "2Gi"}, "storageClassName": "sc"}});
    let mut small = unbound("small");
    small["spec"]["resources"]["requests"]["storage"] = json!("1Gi");
    let mut fast = unbound("fast");
    fast["spec"]["volumeAttributesClassName"] = json!("fast");
    let cluster = snapshot_with(zones(), &[class("csi"), free, unbound("a"), unbound("z"), small, fast]);

    for (claims, expected) in
        [(["a", "z"], "a"), (["z", "a"], "z"), (["a", "small"], "small"), (["fast", "z"], "z")]
    {
        let reservations =
            super::volumes::reserve(&using("p", &claims), &cluster, &cluster.nodes[0]).unwrap();
        let matched = reservations.iter().find(|reservation| reservation.volume.is_some()).unwrap();
        assert_eq!(matched.claim.metadata.name.as_deref(), Some(expected), "{claims:?}");
    }
}

#[test]
fn a_waiting_claim_goes_where_a_volume_is_free_or_can_be_made() {
    let on_b = json!({"nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["b"]}]}]});
    let free = json!({"kind": "PersistentVolume", "metadata": {"name": "v"},
        "spec": {"capacity": {"storage": "2Gi"}, "storageClassName": "sc", "nodeAffinity": {"required": on_b}}});
    let mut set_aside = free.clone();
    set_aside["spec"]["claimRef"] = json!({"namespace": "default", "name": "c"});
    let mut in_a = class("csi");
    in_a["allowedTopologies"] =
        json!([{"matchLabelExpressions": [{"key": "topology.kubernetes.io/zone", "values": ["a"]}]}]);
    let mut started_at = unbound("c");
    started_at["metadata"]["annotations"] = json!({api::volume::SELECTED_NODE: "a"});
    for (objects, expected) in [
        (vec![unbound("c"), class(api::volume::NO_PROVISIONER), free.clone()], [NO_VOLUME, ""]),
        (vec![unbound("c"), class("csi"), free.clone()], ["", ""]),
        (vec![unbound("c"), class("csi"), set_aside], [NO_VOLUME, ""]),
        (vec![unbound("c"), in_a], ["", NO_VOLUME]),
        (vec![started_at, class("csi"), free], ["", NO_VOLUME]),
    ] {
        assert_eq!(reasons(&using("p", &["c"]), &snapshot_with(zones(), &objects)), expected, "{objects:?}");
    }
}

#[test]
fn a_claim_that_is_missing_or_lost_is_named() {
    let [mut lost, _] = bound("lost");
    lost["status"] = json!({"phase": "Lost"});
    let ephemeral = pod_with("p", json!({}), json!({"volumes": [{"name": "v", "ephemeral": {}}]}));
    let cluster = snapshot_with(zones(), &[lost]);
    for (pod, expected) in [
        (using("p", &["c"]), r#"persistentvolumeclaim "c" not found"#),
        (ephemeral, r#"waiting for ephemeral volume controller to create the persistentvolumeclaim "p-v""#),
        (
            using("p", &["lost"]),
            r#"persistentvolumeclaim "lost" bound to non-existent persistentvolume "lost""#,
        ),
    ] {
        assert_eq!(reasons(&pod, &cluster)[0], expected);
    }
}

#[test]
fn a_new_volume_needs_capacity_if_its_driver_publishes_capacity() {
    const FULL: &str = "node(s) did not have enough free storage";
    let in_a = json!({"matchLabels": {"topology.kubernetes.io/zone": "a"}});
    let in_b = json!({"matchExpressions": [{"key": "topology.kubernetes.io/zone", "operator": "In", "values": ["b"]}]});
    for (publishes, name, topology, capacity, maximum, expected) in [
        (false, "sc", &in_a, "1Gi", None, ["", ""]),
        (true, "sc", &in_a, "1Gi", None, [FULL, FULL]),
        (true, "sc", &in_a, "2Gi", None, ["", FULL]),
        (true, "sc", &in_b, "2Gi", None, [FULL, ""]),
        (true, "sc", &in_a, "9Gi", Some("1Gi"), [FULL, FULL]),
        (true, "other", &in_a, "9Gi", None, [FULL, FULL]),
        (true, "sc", &json!({}), "9Gi", None, ["", ""]),
        (true, "sc", &Value::Null, "9Gi", None, [FULL, FULL]),
    ] {
        let driver =
            json!({"kind": "CSIDriver", "metadata": {"name": "csi"}, "spec": {"storageCapacity": publishes}});
        let segment = json!({"kind": "CSIStorageCapacity", "metadata": {"name": "s"}, "storageClassName": name,
            "nodeTopology": topology, "capacity": capacity, "maximumVolumeSize": maximum});
        let cluster = snapshot_with(zones(), &[unbound("c"), class("csi"), driver, segment.clone()]);
        assert_eq!(reasons(&using("p", &["c"]), &cluster), expected, "{segment}");
    }
}

#[test]
fn a_node_takes_no_more_volumes_than_its_driver_allows() {
    for (limit, present, attached, wanted, fits) in [
        (2, &["x"][..], None, &["y"][..], true),
        (2, &["x"], None, &["y", "z"], false),
        (1, &["x"], None, &["x"], true),
        (1, &["x"], None, &["new"], false),
        (1, &["new"], None, &["x"], false),
        (1, &[], Some("x"), &["y"], false),
        (1, &[], Some("x"), &["x"], true),
        (2, &["x"], Some("x"), &["y"], true),
    ] {
        let drivers = json!([{"name": "other", "allocatable": {"count": 0}}, {"name": "csi", "allocatable": {"count": limit}}]);
        let mut objects = ["x", "y", "z"].map(bound).concat();
        objects.extend([class("csi"), unbound("new")]);
        objects.push(json!({"kind": "CSINode", "metadata": {"name": "a"}, "spec": {"drivers": drivers}}));
        objects.push(json!({"kind": "VolumeAttachment", "metadata": {"name": "v"},
            "spec": {"nodeName": "a", "source": {"persistentVolumeName": attached}}}));
        let mut nodes = zones();
        nodes[0].add(using("other", present).into());
        let expected = [if fits { "" } else { "node(s) exceed max volume count" }, ""];
        let found = reasons(&using("p", wanted), &snapshot_with(nodes, &objects));
        assert_eq!(found, expected, "{limit} {present:?} {attached:?} {wanted:?}");
    }
}

#[test]
fn from_1_37_a_driver_can_keep_pods_off_the_nodes_that_lack_it() {
    const MISSING: &str = "csi CSI driver is not installed on the node";
    for (release, opts_in, on_b, expected) in [
        (Release::V1_36, true, None, ""),
        (Release::V1_37, false, None, ""),
        (Release::V1_37, true, None, MISSING),
        (Release::V1_37, true, Some("other"), MISSING),
        (Release::V1_37, true, Some("csi"), ""),
    ] {
        release.serve();
        let csi_node = |node: &str, driver: &str| json!({"kind": "CSINode", "metadata": {"name": node}, "spec": {"drivers": [{"name": driver}]}});
        let driver = json!({"kind": "CSIDriver", "metadata": {"name": "csi"}, "spec": {"preventPodSchedulingIfMissing": opts_in}});
        let mut objects =
            [bound("bound"), [class("csi"), unbound("new")], [driver, csi_node("a", "csi")]].concat();
        objects.extend(on_b.map(|driver| csi_node("b", driver)));

        for claim in ["bound", "new"] {
            let found = reasons(&using("p", &[claim]), &snapshot_with(zones(), &objects));
            assert_eq!(found, ["", expected], "{release} {opts_in} {on_b:?} {claim}");
        }
    }
}

#[test]
fn from_1_37_nodes_are_scored_by_the_storage_that_new_claims_leave() {
    let driver = json!({"kind": "CSIDriver", "metadata": {"name": "csi"}, "spec": {"storageCapacity": true}});
    let segment = |zone: &str, capacity: &str| {
        json!({"kind": "CSIStorageCapacity", "metadata": {"name": zone}, "storageClassName": "sc",
            "nodeTopology": {"matchLabels": {"topology.kubernetes.io/zone": zone}}, "capacity": capacity})
    };
    let published = vec![driver, segment("a", "4Gi"), segment("b", "20Gi")];
    let free = json!({"kind": "PersistentVolume", "metadata": {"name": "v"},
        "spec": {"capacity": {"storage": "8Gi"}, "storageClassName": "sc"}});
    let packing = Profile { storage_shape: vec![(0, 0), (100, 10)], ..Profile::default() };
    let spreading = Profile::default();

    // Each claim requests 2Gi.
    for (release, profile, storage, claims, expected) in [
        (Release::V1_36, &spreading, published.clone(), &["x"][..], None),
        (Release::V1_37, &spreading, published.clone(), &["x"], Some([50, 90])),
        (Release::V1_37, &spreading, published.clone(), &["x", "y"], Some([0, 80])),
        (Release::V1_37, &packing, published.clone(), &["x"], Some([50, 10])),
        (Release::V1_37, &spreading, [published, vec![free]].concat(), &["x", "y"], Some([75, 75])),
        (Release::V1_37, &spreading, Vec::new(), &["x"], Some([0, 0])),
    ] {
        release.serve();
        let cluster =
            snapshot_with(zones(), &[storage, vec![class("csi"), unbound("x"), unbound("y")]].concat());
        let pod = using("p", claims);
        let plugin = VolumeBinding::new(profile);

        let scorer = plugin.pre_filter(&pod, &cluster).unwrap().scorer;
        let scores = scorer.map(|scorer| [0, 1].map(|node| (scorer.score)(&cluster.nodes[node])));
        assert_eq!(scores, expected, "{release} {claims:?}");
    }
}

#[test]
fn a_volume_with_zone_labels_stays_in_its_zones() {
    const OUTSIDE: &str = "node(s) had no available volume zone";
    for (label, value, expected) in [
        ("topology.kubernetes.io/zone", "b", [OUTSIDE, "", ""]),
        ("topology.kubernetes.io/zone", "a__b", ["", "", ""]),
        ("failure-domain.beta.kubernetes.io/zone", "a", ["", OUTSIDE, ""]),
        ("topology.kubernetes.io/region", "a", [OUTSIDE, OUTSIDE, ""]),
    ] {
        let mut objects = bound("c");
        objects[1]["metadata"]["labels"] = json!({label: value});
        let nodes = zones().into_iter().chain([node("unlabelled", json!({}))]);
        assert_eq!(
            reasons(&using("p", &["c"]), &snapshot_with(nodes, &objects)),
            expected,
            "{label} {value}"
        );
    }
}

#[test]
fn two_pods_of_a_node_share_a_disk_only_to_read_it() {
    let disk = |kind: &str, name: &str, read_only: bool| json!({"volumes": [{kind: {"pdName": name, "volumeID": name, "iqn": name, "image": name, "monitors": ["m"], "readOnly": read_only}}]});
    for (kind, readers_share) in
        [("gcePersistentDisk", true), ("awsElasticBlockStore", false), ("iscsi", true), ("rbd", true)]
    {
        for (name, read_only, fits) in
            [("other", false, true), ("same", false, false), ("same", true, readers_share)]
        {
            let mut nodes = zones();
            nodes[0].add(pod_with("first", json!({}), disk(kind, "same", true)).into());
            let found =
                reasons(&pod_with("p", json!({}), disk(kind, name, read_only)), &snapshot_with(nodes, &[]));
            assert_eq!(
                found,
                [if fits { "" } else { "node(s) had no available disk" }, ""],
                "{kind} {name} {read_only}"
            );
        }
    }
}

#[test]
fn only_the_user_of_a_read_write_once_pod_claim_is_preempted_for_it() {
    let mut objects = bound("c");
    objects[0]["spec"]["accessModes"] = json!(["ReadWriteOncePod"]);
    let mut nodes = zones();
    nodes[0].add(using("far", &[]).into());
    nodes[1].add(using("near", &[]).into());
    nodes[1].add(using("user", &["c"]).into());
    let (plugins, cluster) = (default_profile(), snapshot_with(nodes, &objects));
    let mut pod = using("p", &["c"]);
    pod.priority = 1;
    let ScheduleResult::Unschedulable(diagnosis) = schedule_pod(&plugins, &pod, &cluster) else {
        panic!("it fits")
    };
    assert!(
        diagnosis
            .message()
            .contains("2 node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod")
    );
    let Preemption::Remove { node, victims } = plan(&plugins, &pod, &cluster, &diagnosis, &[]) else {
        panic!()
    };
    let victims: Vec<_> = victims.iter().map(|victim| victim.key.name.as_str()).collect();
    assert_eq!((node.as_str(), victims), ("b", vec!["user"]));
}
