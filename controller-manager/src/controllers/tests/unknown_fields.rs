//! Fields of a later release reach the objects of a template, roll out, and survive updates.

use super::server::writes_with_bodies;
use super::*;

fn template() -> Value {
    let containers = json!([{"name": "c", "laterInContainer": 1}]);
    json!({"metadata": {"labels": {"app": "w"}}, "spec": {"containers": containers, "laterInPod": {"a": 1}}})
}

/// The body of the first write whose line begins with `start`.
fn body(writes: &str, start: &str) -> Value {
    let line =
        writes.lines().find(|line| line.starts_with(start)).unwrap_or_else(|| panic!("{start}: {writes}"));
    serde_json::from_str(&line[line.find('{').unwrap()..]).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_workload_passes_unknown_fields_on_and_keeps_its_own() {
    let pod = ("pods", "/spec");
    for (kind, (made, pointer)) in [
        ("Deployment", ("replicasets", "/spec/template/spec")),
        ("ReplicaSet", pod),
        ("ReplicationController", pod),
        ("StatefulSet", pod),
        ("StatefulSet", ("controllerrevisions", "/data/spec/template/spec")),
        ("DaemonSet", pod),
        ("DaemonSet", ("controllerrevisions", "/data/spec/template/spec")),
        ("Job", pod),
    ] {
        let mut owner = with(&workload(kind, json!({"replicas": 1})), "spec.template", template());
        owner["metadata"]["generation"] = json!(1);
        owner["status"] = json!({"later": true});
        if kind == "ReplicationController" {
            owner["spec"]["selector"] = json!({"app": "w"});
        }

        let controller = kind.to_lowercase();
        let writes = writes_with_bodies(&controller, &[owner, object("Node", "n", json!({}))]).await;
        assert!(!writes.contains("selfLink"), "{writes}");

        let created = body(&writes, &format!("CREATE {made}"));
        let status = body(&writes, &format!("WRITE {controller}s/w status"));
        for spec in [created.pointer(pointer).unwrap(), &status["spec"]["template"]["spec"]] {
            assert_eq!(spec["laterInPod"], json!({"a": 1}), "{kind}");
            assert_eq!(spec["containers"][0]["laterInContainer"], 1, "{kind}");
        }
        assert_eq!(status["status"]["later"], true, "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn jobs_and_claims_get_the_unknown_fields_of_their_templates() {
    let later = json!({"spec": {"later": 1}});
    let cron = json!({"metadata": {"creationTimestamp": PAST}, "spec": {"schedule": "* * * * *", "jobTemplate": later}});
    let claims = json!([{"metadata": {"name": "v"}, "spec": {"later": 1}}]);
    let set = workload("StatefulSet", json!({"replicas": 1, "volumeClaimTemplates": claims}));
    let volumes = json!([{"name": "v", "ephemeral": {"volumeClaimTemplate": later}}]);
    let entries = json!([{"name": "e", "resourceClaimTemplateName": "t"}]);
    let pod = object("Pod", "p", json!({"spec": {"volumes": volumes, "resourceClaims": entries}}));
    let template = object("ResourceClaimTemplate", "t", json!({"spec": later}));

    for (controller, objects, made) in [
        ("cronjob", vec![object("CronJob", "c", cron)], "CREATE jobs"),
        ("statefulset", vec![set], "CREATE persistentvolumeclaims"),
        ("ephemeral-volume", vec![pod.clone()], "CREATE persistentvolumeclaims"),
        ("resourceclaim", vec![pod, template], "CREATE resourceclaims"),
    ] {
        let writes = writes_with_bodies(controller, &objects).await;
        assert_eq!(body(&writes, made)["spec"]["later"], 1, "{controller}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_finalizer_is_added_without_erasing_a_field() {
    let claim = object("PersistentVolumeClaim", "c", json!({"spec": {"later": 1}}));
    let writes = writes_with_bodies("persistentvolumeclaim-protection", &[claim]).await;
    assert_eq!(body(&writes, "WRITE persistentvolumeclaims/c")["spec"]["later"], 1);
}
