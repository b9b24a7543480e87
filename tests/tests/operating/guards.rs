//! What RBAC, the node's guards and the flags of the CIS benchmark reject, on every write path.

use anyhow::{Context, Result};
use process::jwt::Token;
use serde_json::{Value, json};
use windlass_tests::lab::eventually;
use windlass_tests::server::{ApiServer, Store};

use crate::fixture::{Fixture, MAPS, NONE};

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const DEFAULT: &str = "/api/v1/namespaces/default";

/// The status of a PATCH with a media type such as `merge-patch+json`.
fn patch(server: &ApiServer, user: &str, path: &str, media: &str, body: &Value) -> Result<u16> {
    let (token, media) = (format!("{user}-token"), format!("Content-Type: application/{media}"));
    let arguments = ["-X", "PATCH", "--oauth2-bearer", &token, "-H", &media, "-d", &body.to_string()];
    Ok(server.curl(&format!("{path}?fieldManager=test"), &arguments)?.0)
}

fn bind(server: &ApiServer, user: &str, rules: Value) -> Result<()> {
    let role = json!({"metadata": {"name": user}, "rules": rules});
    let binding = json!({"metadata": {"name": user}, "subjects": [{"kind": "User", "name": user}],
        "roleRef": {"kind": "ClusterRole", "name": user}});
    server.request("admin", &format!("POST {RBAC}/clusterroles"), &role, 201)?;
    server.request("admin", &format!("POST {RBAC}/clusterrolebindings"), &binding, 201)?;
    // A read waits until the server's caches have seen the writes.
    server.request("admin", &format!("GET {MAPS}"), NONE, 200).map(drop)
}

#[test]
fn unchanged_rules_are_checked_for_escalation_too() -> Result<()> {
    let server = ApiServer::start(Store::Windlass)?;
    let groups = ["rbac.authorization.k8s.io"];
    let rules = json!([
        {"apiGroups": groups, "resources": ["*"], "verbs": ["get", "create", "update", "patch"]},
        {"apiGroups": groups, "resources": ["clusterroles"], "verbs": ["escalate"], "resourceNames": ["new"]},
    ]);
    bind(&server, "alice", rules)?;
    let labels = json!({"rbac.authorization.k8s.io/aggregate-to-view": "true"});
    for object in ["clusterroles/cluster-admin", "clusterroles/view", "clusterrolebindings/cluster-admin"] {
        let path = format!("{RBAC}/{object}");
        let mut whole = server.request("alice", &format!("GET {path}"), NONE, 200)?;
        let metadata = json!({"name": whole["metadata"]["name"], "labels": labels});
        let change = json!({"apiVersion": whole["apiVersion"], "kind": whole["kind"], "metadata": metadata});
        for media in ["merge-patch+json", "strategic-merge-patch+json", "apply-patch+yaml"] {
            assert_eq!(patch(&server, "alice", &path, media, &change)?, 403, "{object} {media}");
        }
        whole["metadata"]["labels"] = labels.clone();
        server.request("alice", &format!("PUT {path}"), &whole, 403)?;
        let finalizer = json!({"metadata": {"finalizers": ["example.com/keep"]}});
        assert_eq!(patch(&server, "alice", &path, "merge-patch+json", &finalizer)?, 200, "{object}");
        whole = server.request("alice", &format!("GET {path}"), NONE, 200)?;
        whole["metadata"]["finalizers"] = json!([]);
        server.request("alice", &format!("PUT {path}"), &whole, 200)?;
    }
    let all = json!({"metadata": {"name": "new"}, "rules": [{"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}]});
    server.request("alice", &format!("POST {RBAC}/clusterroles"), &all, 403)?;
    server.request("alice", &format!("PUT {RBAC}/clusterroles/new"), &all, 201).map(drop)
}

#[test]
fn a_default_binding_to_another_role_is_recreated() -> Result<()> {
    let server = ApiServer::start(Store::Windlass)?;
    let path = format!("{RBAC}/clusterrolebindings/system:discovery");
    server.request("admin", &format!("DELETE {path}"), NONE, 200)?;
    let other = json!({"metadata": {"name": "system:discovery"}, "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"}});
    server.request("admin", &format!("PUT {path}"), &other, 201)?;
    let restarted = server.start_replica(&[])?.ready()?;
    assert_eq!(
        restarted.request("admin", &format!("GET {path}"), NONE, 200)?["roleRef"]["name"],
        "system:discovery"
    );
    restarted.request("bob", &format!("GET {MAPS}"), NONE, 403).map(drop)
}

#[test]
fn always_allow_turns_anonymous_requests_off() -> Result<()> {
    let server = ApiServer::start_with(Store::Windlass, &["--authorization-mode=AlwaysAllow"])?;
    assert_eq!(server.curl(MAPS, &[])?.0, 401);
    Ok(())
}

#[test]
fn a_node_takes_neither_a_pod_range_nor_the_volumes_of_another() -> Result<()> {
    let server = ApiServer::start(Store::Windlass)?;
    server.request("admin", "POST /api/v1/nodes", &json!({"metadata": {"name": "n2"}}), 201)?;
    for name in ["n1", "n2"] {
        let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [name]}]});
        let volume = json!({"metadata": {"name": name, "annotations": {"local.windlass.dev/node": name}}, "spec": {
            "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1"}, "local": {"path": "/v"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}});
        server.request("admin", "POST /api/v1/persistentvolumes", &volume, 201)?;
    }
    server.request("admin", &format!("GET {MAPS}"), NONE, 200)?;
    server.request("node", "GET /api/v1/persistentvolumes/n1", NONE, 200)?;
    server.request("node", "GET /api/v1/persistentvolumes/n2", NONE, 403)?;
    server.request("node", "DELETE /api/v1/persistentvolumes/n1", NONE, 403)?;

    let range = json!({"metadata": {"name": "n1"}, "spec": {"podCIDR": "10.0.0.0/8"}});
    let hostname = json!({"metadata": {"name": "n1", "labels": {"kubernetes.io/hostname": "n2"}}});
    for node in [&range, &hostname] {
        server.request("node", "POST /api/v1/nodes", node, 403)?;
    }
    server.request("node", "POST /api/v1/nodes", &json!({"metadata": {"name": "n1"}}), 201)?;
    for (user, path, change, expected) in [
        ("node", "n1", &range, 403),
        ("node", "n1", &hostname, 403),
        ("node", "n1/status", &hostname, 403),
        ("admin", "n1", &range, 200),
        ("node", "n1", &json!({"metadata": {"labels": {"a": "b"}}}), 200),
    ] {
        let found = patch(&server, user, &format!("/api/v1/nodes/{path}"), "merge-patch+json", change)?;
        assert_eq!(found, expected, "{user} {path} {change}");
    }
    Ok(())
}

