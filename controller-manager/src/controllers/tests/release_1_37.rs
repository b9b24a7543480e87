//! The controllers and gates of Kubernetes 1.37.

use api::Release;

use super::server::{requests, writes_without};
use super::*;

/// A pod that has the device `gpu` through an extended resource, its claim, and a rule with this effect.
fn tainted_device(effect: &str) -> [Value; 3] {
    let extended = json!({"resourceClaimName": "c", "requestMappings": []});
    let pod = with(&pod("p", "Job"), "status.extendedResourceClaimStatus", extended);
    let status = json!({
        "allocation": {"devices": {"results": [{"driver": "d", "pool": "p", "device": "gpu"}]}},
        "reservedFor": [{"resource": "pods", "name": "p", "uid": "p"}],
    });
    let taint = json!({"key": "k", "effect": effect, "timeAdded": PAST});
    let rule = json!({"spec": {"deviceSelector": {"driver": "d"}, "taint": taint}});
    [pod, object("ResourceClaim", "c", json!({"status": status})), object("DeviceTaintRule", "r", rule)]
}

#[tokio::test(start_paused = true)]
async fn no_new_kind_is_read_at_1_36() {
    let requests = requests("*", &[]).await;
    for resource in
        ["clustertrustbundles", "devicetaintrules", "podcertificaterequests", "storageversionmigrations"]
    {
        assert!(!requests.contains(resource), "{requests}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_unserved_new_kind_blocks_nothing() {
    Release::V1_37.serve();
    let [pod, claim, rule] = tainted_device("NoExecute");
    let devices = json!([{"name": "gpu", "taints": [rule["spec"]["taint"]]}]);
    let slice = json!({"spec": {"driver": "d", "pool": {"name": "p"}, "devices": devices}});
    let objects = [pod, claim, object("ResourceSlice", "s", slice)];

    for resource in ["devicetaintrules", "podcertificaterequests", "storageversionmigrations"] {
        let writes = writes_without(resource, 1000, &objects).await;
        assert!(writes.contains("DeletionByDeviceTaintManager"), "{resource}: {writes}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_rule_evicts_only_while_it_exists_with_no_execute() {
    Release::V1_37.serve();
    let cached = tainted_device("NoExecute");
    for live in [json!(cached[..2]), json!(tainted_device("None"))] {
        guarded("device-taint-eviction", "DELETE pods/p", json!(cached), live).await;
    }

    let writes = writes("device-taint-eviction", &cached, &cached).await;
    assert!(writes.contains(r#""message":"1 pod evicted since starting the controller.""#), "{writes}");
}

#[tokio::test(start_paused = true)]
async fn a_rule_without_effect_reports_what_it_would_evict() {
    Release::V1_37.serve();
    let slice = |name: &str, generation: i64| {
        let pool = json!({"name": "p", "generation": generation});
        object(
            "ResourceSlice",
            name,
            json!({"spec": {"driver": "d", "pool": pool, "devices": [{"name": name}]}}),
        )
    };
    let objects = [&tainted_device("None")[..], &[slice("a", 1), slice("b", 2), slice("c", 2)]].concat();

    let writes = writes("device-taint-eviction", &objects, &objects).await;
    let message = "2 published devices selected. 1 allocated device selected. 1 pod would be evicted in 1 namespace if \
        the effect was NoExecute. This information will not be updated again. Recreate the DeviceTaintRule to trigger \
        an update.";
    assert!(writes.contains(message) && !writes.contains("DELETE"), "{writes}");
}

#[tokio::test(start_paused = true)]
async fn only_old_pod_certificate_requests_are_deleted() {
    Release::V1_37.serve();
    let request = |name: &str, minutes: i64| {
        let created = jiff::Timestamp::now() - jiff::SignedDuration::from_mins(minutes);
        object("PodCertificateRequest", name, json!({"metadata": {"creationTimestamp": created.to_string()}}))
    };
    let objects = [request("old", 16), request("new", 14)];

    let writes = writes("podcertificaterequest-cleaner", &objects, &objects).await;
    assert!(writes.contains("DELETE podcertificaterequests/old") && !writes.contains("/new"), "{writes}");
}

#[tokio::test(start_paused = true)]
async fn the_ca_bundle_replaces_the_other_bundles_of_its_signer() {
    Release::V1_37.serve();
    let ca = rcgen::generate_simple_self_signed(Vec::<String>::new()).unwrap().cert.pem();
    let file = std::env::temp_dir().join(format!("windlass-trust-bundle-{}.crt", std::process::id()));
    std::fs::write(&file, ca).unwrap();
    let flag = format!("--root-ca-file={}", file.display());

    let bundle = |name: &str, signer: &str| {
        object("ClusterTrustBundle", name, json!({"spec": {"signerName": signer}}))
    };
    let objects =
        [bundle("old", "kubernetes.io/kube-apiserver-serving"), bundle("other", "example.com/other")];
    let controller = "kube-apiserver-serving-clustertrustbundle-publisher";
    let first = writes_with(controller, &[&flag], 5, &[], &[]).await;
    let writes = writes_with(controller, &[&flag], 5, &objects, &objects).await;
    std::fs::remove_file(file).unwrap();

    assert!(first.starts_with("CREATE clustertrustbundles"), "{first}");
    assert!(writes.starts_with("CREATE clustertrustbundles"), "{writes}");
    assert!(writes.contains("DELETE clustertrustbundles/old") && !writes.contains("/other"), "{writes}");
}

#[tokio::test(start_paused = true)]
async fn autoscalers_and_claims_get_their_new_status_only_at_1_37() {
    let reference = json!({"apiVersion": "v1", "kind": "ReplicationController", "name": "w"});
    let autoscaler =
        json!({"metadata": {"generation": 3}, "spec": {"scaleTargetRef": reference, "maxReplicas": 2}});
    let objects = [
        object("HorizontalPodAutoscaler", "h", autoscaler),
        object("PersistentVolumeClaim", "c", json!({"status": {"phase": "Bound"}})),
    ];

    for release in [Release::V1_36, Release::V1_37] {
        release.serve();
        for (controller, field) in [
            ("horizontal-pod-autoscaler", r#""observedGeneration":3"#),
            ("persistentvolumeclaim-protection", "NoPodsUsingPVC"),
        ] {
            let writes = writes_with(controller, &[], 1, &objects, &objects).await;
            assert_eq!(writes.contains(field), release == Release::V1_37, "{writes}");
        }
    }
}
