//! Unknown fields through decoding, a controller's changes, and encoding.

use k8s_openapi::api::core::v1::{Pod, Volume};
use serde_json::{Value, json};

use super::{encode, fingerprint};
use crate::tests::fixtures::read;

fn written(pod: &Pod) -> Value {
    serde_json::from_slice(&encode(pod).unwrap()).unwrap()
}

#[test]
fn an_ordinary_object_keeps_no_json_and_is_not_parsed_twice() {
    let annotations = json!({"a": "{\"later\": 1}", "b": "\\"});
    let metadata = json!({"name": "p", "creationTimestamp": null, "annotations": annotations});
    let stored = json!({"kind": "Pod", "apiVersion": "v1", "metadata": metadata});

    let pod: Pod = read(&stored);
    assert_eq!(pod.metadata.self_link, None);
    assert_eq!(fingerprint(format!("{stored:#}").as_bytes()), fingerprint(&encode(&pod).unwrap()));
}

#[test]
fn unknown_fields_follow_their_parents_through_a_change() {
    let containers = json!([{"name": "a", "later": 0}, {"name": "b", "image": "b:1", "later": {}}]);
    let tolerations =
        json!([{"key": "gone", "later": 1}, {"key": "k", "later": 2}, {"key": "k", "later": 3}]);
    let mut pod: Pod = read(&json!({
        "metadata": {"name": "p", "later": true},
        "spec": {"containers": containers, "tolerations": tolerations, "affinity": {"later": 1}},
    }));

    let spec = pod.spec.as_mut().unwrap();
    spec.containers.reverse();
    spec.containers[0].image = Some("b:2".to_owned());
    spec.tolerations.as_mut().unwrap().remove(0);
    spec.affinity = None;

    let written = written(&pod);
    assert_eq!(written["metadata"], json!({"name": "p", "later": true}));
    assert_eq!(
        written["spec"],
        json!({
            "containers": [{"name": "b", "image": "b:2", "later": {}}, {"name": "a", "later": 0}],
            "tolerations": [{"key": "k", "later": 2}, {"key": "k", "later": 3}],
        })
    );
}

#[test]
fn a_replaced_volume_loses_its_unknown_source() {
    let volumes = json!([{"name": "a", "laterSource": {}}, {"name": "b", "laterSource": {}}]);
    let mut pod: Pod = read(&json!({"spec": {"containers": [], "volumes": volumes}}));
    pod.spec.as_mut().unwrap().volumes.as_mut().unwrap()[0] =
        Volume { name: "a".to_owned(), empty_dir: Some(Default::default()), ..Default::default() };

    let expected = json!([{"name": "a", "emptyDir": {}}, {"name": "b", "laterSource": {}}]);
    assert_eq!(written(&pod)["spec"]["volumes"], expected);
}

#[test]
fn a_stored_self_link_is_not_taken_for_unknown_fields() {
    let pod: Pod = read(&json!({"metadata": {"name": "p", "selfLink": r#"{"forged": 1}"#}}));
    assert_eq!(written(&pod), json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}}));
}
