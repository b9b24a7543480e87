//! The admission plugins that are off by default.

use anyhow::Result;
use serde_json::{Value, json};
use windlass_tests::lab::eventually;
use windlass_tests::server::{ApiServer, Store};

use crate::fixture::{Fixture, MAPS, NONE, PODS, assert_contains, named, pod};

const ENABLED: &str = "--enable-admission-plugins=PodNodeSelector,PodTolerationRestriction,ImagePolicyWebhook,\
    OwnerReferencesPermissionEnforcement,NamespaceAutoProvision,NamespaceExists,AlwaysAdmit";
const DISABLED: &str =
    "--disable-admission-plugins=ServiceAccount,DefaultTolerationSeconds,NamespaceLifecycle";

#[test]
fn optional_plugins_follow_their_configuration() -> Result<()> {
    let fixture = Fixture::new()?;
    fixture.webhook("images", |spec| match spec["containers"][1]["image"].as_str() {
        Some("unknown") => json!({"allowed": "malformed"}),
        init_image => json!({"allowed": init_image.is_none(), "reason": "unsigned"}),
    })?;
    let plugins = json!([
        {"name": "PodNodeSelector", "configuration": {"podNodeSelectorPluginConfig":
            {"clusterDefaultNodeSelector": "pool=shared", "default": "pool=shared, disk=ssd"}}},
        {"name": "PodTolerationRestriction", "configuration": {"kind": "Configuration",
            "apiVersion": "podtolerationrestriction.admission.k8s.io/v1alpha1",
            "default": [{"key": "spot", "value": ""}], "whitelist": [{"key": "spot", "operator": "Exists"}]}},
        {"name": "ImagePolicyWebhook", "configuration":
            {"imagePolicy": {"kubeConfigFile": fixture.path("images"), "defaultAllow": true}}},
    ]);
    let file = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration", "plugins": plugins});
    let file = fixture.flag("admission-control-config-file", file)?;
    let server = ApiServer::start_with(Store::Windlass, &[&file, ENABLED, DISABLED])?;
    check_cluster_settings(&server)?;
    check_namespaces(&server)?;
    check_owner_references(&server)
}

fn check_cluster_settings(server: &ApiServer) -> Result<()> {
    let create = |field: &str, value: Value, status| {
        let mut pod = pod("a");
        pod["spec"][field] = value;
        server.request("admin", &format!("POST {PODS}"), &pod, status)
    };
    for (field, value, status, message) in [
        ("nodeSelector", json!({"pool": "gpu"}), 403, "conflicts with its namespace node label selector"),
        ("nodeSelector", json!({"disk": "hdd"}), 403, "conflict with its namespace whitelist"),
        ("tolerations", json!([{"operator": "Exists"}]), 500, "conflict with its cluster whitelist"),
        ("initContainers", json!([{"name": "b", "image": "b"}]), 403, "denied one or more images: unsigned"),
    ] {
        assert_contains(create(field, value, status)?, message);
    }
    let created = create("initContainers", json!([{"name": "b", "image": "unknown"}]), 201)?;
    assert_eq!(created["spec"]["nodeSelector"], json!({"pool": "shared"}));
    assert_eq!(created["spec"]["tolerations"], json!([{"key": "spot"}]));
    assert_eq!(created["metadata"]["annotations"]["alpha.image-policy.k8s.io/failed-open"], "true");
    Ok(())
}

fn check_namespaces(server: &ApiServer) -> Result<()> {
    let namespace = json!({"metadata": {"name": "ml", "annotations": {
        "scheduler.alpha.kubernetes.io/node-selector": "pool=gpu",
        "scheduler.alpha.kubernetes.io/defaultTolerations": r#"[{"key": "gpu"}]"#,
        "scheduler.alpha.kubernetes.io/tolerationsWhitelist": ""}}});
    server.request("admin", "POST /api/v1/namespaces", &namespace, 201)?;
    let mut burstable = pod("a");
    burstable["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "1"}});
    let created = server.request("admin", "POST /api/v1/namespaces/ml/pods", &burstable, 201)?;
    let pressure =
        json!({"key": "node.kubernetes.io/memory-pressure", "operator": "Exists", "effect": "NoSchedule"});
    assert_eq!(created["spec"]["nodeSelector"], json!({"pool": "gpu"}));
    assert_eq!(created["spec"]["tolerations"], json!([{"key": "gpu"}, pressure]));
    assert_eq!(created["metadata"]["annotations"], Value::Null);

    server.request("admin", "POST /api/v1/namespaces/new/configmaps?dryRun=All", &named("a"), 404)?;
    server.request("admin", "POST /api/v1/namespaces/new/configmaps", &named("a"), 201)?;
    server.request("admin", "GET /api/v1/namespaces/new", NONE, 200).map(drop)
}

fn check_owner_references(server: &ApiServer) -> Result<()> {
    let rbac = "POST /apis/rbac.authorization.k8s.io/v1/namespaces/default";
    let role = json!({"metadata": {"name": "a"}, "rules": [
        {"apiGroups": [""], "resources": ["configmaps"], "verbs": ["create", "update"]},
        {"apiGroups": [""], "resources": ["pods/finalizers"], "resourceNames": ["mine"], "verbs": ["update"]}]});
    let binding = json!({"metadata": {"name": "a"}, "roleRef": {"kind": "Role", "name": "a"},
        "subjects": [{"kind": "User", "name": "alice"}]});
    server.request("admin", &format!("{rbac}/roles"), &role, 201)?;
    server.request("admin", &format!("{rbac}/rolebindings"), &binding, 201)?;
    let owned = |kind: &str, name: &str| {
        let owner =
            json!({"apiVersion": "v1", "kind": kind, "name": name, "uid": name, "blockOwnerDeletion": true});
        json!({"metadata": {"name": "a", "ownerReferences": [owner]}})
    };
    let (create, update) = (format!("POST {MAPS}"), format!("PUT {MAPS}/a"));
    eventually("the role", || server.request("alice", &create, &owned("Pod", "mine"), 201))?;
    server.request("alice", &update, &owned("Pod", "mine"), 200)?;
    for (request, object, message) in [
        (&create, owned("Pod", "other"), "a resource you can't set finalizers on"),
        (&create, owned("Widget", "mine"), "cannot find RESTMapping for APIVersion v1 Kind Widget"),
        (&update, named("a"), "cannot set an ownerRef on a resource you can't delete"),
    ] {
        assert_contains(server.request("alice", request, &object, 403)?, message);
    }
    Ok(())
}
