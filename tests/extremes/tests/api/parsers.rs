//! The cost of the parsers, patches and tree walkers of `api` is linear in their input.

use api::apply::{self, Manager};
use api::decode::{self, FieldValidation};
use api::jsonpath::Template;
use api::selector::Labels;
use api::{Schema, patch, protobuf, yaml};
use extremes::{assert_linear, measure};
use serde_json::{Value, json};

const SIZE: usize = 300;
const MIB: u64 = 1 << 20;

fn pod_schema() -> Schema {
    api::schema::named("core.v1", "Pod").expect("the table has Pod")
}

fn manager(name: &str) -> Manager<'_> {
    Manager { name, api_version: "v1", subresource: "", time: "2026-01-01T00:00:00Z" }
}

fn list(range: impl Iterator<Item = usize>, item: impl Fn(String) -> Value) -> Value {
    range.map(|at| item(format!("n{at}"))).collect()
}

/// A Pod with a list that merges by key and one that merges by value.
fn pod(range: impl Iterator<Item = usize> + Clone) -> Value {
    let env = list(range.clone(), |name| json!({"name": name, "value": "1"}));
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "finalizers": list(range, Value::from)},
        "spec": {"containers": [{"name": "c", "env": env}]}})
}

#[test]
fn strategic_patches_are_linear() {
    let schema = pod_schema();
    let versions = |n: usize| (pod(0..n), pod((n / 2..n + n / 2).rev()));
    assert_linear("merging lists", SIZE, versions, |(old, new)| {
        patch::strategic(old, new, &schema).expect("the patch applies");
    });
    assert_linear("computing, ordering and deleting", SIZE, versions, |(old, new)| {
        let patch = patch::three_way(old, new, old, Some(&schema));
        assert_eq!(patch::strategic(old, &patch, &schema).as_ref(), Ok(new));
    });
    let retaining = |n: usize| {
        let labels: Value = (0..n).map(|at| (format!("n{at}"), json!(""))).collect();
        let patch = json!({"metadata": {"labels": {"$retainKeys": list(0..n, Value::from)}}});
        (json!({"metadata": {"labels": labels}}), patch)
    };
    assert_linear("retaining keys", SIZE, retaining, |(old, patch)| {
        assert_eq!(patch::strategic(old, patch, &schema).as_ref(), Ok(old));
    });
}

#[test]
fn merging_does_not_copy_an_object_at_each_level() {
    let nested = |n: usize| (0..n).fold(json!(1), |inner, _| json!({"a": inner, "b": vec![json!("x"); 50]}));
    let schema = Schema::custom(&json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true}));
    assert_linear("a merge patch", 10, nested, |object| drop(patch::merge(object, object)));
    assert_linear("an apply", 10, nested, |object| {
        apply::apply(&schema, Some(object), object, &manager("m"), true).expect("it applies");
    });
}

#[test]
fn server_side_apply_is_linear() {
    let schema = pod_schema();
    let versions = |n: usize| {
        let live = apply::apply(&schema, None, &pod(0..n), &manager("m"), false).expect("it applies");
        (live, pod((n / 2..n + n / 2).rev()))
    };
    assert_linear("long lists", SIZE, versions, |(live, config)| {
        apply::apply(&schema, Some(live), config, &manager("m"), false).expect("it applies");
    });
    for operation in ["Apply", "Update"] {
        let managed = |n: usize| {
            let mut old = pod(0..n);
            old["metadata"]["managedFields"] = list(0..n, |name| {
                let fields = json!({"f:metadata": {"f:finalizers": {"v:\"other\"": {}}}, "f:spec": {"f:replicas": {}}});
                json!({"manager": name, "operation": operation, "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": fields})
            });
            (old, pod(n..2 * n))
        };
        assert_linear("many managers", SIZE, managed, |(old, new)| {
            apply::track_update(&schema, Some(old), &mut new.clone(), &manager("m"));
            let scale = json!({"metadata": {"managedFields": apply::scale_owners(old, "/spec/replicas", &apply::SingleVersion)}});
            apply::workload_owners(old, &scale, "v1", "/spec/replicas", &apply::SingleVersion);
        });
    }
}

#[test]
fn a_long_key_is_not_repeated_for_each_value_below_it() {
    let schema = Schema::custom(&json!({"type": "object", "additionalProperties": true,
        "properties": {"spec": {"type": "object", "additionalProperties": {"type": "object", "additionalProperties": {"type": "string"}}}}}));
    let object = |n: usize| {
        let entries: Value = (0..n).map(|at| (format!("n{at}"), json!(""))).collect();
        json!({"spec": {"k".repeat(100 * n): entries}})
    };
    assert_linear("checking a configuration", SIZE, object, |object| assert!(apply::fits(&schema, object)));
    let body = |n: usize| format!(r#"{{"{}":{{{}"a":1}}}}"#, "k".repeat(100 * n), r#""a":1,"#.repeat(n));
    assert_linear("reporting duplicates", 1000, body, |body| drop(decode::document(body.as_bytes())));
}

#[test]
fn every_encoding_is_linear() {
    let schema = pod_schema();
    assert_linear(
        "JSON, YAML and protobuf",
        SIZE,
        |n| pod(0..n),
        |object| {
            let mode = FieldValidation::Strict;
            let decoded =
                decode::json(object.to_string().as_bytes(), &schema, mode).expect("it is JSON").object;
            assert_eq!(
                decode::yaml(yaml::print(object).as_bytes(), &schema, mode).expect("it is YAML").object,
                decoded
            );
            let encoded = protobuf::encode(&decoded, &schema);
            protobuf::decode(protobuf::open(&encoded).expect("it has an envelope").raw, &schema)
                .expect("it decodes");
        },
    );
}

#[test]
fn small_bodies_take_little_memory() {
    let schema = pod_schema();
    let containers = format!(r#"{{"spec":{{"containers":[{}{{}}]}}}}"#, "{},".repeat(293_000));
    let cost =
        measure(|| assert!(decode::json(containers.as_bytes(), &schema, FieldValidation::Warn).is_err()));
    assert!(cost.peak_bytes < 50 * MIB, "{cost:?}");
    let aliases = format!("a: &a {}\nb: [{}*a]\n", "x".repeat(100_000), "*a,".repeat(4000));
    let cost = measure(|| assert!(yaml::read(aliases.as_bytes()).is_err()));
    assert!(cost.peak_bytes < 10 * MIB, "{cost:?}");
}

#[test]
fn selectors_and_paths_are_linear() {
    let selector =
        |n: usize| (0..n).map(|at| format!("!a{at},b notin (n{at})")).collect::<Vec<_>>().join(",");
    assert_linear(
        "a long selector and many objects",
        SIZE,
        |n| (selector(n), n),
        |(text, n)| {
            let (labels, object) =
                (Labels::parse(text).expect("it parses"), json!({"metadata": {"labels": {"b": "x"}}}));
            assert!((0..*n).all(|_| labels.matches_object(&object)));
        },
    );
    let path = Template::parse(".items[?($.items[*].a)].a").expect("it parses");
    let items = |n: usize| json!({"items": vec![json!({"a": 1}); n]});
    assert_linear("a filter that reads the whole list", SIZE, items, |object| {
        assert!(path.values(object).is_err())
    });
    let digits = |n: usize| format!("0.{}e{n}", "7".repeat(n));
    assert_linear("a long quantity", 10_000, digits, |text| drop(api::quantity::canonical(text)));
}
