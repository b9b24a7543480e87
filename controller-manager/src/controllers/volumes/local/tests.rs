//! The plans of the local provisioner, for the claim `c` and its volume `pvc-u` on the node `n`.

use serde_json::{Value, json};

use super::*;
use crate::tests::fixtures::{parse, with};

const PATH: &str = "created:/volumes/pvc-u";
const DELETE_IF_EMPTY: &str = "delete-if-empty:1970-01-01T00:01:40Z";
const PAST: &str = "1970-01-01T00:00:00Z";

fn node(command: Option<&str>) -> Value {
    let annotations = command.map(|command| json!({"local.windlass.dev/pvc-u": command}));
    json!({"metadata": {"name": "n", "labels": {"kubernetes.io/hostname": "host"}, "annotations": annotations}})
}

fn claim() -> Value {
    let annotations =
        json!({SELECTED_NODE: "n", "volume.kubernetes.io/storage-provisioner": "windlass.dev/local"});
    json!({
        "metadata": {"name": "c", "namespace": "ns", "uid": "u", "annotations": annotations},
        "spec": {"storageClassName": "s", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    })
}

fn bound() -> Value {
    let status = json!({"phase": "Bound", "capacity": {"storage": "1Gi"}});
    with(&with(&claim(), "spec.volumeName", json!("pvc-u")), "status", status)
}

fn class() -> Value {
    json!({"metadata": {"name": "s"}, "provisioner": "windlass.dev/local"})
}

fn volume(phase: &str) -> Value {
    let volume = volume::new(&parse(&claim()), &parse(&class()), &parse(&node(None)), "/volumes/pvc-u");
    with(&json!(volume), "status", json!({"phase": phase, "lastPhaseTransitionTime": PAST}))
}

fn deleted(object: &Value) -> Value {
    with(object, "metadata.deletionTimestamp", json!(PAST))
}

/// The steps, and the event's reason, at that second. `null` stands for an object that does not exist.
fn decide(node: &Value, volume: &Value, claim: &Value, second: i64) -> String {
    let observed = Observed {
        name: "pvc-u".to_owned(),
        node_name: "n".to_owned(),
        node: parse(node),
        volume: parse(volume),
        claim: parse(claim),
        class: parse(&class()),
        next_node: volume["spec"]["hostPath"].is_object().then(|| "m".to_owned()),
    };
    let plan = plan::plan(&observed, Timestamp::from_second(second).unwrap());
    let steps = plan.steps.iter().map(|step| match step {
        Step::Command(command) => (*command).to_owned(),
        Step::SizedCommand(command, bytes) => format!("{command}:{bytes}"),
        Step::CreateVolume(_) => "CreateVolume".to_owned(),
        step => format!("{step:?}"),
    });
    steps.chain(plan.event.map(|(_, _, reason, _)| format!("({reason})"))).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_claim_gets_a_directory_and_then_a_volume() {
    let unready =
        with(&node(Some("create")), "status.conditions", json!([{"type": "Ready", "status": "Unknown"}]));
    for (node, expected) in [
        (node(None), "create (Provisioning)"),
        (node(Some("create")), ""),
        (node(Some(PATH)), "CreateVolume (ProvisioningSucceeded)"),
        (node(Some("failed:disk full")), "Reschedule Withdraw (ProvisioningFailed)"),
        (node(Some("created:/etc")), "Reschedule Withdraw (ProvisioningFailed)"),
        (node(Some("created:/a/../pvc-u")), "Reschedule Withdraw (ProvisioningFailed)"),
        (node(Some("delete")), ""),
        (node(Some(DELETE_IF_EMPTY)), "create (Provisioning)"),
        (node(Some("deleted")), "create (Provisioning)"),
        (unready, "Reschedule (ProvisioningFailed)"),
        (Value::Null, "Reschedule (ProvisioningFailed)"),
    ] {
        assert_eq!(decide(&node, &Value::Null, &claim(), 0), expected, "{node}");
    }
    let spec = &volume("Bound")["spec"];
    let hostname = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["host"]});
    assert_eq!(
        spec["nodeAffinity"]["required"]["nodeSelectorTerms"],
        json!([{"matchExpressions": [hostname]}])
    );
    assert_eq!((&spec["claimRef"]["uid"], &spec["capacity"]["storage"]), (&json!("u"), &json!("1Gi")));
}

#[test]
fn a_claim_that_was_sent_back_to_the_scheduler_waits_without_a_warning() {
    let mut claim = claim();
    claim["metadata"]["annotations"].as_object_mut().unwrap().remove(SELECTED_NODE);
    for (mode, warns) in [("WaitForFirstConsumer", false), ("Immediate", true)] {
        let observed = Observed {
            name: "pvc-u".to_owned(),
            node_name: String::new(),
            node: None,
            volume: None,
            claim: parse(&claim),
            class: parse(&with(&class(), "volumeBindingMode", json!(mode))),
            next_node: None,
        };
        let plan = plan::plan(&observed, Timestamp::UNIX_EPOCH);
        assert_eq!(
            (plan.steps, plan.event.is_some(), plan.recheck.is_some()),
            (vec![], warns, warns),
            "{mode}"
        );
    }
}

