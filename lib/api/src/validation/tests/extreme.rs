//! Objects past the limits, and boundary values.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::validation::{custom, validate};
use crate::{FieldError, Resource, Schema, defaults, resource};

fn resource(kind: &str) -> &'static Resource {
    resource::builtin().iter().find(|resource| resource.kind == kind).unwrap()
}

/// An object with a name and its defaults.
fn object(kind: &str, mut fields: Value) -> Value {
    fields["apiVersion"] = resource(kind).api_version().into();
    fields["kind"] = kind.into();
    fields["metadata"]["resourceVersion"] = "1".into();
    if fields["metadata"]["name"].is_null() {
        fields["metadata"]["name"] = "a".into();
    }
    defaults::apply(resource(kind), &mut fields);
    fields
}

fn messages(errors: Vec<FieldError>) -> Vec<String> {
    errors.iter().map(ToString::to_string).collect()
}

fn errors(new: &Value, old: Option<&Value>) -> Vec<String> {
    messages(validate(resource(new["kind"].as_str().unwrap()), "", new, old))
}

fn list(count: usize, item: impl Fn(usize) -> Value) -> Value {
    (0..count).map(item).collect()
}

fn crd(spec: Value) -> Value {
    let schema = json!({"type": "object", "properties": {"spec": spec}});
    let version =
        json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    let names = json!({"plural": "things", "kind": "Thing"});
    let spec = json!({"group": "example.com", "scope": "Cluster", "names": names, "versions": [version]});
    object("CustomResourceDefinition", json!({"metadata": {"name": "things.example.com"}, "spec": spec}))
}

/// The errors of a custom resource with this schema of its spec, after defaulting.
fn custom_errors(schema: &Value, spec: Value, is_update: bool) -> Vec<String> {
    let schema = Arc::new(Schema::custom(&json!({"type": "object", "properties": {"spec": schema}})));
    let things =
        Resource { kind: "Thing".into(), schema, strategy: &resource::CUSTOM, ..resource("Pod").clone() };
    let mut old = json!({"metadata": {"name": "a", "resourceVersion": "1"}, "spec": spec});
    defaults::apply(&things, &mut old);
    let mut new = old.clone();
    new["metadata"]["labels"] = json!({"a": "b"});
    let old = is_update.then_some(&old);
    let mut errors = validate(&things, "", &new, old);
    errors.extend(custom::check(&things, "", &new, old, &mut drop));
    messages(errors)
}

#[test]
fn errors_are_bounded_in_number_and_bytes() {
    let found = errors(&object("Pod", json!({"spec": {"containers": vec![json!({}); 2000]}})), None);
    assert_eq!(found.len(), 1001);
    assert_eq!(found[1000], "spec.containers[500].name: Too many: this and further errors were omitted");
    // Each error shows the whole list.
    let owner =
        json!({"apiVersion": "v1", "kind": "Pod", "name": "é".repeat(100), "uid": "u", "controller": true});
    let found = errors(&object("Secret", json!({"metadata": {"ownerReferences": vec![owner; 2000]}})), None);
    assert!(found[0].contains("... (truncated): Only one reference"));
    assert!(found.iter().map(String::len).sum::<usize>() < 1200 * 1024);
}

#[test]
fn an_oversized_object_gets_no_defaults_and_one_error() {
    let pod = object("Pod", json!({"spec": {"containers": vec![json!({}); 60_000]}}));
    assert_eq!(pod["spec"]["containers"][0], json!({}));
    assert_eq!(
        errors(&pod, None),
        ["spec.containers: Too many: 60001: must have at most 50000 nested objects"]
    );
    // A status that is discarded does not keep the spec from its defaults.
    let pod = object("Pod", json!({"spec": {}, "status": {"conditions": vec![json!({}); 60_000]}}));
    assert_eq!(pod["spec"]["restartPolicy"], "Always");
}

