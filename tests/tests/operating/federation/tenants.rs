//! What the users of a template namespace cannot do to its members, or read in its statuses.

use anyhow::Result;
use windlass_tests::lab::eventually;

use super::guards::until_rejected;
use super::{Hub, deployment, policy};

const MESSAGES: &str = ".status.clusters[*].message";
const ALLOW_OVERRIDES: &str = "federation.windlass.dev/allow-overrides=true";

#[test]
fn no_policy_or_role_lifts_a_quota() -> Result<()> {
    let (hub, [east, west]) = Hub::with(["east", "west"])?;
    let grant = "--grant=resourcequotas,roles";
    // These members run no quota controller.
    let count = r#"patch quota/budget --subresource=status -p {"status":{"hard":{"pods":"9"}}}"#;
    hub.federation(&format!("join east {} {grant}", east.flag()))?;
    hub.admin.wlctl("create quota budget --hard=pods=9")?;
    hub.admin.wlctl("create role reader --verb=get --resource=configmaps")?;
    let only = |name: &str| format!("resources: [{{kind: '*'}}], clusters: {{names: [{name}]}}");
    hub.admin.apply(&policy("all", &only("east")))?;
    east.admin.until("quota/budget", ".spec.hard.pods", "9")?;
    east.admin.until("role/reader", ".kind", "Role")?;

    let lift = "overrides: [{kind: ResourceQuota, clusters: {names: [east]}, patch: [{op: remove, path: /spec/hard}]}]";
    hub.admin.apply(&policy("all", &format!("{}, {lift}", only("east"))))?;
    hub.admin.until_contains("placement/resourcequota-budget", MESSAGES, "lacks the annotation")?;
    let tighten = |pods: &str| {
        hub.admin.wlctl(&format!(r#"patch quota/budget -p {{"spec":{{"hard":{{"pods":"{pods}"}}}}}}"#))?;
        east.admin.until("quota/budget", ".spec.hard.pods", pods)
    };
    tighten("8")?;
    hub.admin.wlctl("delete placementpolicy all")?;
    hub.admin.until_event("reader", "the copy stays")?;
    tighten("7")?;

    hub.admin.wlctl("annotate quota/budget federation.windlass.dev/mandatory-limit=true")?;
    hub.admin.until_contains("placement/resourcequota-budget", MESSAGES, "has not counted")?;
    hub.admin.apply(&policy("web", &only("west").replace('*', "Deployment")))?;
    hub.admin.apply(&deployment("web", 1, ""))?;
    hub.admin.until_contains("placement/deployment-web", MESSAGES, "--grant resourcequotas")?;
    hub.federation(&format!("join west {} {grant}", west.flag()))?;
    hub.admin.until_contains("placement/deployment-web", MESSAGES, "has not counted")?;
    assert_eq!(west.admin.field("deployments,roles", ".items[*].kind")?, "");
    west.admin.wlctl(count)?;
    west.admin.until("deployment/web", ".spec.replicas", "1")?;

    hub.admin.wlctl("create rolebinding tenant --clusterrole=admin --user=tenant")?;
    eventually("the tenant's role", || hub.admin.wlctl("annotate role/reader a=b --as=tenant"))?;
    let opt_in = format!("annotate role/reader {ALLOW_OVERRIDES}");
    until_rejected(&hub.admin, &format!("{opt_in} --as=tenant"), "", "may escalate roles")?;
    east.admin.wlctl("create rolebinding app --clusterrole=cluster-admin --serviceaccount=shop:app")?;
    for object in ["quota/budget", "rolebinding/windlass:federation:namespace"] {
        let words = format!("delete {object} --as=system:serviceaccount:shop:app");
        until_rejected(&east.admin, &words, "", "own ServiceAccounts")?;
    }

    hub.admin.wlctl(&opt_in)?;
    hub.admin.wlctl("annotate quota/budget federation.windlass.dev/hub-only=true")?;
    east.admin.until_gone("role/reader")?;
    [east, west].iter().try_for_each(|member| member.admin.until_gone("quota/budget"))
}

#[test]
fn other_quotas_go_only_where_policies_send_them_and_hold_nothing_back() -> Result<()> {
    let (hub, [east, west]) = Hub::with(["east", "west"])?;
    hub.federation(&format!("join east {} --grant=resourcequotas", east.flag()))?;
    hub.admin.wlctl("create quota unselected --hard=pods=1")?;
    for (name, summary) in [("east", "east"), ("west", "west=Failed")] {
        hub.admin.wlctl(&format!("create quota {name} --hard=pods=9"))?;
        let spec =
            format!("resources: [{{kind: ResourceQuota, name: {name}}}], clusters: {{names: [{name}]}}");
        hub.admin.apply(&policy(name, &spec))?;
        hub.admin.until(&format!("placement/resourcequota-{name}"), ".status.summary", summary)?;
    }
    hub.admin.apply(&policy("web", "resources: [{kind: Deployment}]"))?;
    hub.admin.apply(&deployment("web", 1, ""))?;
    west.admin.until("deployment/web", ".spec.replicas", "1")?;
    east.admin.until("deployments,quota", ".items[*].metadata.name", "web east")?;

    hub.admin.wlctl("delete placementpolicy east")?;
    hub.admin.until_contains("placement/resourcequota-east", MESSAGES, "the copy stays")?;
    east.admin.wlctl("delete quota/east")?;
    hub.admin.until_gone("placement/resourcequota-east")
}

#[test]
fn a_rejected_secret_is_not_quoted() -> Result<()> {
    const MARKER: &str = "TUFSS0VSIQ";
    let (hub, [_east]) = Hub::with(["east"])?;
    for (name, operation, expected) in [
        ("label", "op: copy, from: /data/key, path: /metadata/labels/a", "metadata.labels"),
        ("type", "op: copy, from: /data/key, path: /immutable", "withheld"),
        ("test", "op: test, path: /data/key, value: other", "spec.overrides[0].patch"),
    ] {
        let overrides = format!("overrides: [{{clusters: {{names: [east]}}, patch: [{{{operation}}}]}}]");
        hub.admin
            .apply(&policy(name, &format!("resources: [{{kind: Secret, name: {name}}}], {overrides}")))?;
        hub.admin.apply(&format!(
            "{{apiVersion: v1, kind: Secret, metadata: {{name: {name}}}, data: {{key: {MARKER}==}}}}"
        ))?;
        hub.admin.until_event(name, expected)?;
    }
    let reported = hub.admin.wlctl("get placements,events,members -o json")? + &hub.cluster.log();
    assert!(!reported.contains(MARKER) && !reported.contains(&hub.token("east")?), "{reported}");
    Ok(())
}
