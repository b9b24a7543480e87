//! What the hub rejects, and what a member does not let the hub do.

use anyhow::Result;
use windlass_tests::lab::{eventually, rejected};

use super::{HUB_LABEL, Hub, TEMPLATES, User, deployment, policy};

/// Repeats a server-side dry run until it is rejected, since an admission policy takes a moment to come into force.
pub(super) fn until_rejected(user: &User, verb: &str, manifest: &str, expected: &str) -> Result<()> {
    let words = format!("{verb} --dry-run=server{}", if manifest.is_empty() { "" } else { " -f -" });
    let input = if manifest.is_empty() { String::new() } else { format!("---\n{manifest}") };
    eventually(&format!("a rejection of {verb} {manifest}"), || {
        rejected(user.call("wlctl", &words, &input), &[expected])
    })
}

#[test]
fn the_hub_rejects_bad_policies_and_keeps_templates_apart() -> Result<()> {
    let (hub, [_east]) = Hub::with(["east"])?;
    let all = "resources: [{kind: Deployment}]";
    let patch = |operation: &str| {
        format!("{all}, overrides: [{{clusters: {{names: [east]}}, patch: [{operation}]}}]")
    };
    let weights =
        |strategy: &str, list: &str| format!("{all}, replicas: {{strategy: {strategy}, weights: [{list}]}}");
    for (spec, field) in [
        ("resources: []".to_owned(), "spec.resources"),
        ("resources: [{kind: ClusterRole}]".to_owned(), "spec.resources[0].kind"),
        ("resources: [{kind: Secret, namespace: kube-system}]".to_owned(), "spec.resources[0].namespace"),
        (
            format!("{all}, clusters: {{labelSelector: {{matchExpressions: [{{key: a, operator: Near}}]}}}}"),
            "spec.clusters.labelSelector.matchExpressions[0].operator",
        ),
        (
            format!("{all}, clusters: {{labelSelector: {{matchExpressions: [{{key: a, operator: In}}]}}}}"),
            "spec.clusters.labelSelector.matchExpressions[0]",
        ),
        (weights("Duplicate", "{cluster: east, weight: 1}"), "spec.replicas.weights"),
        (weights("Weighted", "{cluster: east, weight: -1}"), "spec.replicas.weights[0].weight"),
        (weights("Weighted", "{cluster: a, weight: 1}, {cluster: a, weight: 2}"), "spec.replicas.weights[1]"),
        (format!("{all}, failover: {{tolerationSeconds: -1}}"), "spec.failover.tolerationSeconds"),
        (patch("{op: replace, path: /metadata/namespace, value: kube-system}"), "spec.overrides[0].patch[0]"),
        (patch("{op: move, from: /metadata/name, path: /spec/a}"), "spec.overrides[0].patch[0]"),
        (
            patch("{op: remove, path: /metadata/labels/federation.windlass.dev~1hub}"),
            "spec.overrides[0].patch[0]",
        ),
        (patch("{op: add, path: /spec/paused}"), "spec.overrides[0].patch[0]"),
        (
            patch("{op: add, path: /spec/replicas, value: 1}") + ", replicas: {strategy: Weighted}",
            "spec.overrides",
        ),
    ] {
        rejected(hub.admin.apply(&policy("bad", &spec)), &[field]).map_err(|error| error.context(spec))?;
    }

    let label = "federation.windlass.dev/templates";
    let pod = "{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {containers: [{name: c, image: i}]}}";
    eventually("a Pod to be a template", || hub.admin.apply(pod))?;
    for (verb, manifest) in [
        ("create -n default", policy("astray", all).as_str()),
        (r#"patch pod p -p {"spec":{"schedulingGates":null}}"#, ""),
        ("create", &TEMPLATES.replace("shop", "kube-shop")),
        (&format!("label namespace default {label}=true"), ""),
        (&format!("label namespace shop {label}-"), ""),
    ] {
        until_rejected(&hub.admin, verb, manifest, "ValidatingAdmissionPolicy")?;
    }

    let controller = "-HImpersonate-User: system:serviceaccount:kube-system:federation-controller";
    let patch = [
        "-XPATCH",
        "--oauth2-bearer",
        "admin-token",
        controller,
        "-HContent-Type: application/merge-patch+json",
        "-d{}",
    ];
    let (_, response) = hub.cluster.server.curl("/api/v1/namespaces/default/status", &patch)?;
    assert!(response.to_string().contains("the status of templates only"), "{response}");

    // The controller takes Deployments in order, so it has passed the template when it has served the other.
    hub.admin.apply(&deployment("web", 1, ""))?;
    hub.admin.wlctl("-n default create deployment ordinary --image=i")?;
    hub.admin.until("-n default pods", ".items[*].metadata.labels.app", "ordinary")?;
    assert_eq!(hub.admin.field("pods", ".items[*].metadata.name")?, "p");
    rejected(
        hub.admin.call(
            "wlctl",
            "apply --wait --timeout=1s -f -",
            &format!("---\n{}", deployment("web", 1, "")),
        ),
        &["NoPolicy"],
    )
}

#[test]
fn the_hubs_token_reaches_only_the_hubs_own_objects() -> Result<()> {
    let (hub, [east]) = Hub::with(["east"])?;
    hub.admin.apply(&format!(
        "{}\n---\n{}",
        policy("all", "resources: [{kind: Deployment}]"),
        deployment("web", 1, "")
    ))?;
    east.admin.until("deployment/web", ".spec.replicas", "1")?;
    east.admin.apply(&deployment("local", 1, ""))?;
    let id = hub.admin.field("namespace/kube-system", ".metadata.uid")?;
    let token = User::new(&east.server, "hub", &hub.token("east")?)?;
    token.wlctl("annotate deployment/web a=b --dry-run=server")?;

    for words in [
        "get secrets -A",
        "get secrets -n kube-system",
        "get configmaps -n default",
        "create deployment d --image=i -n default",
        "create token other -n windlass-federation",
        "create clusterrolebinding b --clusterrole=cluster-admin --user=u",
        "run p --image=i -n default",
        "delete namespace shop",
        &format!("label namespace default {HUB_LABEL}={id}"),
        "delete node n",
    ] {
        rejected(token.wlctl(words), &["forbidden"]).map_err(|error| error.context(words.to_owned()))?;
    }
    let labelled = |kind: &str, name: &str| {
        format!("kind: {kind}, metadata: {{name: {name}, labels: {{{HUB_LABEL}: '{id}'}}}}")
    };
    let binding = |subject: &str| {
        format!(
            "{{apiVersion: rbac.authorization.k8s.io/v1, {}, subjects: [{subject}],
              roleRef: {{apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: 'windlass:federation:namespace'}}}}",
            labelled("RoleBinding", "b")
        )
    };
    for (verb, manifest) in [
        ("delete deployment local", ""),
        (&format!("label deployment local {HUB_LABEL}={id}"), ""),
        ("create", &format!("{{apiVersion: v1, {}}}", labelled("Namespace", "kube-more"))),
        ("create -n default", &binding("{kind: ServiceAccount, namespace: windlass-federation, name: hub}")),
        ("create", &binding("{kind: ServiceAccount, namespace: shop, name: app}")),
        ("create", &binding("{kind: User, name: alice}")),
    ] {
        until_rejected(&token, verb, manifest, "ValidatingAdmissionPolicy")?;
    }
    Ok(())
}