#[test]
fn limits_ratchet() {
    let service = |addresses: usize| {
        let ports = list(64, |i| json!({"name": format!("p{i}"), "port": i + 1}));
        let addresses = list(addresses, |i| format!("192.0.2.{i}").into());
        object("Service", json!({"spec": {"ports": ports, "externalIPs": addresses}}))
    };
    let past = ["spec.externalIPs: Too many: 4480: must have at most 4096 pairs of external IP and port"];
    assert_eq!(errors(&service(64), None), [""; 0]);
    assert_eq!(errors(&service(70), None), past);
    assert_eq!(errors(&service(70), Some(&service(69))), past);
    assert_eq!(errors(&service(70), Some(&service(70))), [""; 0]);
    assert_eq!(errors(&service(70), Some(&service(80))), [""; 0]);
}

#[test]
fn each_limit_names_its_field() {
    let ports = list(200, |i| json!({"name": format!("p{i}"), "port": i + 1}));
    let blocks = vec![json!({"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.0.0.0/9"]}}); 50];
    let request =
        json!({"exactly": {"selectors": vec![json!({"cel": {"expression": " ".repeat(10_000)}}); 27]}});
    let versions = |versions: Value| json!({"versions": versions});
    let schema = |schema: Value| versions(json!([{"schema": {"openAPIV3Schema": {"items": schema}}}]));
    let scale = json!({"scale": {"specReplicasPath": ".a".repeat(101)}});
    const CRD: &str = "CustomResourceDefinition";
    for (kind, spec, expected) in [
        (
            "Pod",
            json!({"ephemeralContainers": vec![json!({}); 1001]}),
            "spec.ephemeralContainers: Too many: 1001",
        ),
        (
            "Pod",
            json!({"topologySpreadConstraints": [{"matchLabelKeys": vec!["a"; 10_001]}]}),
            "spec: Too many: 10001",
        ),
        (
            "Service",
            json!({"ports": ports, "loadBalancerSourceRanges": vec!["10.0.0.0/8"; 100]}),
            "spec.loadBalancerSourceRanges: Too many: 20000",
        ),
        ("NetworkPolicy", json!({"egress": [{"ports": ports, "to": blocks}]}), "spec: Too many: 20000"),
        (
            "ResourceClaim",
            json!({"devices": {"requests": [request]}}),
            "spec.devices.requests: Too many: 270000",
        ),
        (CRD, versions(json!(vec![json!({}); 129])), "spec.versions: Too many: 129"),
        (
            CRD,
            versions(json!([{"additionalPrinterColumns": vec![json!({}); 130]}])),
            "spec.versions: Too many: 130",
        ),
        (CRD, versions(json!([{"subresources": scale}])), "spec.versions: Too many: 101"),
        (CRD, schema(json!({"x-kubernetes-list-map-keys": vec!["a"; 33]})), "spec.versions: Too many: 33"),
        (
            CRD,
            schema(json!({"allOf": vec![json!({"pattern": r"\w{100}"}); 400]})),
            "spec.versions: Too many: 2",
        ),
    ] {
        let found = errors(&object(kind, json!({"spec": spec})), None);
        assert!(found.len() == 1 && found[0].starts_with(expected), "{expected}: {:?}", found.first());
    }
}