#[test]
fn a_token_is_bound_to_the_pod_that_another_server_has_just_written() -> Result<()> {
    let server = ApiServer::start(Store::Windlass)?;
    let other = server.start_replica(&[])?.ready()?;
    other.request(
        "admin",
        &format!("POST {DEFAULT}/serviceaccounts"),
        &json!({"metadata": {"name": "a"}}),
        201,
    )?;
    let create = |name: &str, node: &str| {
        let pod = json!({"metadata": {"name": name}, "spec": {
            "nodeName": node, "serviceAccountName": "a", "containers": [{"name": "c", "image": "i"}]}});
        other.request("admin", &format!("POST {DEFAULT}/pods"), &pod, 201)
    };
    let token = |user: &str, pod: &Value, expected| {
        let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": pod["metadata"]["uid"]});
        let request = json!({"spec": {"boundObjectRef": bound}});
        server.request(user, &format!("POST {DEFAULT}/serviceaccounts/a/token"), &request, expected)
    };
    // Keeps the node related to the service account.
    create("other", "n1")?;
    let first = create("p", "n1")?;
    token("admin", &first, 201)?;
    token("node", &first, 201)?;
    other.request("admin", &format!("DELETE {DEFAULT}/pods/p?gracePeriodSeconds=0"), NONE, 200)?;
    token("admin", &first, 404)?;
    token("node", &first, 404)?;
    let second = create("p", "n2")?;
    token("admin", &first, 409)?;
    token("node", &first, 403)?;
    token("node", &second, 403)?;
    token("admin", &second, 201).map(drop)
}

#[test]
fn the_flags_of_the_benchmark_take_effect() -> Result<()> {
    let fixture = Fixture::new()?;
    let configuration = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration", "plugins": [
        {"name": "PodSecurity", "configuration": {
            "apiVersion": "pod-security.admission.config.k8s.io/v1", "kind": "PodSecurityConfiguration",
            "defaults": {"enforce": "baseline"}, "exemptions": {"namespaces": ["kube-system"]}}},
        {"name": "EventRateLimit", "configuration": {
            "apiVersion": "eventratelimit.admission.k8s.io/v1alpha1", "kind": "Configuration",
            "limits": [{"type": "Namespace", "qps": 1, "burst": 1}]}},
    ]});
    let file = fixture.flag("admission-control-config-file", configuration)?;
    let flags = [
        file.as_str(),
        "--enable-admission-plugins=NodeRestriction,EventRateLimit,DenyServiceExternalIPs",
        "--anonymous-auth=false",
        "--profiling=false",
        "--service-account-lookup=true",
        "--service-account-extend-token-expiration=false",
        "--tls-min-version=VersionTLS13",
    ];
    let server = ApiServer::start_with(Store::Windlass, &flags)?;
    assert_eq!(server.curl("/version", &[])?.0, 401);
    assert!(server.curl("/version", &["--tls-max", "1.2"]).is_err());
    server.request("admin", "GET /debug/pprof/", NONE, 404)?;

    for (namespace, host_pid, expected) in
        [("default", true, 403), ("kube-system", true, 201), ("default", false, 201)]
    {
        let path = format!("/api/v1/namespaces/{namespace}");
        server.request(
            "admin",
            &format!("POST {path}/serviceaccounts"),
            &json!({"metadata": {"name": format!("a{expected}")}}),
            201,
        )?;
        let pod = json!({"metadata": {"name": "p"}, "spec": {
            "hostPID": host_pid, "serviceAccountName": format!("a{expected}"), "containers": [{"name": "c", "image": "i"}]}});
        server.request("admin", &format!("POST {path}/pods"), &pod, expected)?;
    }
    let request = json!({"spec": {"expirationSeconds": 3607, "boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": "p"}}});
    let issued =
        server.request("admin", &format!("POST {DEFAULT}/serviceaccounts/a201/token"), &request, 201)?;
    let token = Token::parse(issued["status"]["token"].as_str().context("no token was issued")?)?;
    assert_eq!(token.claims()["exp"].as_i64(), token.claims()["iat"].as_i64().map(|start| start + 3607));

    let service =
        json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}], "externalIPs": ["192.0.2.1"]}});
    server.request("admin", &format!("POST {DEFAULT}/services"), &service, 403)?;
    let event = json!({"metadata": {"generateName": "e"}, "involvedObject": {"namespace": "default"}});
    let create = |expected| server.request("admin", &format!("POST {DEFAULT}/events"), &event, expected);
    create(201)?;
    eventually("the limit", || create(429)).map(drop)
}
