//! Roles and custom resources, which a member's administrator has to grant.

use anyhow::Result;
use windlass_tests::lab::{eventually, rejected};

use super::{Hub, User, crd, deployment, policy};

#[test]
fn any_kind_is_placed_within_the_members_grants() -> Result<()> {
    let (hub, [east]) = Hub::with(["east"])?;
    let join = |flags: &str| hub.federation(&format!("join east {} {flags}", east.flag()));
    let until_reported =
        |part| hub.admin.until_contains("placements", ".items[*].status.clusters[*].message", part);
    hub.admin.apply(&policy(
        "all",
        "resources: [{kind: Widget}, {kind: '*', group: rbac.authorization.k8s.io}]",
    ))?;
    hub.admin.until_event("all", "no namespaced kind Widget")?;
    for cluster in [&hub.admin, &east.admin] {
        cluster.apply(&crd("Widget", "widgets", "example.com"))?;
    }
    for words in [
        "configmap forgotten",
        "role app:reader --verb=get --resource=configmaps",
        "role greedy --verb=create --resource=pods/exec",
        "rolebinding reader --role=app:reader --serviceaccount=shop:app",
        "rolebinding person --role=app:reader --user=alice",
    ] {
        hub.admin.wlctl(&format!("create {words}"))?;
    }
    hub.admin.apply(&deployment("web", 1, "").replace("Deployment", "ReplicaSet"))?;
    let widget = |name: &str| {
        format!("{{apiVersion: example.com/v1beta1, kind: Widget, metadata: {{name: {name}}}, size: 1}}")
    };
    eventually("the CRD", || hub.admin.apply(&[widget("a"), widget("b"), widget("c")].join("\n---\n")))?;
    hub.admin.wlctl(r#"patch widget/a --type=merge -p {"size":2}"#)?;
    until_reported("--grant widgets.example.com")?;
    hub.admin.until_event("forgotten", "no PlacementPolicy selects it")?;
    hub.admin.until_event("c", "--grant widgets.example.com")?;
    hub.admin.wlctl("delete widget/c")?;
    hub.admin.until_event("c", "if east has a copy, it stays")?;

    rejected(join("--grant=nodes"), &["no namespaced resource"])?;
    hub.admin.apply(&deployment("web", 1, ""))?;
    hub.admin.until("deployment/web", r".metadata.annotations.deployment\.kubernetes\.io/revision", "1")?;
    assert_eq!(hub.admin.field("replicaset/web", ".metadata.ownerReferences")?, "");
    join("--grant=widgets")?;
    join("--grant=roles,rolebindings")?;
    let app = "--as=system:serviceaccount:shop:app";
    eventually("the Role to be in force", || east.admin.wlctl(&format!("auth can-i get configmaps {app}")))?;
    until_reported("not currently held")?;
    until_reported("only to ServiceAccounts")?;
    east.admin.until("widgets", ".items[*].size", "2 1")?;
    east.admin.wlctl(
        r#"patch widget/a --subresource=status --type=merge -p {"status":{"observedGeneration":1}}"#,
    )?;
    hub.admin.until("widget/a", ".status.observedGeneration", "2")?;
    east.admin.apply(&widget("local"))?;
    let token = User::new(&east.server, "hub", &hub.token("east")?)?;
    rejected(token.wlctl("delete widget/local"), &["ValidatingAdmissionPolicy"])?;

    hub.admin.wlctl("delete widget/a role/app:reader rolebinding/reader")?;
    east.admin.until_gone("widget/a role/app:reader rolebinding/reader")?;
    hub.admin.until_contains("member/east", ".status.collections", "shop/Widget.example.com")?;
    assert!(!join("--revoke=widgets")?.contains("widgets"));
    hub.federation(&format!("leave east {} --delete-workloads", east.flag()))?;
    assert_eq!(east.admin.field("widgets", ".items[*].metadata.name")?, "local");
    Ok(())
}