#[test]
fn warnings_are_bounded_and_in_order() {
    let warnings =
        |spec: Value| (resource("Pod").strategy.warnings)(&object("Pod", json!({"spec": spec})), None);
    let volume = |paths: &[&str]| {
        let items = list(paths.len(), |i| json!({"key": "k", "path": paths[i]}));
        warnings(json!({"volumes": [{"name": "v", "configMap": {"name": "c", "items": items}}]}))
    };
    let pairs = [r#""a" with "a/b""#, r#""a/b" with "a/b""#, r#""a/b" with "a""#];
    let expected = pairs.map(|pair| format!(r#"volume "v" (ConfigMap "c"): overlapping paths: {pair}"#));
    assert_eq!(volume(&["a/b", "a-b", "a", "a/b/"]), expected);
    let ports = warnings(json!({"containers": [{"ports": vec![json!({"containerPort": 80}); 2000]}]}));
    for found in [volume(&["a"; 2000]), ports] {
        assert_eq!((found.len(), found[256].as_str()), (257, "further warnings were omitted"));
    }
}

#[test]
fn defaults_of_a_custom_resource_are_bounded() {
    let item =
        json!({"type": "object", "properties": {"a": {"type": "string", "default": "x".repeat(100_000)}}});
    let found =
        custom_errors(&json!({"type": "array", "items": item}), json!(vec![json!({}); 50_000]), false);
    assert!(found.len() == 1 && found[0].ends_with("at most 4194304 bytes, defaults included"), "{found:?}");
    // Each default holds ten objects that get the next.
    let doubling = (0..20).fold(json!({"type": "string"}), |inner, _| {
        json!({"type": "array", "default": vec![json!({}); 10], "items": {"type": "object", "properties": {"a": inner}}})
    });
    let found = custom_errors(&doubling, json!([{}]), false);
    assert!(
        found.len() == 1 && found[0].ends_with("at most 200000 nested objects, defaults included"),
        "{found:?}"
    );
}

#[test]
fn checking_a_custom_resource_is_bounded() {
    let schema = json!({"type": "string", "allOf": vec![json!({"minLength": 1}); 1000]});
    let text = json!("a".repeat(1_000_000));
    let expected = ["<nil>: Too many: checking it against the schema takes more than 5000000 steps"];
    assert_eq!(custom_errors(&schema, text.clone(), false), expected);
    assert_eq!(custom_errors(&schema, text, true), [""; 0]);
    let required = list(1000, |i| format!("f{i}").into());
    let schema = json!({"type": "array", "items": {"type": "object", "required": required}});
    assert_eq!(custom_errors(&schema, json!(vec![json!({}); 10_000]), false).len(), 1001);
}

#[test]
fn deep_schemas_fit_the_stack() {
    let rules = json!([{"rule": "self.size() < 5"}]);
    let lists = (0..115).fold(
        json!({"type": "string", "x-kubernetes-validations": rules}),
        |items, _| json!({"type": "array", "maxItems": 1, "items": items}),
    );
    assert_eq!(errors(&crd(lists.clone()), None), [""; 0]);
    let value = (0..115).fold(json!("too long"), |item, _| json!([item]));
    assert_eq!(custom_errors(&lists, value, false).len(), 1);
    let mut choices = (0..55).fold(json!({"minLength": 5}), |inner, _| json!({"anyOf": [inner]}));
    choices["type"] = "string".into();
    assert_eq!(errors(&crd(choices.clone()), None), [""; 0]);
    assert_eq!(custom_errors(&choices, json!("a"), false).len(), 56);
}

#[test]
fn boundary_values_do_not_panic() {
    let iscsi =
        json!({"name": "v", "iscsi": {"iqn": format!("euié{}", "0".repeat(15)), "targetPortal": "a"}});
    let found = errors(&object("Pod", json!({"spec": {"volumes": [iscsi]}})), None);
    assert!(found[0].starts_with("spec.volumes[0].iscsi.iqn: Invalid value"), "{found:?}");
    assert_eq!(custom_errors(&json!({"format": "isbn10"}), json!("x".repeat(100_000)), false).len(), 1);
    let policy = json!({"default": "9E", "validRange": {"min": "-9E", "step": "1"}});
    let device = json!({"name": "d", "allowMultipleAllocations": true, "capacity": {"a": {"value": "9E", "requestPolicy": policy}}});
    let found = errors(&object("ResourceSlice", json!({"spec": {"devices": [device]}})), None);
    assert!(found.iter().all(|error| !error.contains("requestPolicy")), "{found:?}");

    let count = json!({"annotations": {"deprecated.daemonset.template.generation": i64::MAX.to_string()}});
    let old = object("DaemonSet", json!({"metadata": count, "spec": {"template": {}}}));
    let mut new = object("DaemonSet", json!({"spec": {"template": {"spec": {}}}}));
    (resource("DaemonSet").strategy.prepare)("", &mut new, Some(&old));
    assert_eq!(new["metadata"]["annotations"], count["annotations"]);
}

#[test]
fn the_first_index_in_both_sets_is_named() {
    let job = |status: Value| {
        let spec = json!({"completions": 100, "completionMode": "Indexed", "backoffLimitPerIndex": 1});
        object("Job", json!({"spec": spec, "status": status}))
    };
    let new = job(json!({"completedIndexes": "1,3-5,9-20,30", "failedIndexes": "0,2,6-8,15-40"}));
    let found = messages(validate(resource("Job"), "status", &new, Some(&job(json!({})))));
    assert!(found.len() == 1 && found[0].ends_with("overlap at index: 15"), "{found:?}");
}

#[test]
fn endpoints_are_counted_in_their_cell() {
    let subset = json!({"addresses": vec![json!({"ip": "10.0.0.1"}); 20_000], "ports": vec![json!({"port": 1}); 20_000]});
    let row = crate::printing::row(resource("Endpoints"), &json!({"subsets": [subset]}), Some(0));
    assert_eq!(row["cells"][1], "10.0.0.1:1,10.0.0.1:1,10.0.0.1:1 + 399999997 more...");
}

#[test]
fn the_last_day_of_the_year_9999_is_a_time() {
    let last = "9999-12-31T23:59:59Z";
    let rules = json!([{"rule": "self > timestamp('2020-01-01T00:00:00Z')"}]);
    for (format, text) in [("date-time", last), ("date", &last[..10])] {
        let schema = json!({"type": "string", "format": format, "x-kubernetes-validations": rules});
        assert_eq!(custom_errors(&schema, json!(text), false), [""; 0]);
    }
    let pod = object("Pod", json!({"spec": {"containers": []}, "status": {"startTime": last}}));
    let usage = crate::quota::usage(&Default::default(), "", "pods", &pod, jiff::Timestamp::UNIX_EPOCH);
    assert!(usage.is_some_and(|usage| usage.contains_key("pods")));
}

#[test]
fn patterns_may_repeat_unicode_classes() {
    let rules = json!([{"rule": r"self.matches(r'^[\p{Ll}\p{N}]{2,253}$')"}]);
    let schema = json!({"type": "string", "maxLength": 99, "pattern": r"^\p{L}{1,63}$", "x-kubernetes-validations": rules});
    assert_eq!(errors(&crd(schema.clone()), None), [""; 0]);
    assert_eq!(custom_errors(&schema, json!("é".repeat(63)), false), [""; 0]);
    for (text, expected) in [("é".repeat(64), "should match"), ("Éé".to_owned(), "failed rule")] {
        let found = custom_errors(&schema, json!(text), false);
        assert!(found.len() == 1 && found[0].contains(expected), "{found:?}");
    }
}

#[test]
fn costly_device_selectors_are_rejected_unless_stored() {
    let selectors = |loops: usize| {
        let expression = "device.attributes.all(x, ".repeat(loops) + "x != ''" + &")".repeat(loops);
        json!([{"cel": {"expression": expression}}])
    };
    let class = |loops| object("DeviceClass", json!({"spec": {"selectors": selectors(loops)}}));
    let expected = ["spec.selectors[0].cel.expression: Forbidden: too complex, exceeds cost limit"];
    assert_eq!(errors(&class(3), None), [""; 0]);
    assert_eq!(errors(&class(4), None), expected);
    assert_eq!(errors(&class(4), Some(&class(3))), expected);
    assert_eq!(errors(&class(4), Some(&class(4))), [""; 0]);

    let request = json!({"name": "r", "exactly": {"deviceClassName": "c", "selectors": selectors(4)}});
    let spec = json!({"spec": {"devices": {"requests": [request]}}});
    for stored in
        [object("ResourceClaim", spec.clone()), object("ResourceClaimTemplate", json!({"spec": spec}))]
    {
        let found = errors(&stored, None);
        assert!(found.len() == 1 && found[0].ends_with("exceeds cost limit"), "{found:?}");
        assert_eq!(errors(&stored, Some(&stored)), [""; 0]);
    }
}