#[test]
fn a_directory_that_its_claim_no_longer_needs_is_removed_only_if_empty() {
    let mut moved = claim();
    moved["metadata"]["annotations"][SELECTED_NODE] = json!("other");
    let mut elsewhere = volume("Bound");
    elsewhere["metadata"]["annotations"]["local.windlass.dev/node"] = json!("other");
    for (volume, claim) in [
        (Value::Null, with(&claim(), "spec.volumeMode", json!("Block"))),
        (Value::Null, with(&claim(), "spec.volumeName", json!("static"))),
        (Value::Null, moved),
        (elsewhere, bound()),
    ] {
        for (command, expected) in [
            ("create", "DeleteIfEmpty"),
            (PATH, "DeleteIfEmpty"),
            (
                DELETE_IF_EMPTY,
                if claim["spec"]["volumeMode"] == "Block" { "(ProvisioningFailed)" } else { "" },
            ),
            ("delete", "Withdraw"),
            ("failed:holds data", "Withdraw (VolumeFailedDelete)"),
            ("deleted", "Withdraw"),
        ] {
            assert_eq!(
                decide(&node(Some(command)), &volume, &claim, 0),
                expected,
                "{command} {volume} {claim}"
            );
        }
    }
}

#[test]
fn delete_if_empty_times_out_only_on_a_ready_node() {
    let withdrawn = "Withdraw (VolumeFailedDelete)";
    for claim in [Value::Null, with(&claim(), "spec.volumeName", json!("static"))] {
        for (status, since, now, expected) in [
            ("True", 0, 219, ""),
            ("True", 0, 220, withdrawn),
            ("True", 1000, 1119, ""),
            ("True", 1000, 1120, withdrawn),
            ("Unknown", 0, 9999, ""),
        ] {
            let since = Timestamp::from_second(since).unwrap().to_string();
            let conditions = json!([{"type": "Ready", "status": status, "lastTransitionTime": since}]);
            let node = with(&node(Some(DELETE_IF_EMPTY)), "status.conditions", conditions);
            assert_eq!(decide(&node, &Value::Null, &claim, now), expected, "{now} {node} {claim}");
        }
    }
}

#[test]
fn the_directory_of_a_claim_that_was_deleted_early_is_removed() {
    for claim in [Value::Null, deleted(&claim())] {
        for (command, expected) in [
            (None, ""),
            (Some("create"), "delete"),
            (Some(PATH), "delete"),
            (Some("delete"), ""),
            (Some(DELETE_IF_EMPTY), ""),
            (Some("delete-if-empty"), ""),
            (Some("failed:busy"), "delete (VolumeFailedDelete)"),
            (Some("deleted"), "Withdraw"),
        ] {
            assert_eq!(decide(&node(command), &Value::Null, &claim, 0), expected, "{command:?} {claim}");
        }
    }
}

#[test]
fn only_a_released_volume_with_the_policy_delete_loses_its_directory() {
    let (released, gone) = (volume("Released"), Value::Null);
    let retained = with(&released, "spec.persistentVolumeReclaimPolicy", json!("Retain"));
    let finalized = with(&deleted(&released), "metadata.finalizers", json!([]));
    let freed = with(&volume("Available"), "spec.claimRef", Value::Null);
    let foreign = with(&released, "metadata.annotations", json!({}));
    for (command, volume, claim, expected) in [
        (Some(PATH), &volume("Bound"), &bound(), "Withdraw"),
        (None, &volume("Bound"), &gone, ""),
        (None, &deleted(&volume("Bound")), &bound(), ""),
        (None, &released, &bound(), ""),
        (None, &released, &gone, "delete"),
        (None, &deleted(&released), &gone, "delete"),
        (Some("delete"), &released, &gone, ""),
        (Some("failed:in use"), &released, &gone, "delete (VolumeFailedDelete)"),
        (Some("deleted"), &released, &gone, "DeleteVolume"),
        (Some("deleted"), &deleted(&released), &gone, "RemoveFinalizer"),
        (Some("deleted"), &finalized, &gone, "Withdraw"),
        (None, &finalized, &gone, ""),
        (None, &retained, &gone, ""),
        (Some("delete"), &retained, &gone, "Withdraw"),
        (Some("deleted"), &retained, &gone, "Withdraw (VolumeDelete)"),
        (Some(PATH), &deleted(&retained), &gone, "Withdraw"),
        (None, &deleted(&retained), &gone, "RemoveFinalizer"),
        (None, &deleted(&freed), &gone, "RemoveFinalizer"),
        (Some(PATH), &foreign, &gone, "Withdraw"),
    ] {
        assert_eq!(decide(&node(command), volume, claim, 0), expected, "{command:?} {volume} {claim}");
    }
}

#[test]
fn a_volume_is_not_reclaimed_while_it_has_a_hold() {
    let mut held = volume("Released");
    held["metadata"]["annotations"][api::local_volume::MOVING_TO] = json!("m");

    for volume in [deleted(&held), held] {
        for (command, expected) in [(None, ""), (Some("delete"), "Withdraw"), (Some("deleted"), "Withdraw")] {
            assert_eq!(decide(&node(command), &volume, &Value::Null, 0), expected, "{command:?} {volume}");
        }
    }
}

