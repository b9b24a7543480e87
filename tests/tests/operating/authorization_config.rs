//! `--authorization-config`, and the selectors that webhooks get.

use anyhow::Result;
use serde_json::{Value, json};
use windlass_tests::lab::eventually;
use windlass_tests::server::{ApiServer, Store};

use crate::fixture::{Fixture, MAPS, NONE, assert_contains};

#[test]
fn a_webhook_has_conditions_selectors_and_a_reloaded_failure_policy() -> Result<()> {
    let fixture = Fixture::new()?;
    let (_, reviews) = fixture.webhook("webhook", |spec| match &spec["resourceAttributes"] {
        Value::Null => json!({"allowed": "malformed"}),
        on => json!({"allowed": on["labelSelector"]["requirements"][0]["values"] == json!(["alice"])}),
    })?;
    let file = |policy: &str| {
        let webhook = json!({"timeout": "30s", "subjectAccessReviewVersion": "v1", "failurePolicy": policy,
            "cacheAuthorizedRequests": false, "matchConditionSubjectAccessReviewVersion": "v1",
            "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": fixture.path("webhook")},
            "matchConditions": [{"expression": "request.user.endsWith('alice')"}]});
        json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthorizationConfiguration", "authorizers": [
            {"type": "Webhook", "name": "owners", "webhook": webhook}, {"type": "RBAC", "name": "rbac"}]})
    };
    let server =
        ApiServer::start_with(Store::Windlass, &[&fixture.flag("authorization-config", file("Deny"))?])?;
    let selected = format!("GET {MAPS}?labelSelector=owner=alice&fieldSelector=metadata.name!=a");
    for (user, status) in [("bob", 403), ("alice", 200), ("alice", 200)] {
        server.request(user, &selected, NONE, status)?;
    }
    let fields = json!({"requirements": [{"key": "metadata.name", "operator": "NotIn", "values": ["a"]}]});
    let sent = reviews.try_iter().map(|review| review["spec"]["resourceAttributes"]["fieldSelector"].clone());
    assert_eq!(sent.collect::<Value>(), json!([fields, fields]));
    server.request("alice", &format!("GET {MAPS}"), NONE, 403)?;
    // A get does not apply the selector, so the webhook must not see it.
    server.request("alice", &format!("GET {MAPS}/a?labelSelector=owner=alice"), NONE, 403)?;

    let review = |field: &str, attributes: Value| {
        let review = json!({"spec": {"user": "alice", field: attributes}});
        server.request("admin", "POST /apis/authorization.k8s.io/v1/subjectaccessreviews", &review, 201)
    };
    let list = json!({"verb": "list", "resource": "pods", "labelSelector": {"rawSelector": "owner=alice"}});
    assert_eq!(review("resourceAttributes", list)?["status"]["allowed"], true);
    let failed = review("nonResourceAttributes", json!({"verb": "get", "path": "/api"}))?;
    assert_eq!(failed["status"]["denied"], true);
    assert_contains(&failed["status"]["evaluationError"], "bool");

    check_cel_selectors(&server)?;

    // RBAC allows this.
    server.request("alice", "GET /api", NONE, 500)?;
    fixture.replace("authorization-config", &file("NoOpinion").to_string())?;
    eventually("the reload", || server.request("alice", "GET /api", NONE, 200).map(drop))
}

fn check_cel_selectors(server: &ApiServer) -> Result<()> {
    const ADMISSION: &str = "POST /apis/admissionregistration.k8s.io/v1";
    let expression = "authorizer.serviceAccount('default', 'alice').group('').resource('pods')\
        .labelSelector('owner=' + object.metadata.name).namespace('a').fieldSelector('a=b').check('list').allowed()";
    let rule =
        json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["secrets"]});
    let policy = json!({"metadata": {"name": "a"},
        "spec": {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": expression}]}});
    let binding =
        json!({"metadata": {"name": "a"}, "spec": {"policyName": "a", "validationActions": ["Deny"]}});
    server.request("admin", &format!("{ADMISSION}/validatingadmissionpolicies"), &policy, 201)?;
    server.request("admin", &format!("{ADMISSION}/validatingadmissionpolicybindings"), &binding, 201)?;
    let create = |name: &str, status| {
        let secret = json!({"metadata": {"name": name}});
        server
            .request("admin", "POST /api/v1/namespaces/default/secrets?dryRun=All", &secret, status)
            .map(drop)
    };
    eventually("the policy", || create("bob", 422))?;
    create("alice", 201)
}