#[test]
fn a_released_volume_outlives_its_node_by_a_minute() {
    let gone = Value::Null;
    assert_eq!(decide(&gone, &volume("Bound"), &bound(), 600), "");
    assert_eq!(decide(&gone, &volume("Released"), &gone, 59), "");
    assert_eq!(decide(&gone, &volume("Released"), &gone, 60), "DeleteVolume (VolumeFailedDelete)");
    assert_eq!(
        decide(&gone, &deleted(&volume("Released")), &gone, 0),
        "RemoveFinalizer (VolumeFailedDelete)"
    );
}

#[test]
fn expansion_is_recorded_in_the_volume_and_then_in_the_claim() {
    let grown = with(&bound(), "spec.resources.requests.storage", json!("2Gi"));
    let large = with(&volume("Bound"), "spec.capacity.storage", json!("2048Mi"));
    for (volume, claim, expected) in [
        (&volume("Bound"), &bound(), ""),
        (&volume("Bound"), &grown, "GrowVolume"),
        (&large, &grown, "GrowClaim (VolumeResizeSuccessful)"),
        (&large, &with(&grown, "status.capacity.storage", json!("2Gi")), ""),
    ] {
        assert_eq!(decide(&node(None), volume, claim, 0), expected, "{volume} {claim}");
    }
}

#[test]
fn a_sized_volume_gets_its_capacity_only_after_the_kubelet_has_expanded_it() {
    let grown = with(&bound(), "spec.resources.requests.storage", json!("2G"));
    let small = with(&volume("Bound"), "spec.local.fsType", json!("ext4"));
    let large = with(&small, "spec.capacity.storage", json!("2G"));
    for (command, volume, claim, expected) in [
        (None, &small, &bound(), ""),
        (None, &small, &grown, "grow:2000000000 (Resizing)"),
        (Some("grow:2000000000"), &small, &grown, ""),
        (Some("failed:disk full"), &small, &grown, "Withdraw (VolumeResizeFailed)"),
        (Some("grown:1500000000"), &small, &grown, "Withdraw"),
        (Some("grown:2000000000"), &small, &grown, "GrowVolume"),
        (Some("grown:2000000000"), &large, &grown, "Withdraw"),
        (None, &large, &grown, "GrowClaim (VolumeResizeSuccessful)"),
    ] {
        assert_eq!(decide(&node(command), volume, claim, 0), expected, "{command:?} {volume} {claim}");
    }
    assert_eq!(decide(&Value::Null, &small, &grown, 0), "(VolumeResizeFailed)");
}

#[test]
fn unsupported_features_are_named_in_the_error() {
    let why = |claim: &Value, class: &Value| volume::check(&parse(claim), Some(&parse(class))).unwrap_err();
    for (path, value, named) in [
        ("spec.volumeMode", json!("Block"), "Block"),
        ("spec.dataSource", json!({"kind": "PersistentVolumeClaim", "name": "a"}), "data sources"),
        ("spec.dataSourceRef", json!({"kind": "Backup", "name": "a"}), "data sources"),
        ("spec.selector", json!({}), "selector"),
        ("spec.volumeAttributesClassName", json!("gold"), "volumeAttributesClassName"),
        ("metadata.annotations", json!({}), "Immediate"),
    ] {
        assert!(why(&with(&claim(), path, value), &class()).contains(named), "{named}");
    }
    assert!(why(&claim(), &with(&class(), "parameters", json!({"type": "ssd"}))).contains("\"type\""));
    assert!(why(&claim(), &with(&class(), "parameters", json!({"enforceSize": "yes"}))).contains("\"yes\""));
    for (path, is_sized) in [("nfs", "false"), ("/", "false"), ("/a/../b", "false"), ("/nfs", "true")] {
        let parameters = json!({"sharedPath": path, "enforceSize": is_sized});
        assert!(why(&claim(), &with(&class(), "parameters", parameters)).contains("sharedPath"));
    }
    let block = with(&claim(), "spec.volumeMode", json!("Block"));
    assert_eq!(decide(&node(None), &Value::Null, &block, 0), "(ProvisioningFailed)");
}

#[test]
fn a_shared_volume_depends_on_no_one_node() {
    let class = with(&class(), "parameters", json!({"sharedPath": "/nfs/"}));
    let shared = json!(volume::new(&parse(&claim()), &parse(&class), &parse(&node(None)), "/etc/pvc-u"));
    assert_eq!(shared["spec"]["hostPath"], json!({"path": "/nfs/pvc-u", "type": "Directory"}));
    assert!(shared["spec"]["nodeAffinity"].is_null());
    let released = with(&shared, "status", json!({"phase": "Released"}));
    for (node, expected) in [
        (node(None), "delete-shared"),
        (node(Some("failed:not mounted")), r#"Withdraw Reassign("m") (VolumeFailedDelete)"#),
        (Value::Null, r#"Reassign("m")"#),
    ] {
        assert_eq!(decide(&node, &released, &Value::Null, 0), expected);
    }
}
