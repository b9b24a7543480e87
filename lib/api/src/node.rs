//! Matches pods to nodes by node selector, node affinity and tolerations (upstream's `nodeaffinity` helpers).

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{NodeSelectorRequirement, NodeSelectorTerm, PodSpec, Taint, Toleration};

/// Whether the pod's node selector and required node affinity admit a node of that name and with those labels.
pub fn admits(spec: &PodSpec, name: &str, labels: &BTreeMap<String, String>) -> bool {
    let affinity = spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
    let required =
        affinity.and_then(|node| node.required_during_scheduling_ignored_during_execution.as_ref());
    let mut selector = spec.node_selector.iter().flatten();
    selector.all(|(key, value)| labels.get(key) == Some(value))
        && required.is_none_or(|required| {
            required.node_selector_terms.iter().any(|term| selects(term, name, labels))
        })
}

/// Whether a node selector term selects the node. An empty term selects none.
pub fn selects(term: &NodeSelectorTerm, name: &str, labels: &BTreeMap<String, String>) -> bool {
    let by_label = term.match_expressions.as_deref().unwrap_or_default();
    let by_field = term.match_fields.as_deref().unwrap_or_default();
    (!by_label.is_empty() || !by_field.is_empty())
        && by_label.iter().all(|required| is_met(required, labels.get(&required.key).map(String::as_str)))
        && by_field.iter().all(|required| required.key == "metadata.name" && is_met(required, Some(name)))
}

fn is_met(required: &NodeSelectorRequirement, found: Option<&str>) -> bool {
    let values = required.values.as_deref().unwrap_or_default();
    let is_listed = found.is_some_and(|found| values.iter().any(|value| value == found));
    let number = |text: &str| text.parse::<i64>().ok();
    let compared = found.and_then(number).zip(values.first().and_then(|value| number(value)));
    match required.operator.as_str() {
        "In" => is_listed,
        "NotIn" => !is_listed,
        "Exists" => found.is_some(),
        "DoesNotExist" => found.is_none(),
        "Gt" => compared.is_some_and(|(found, bound)| found > bound),
        "Lt" => compared.is_some_and(|(found, bound)| found < bound),
        _ => false,
    }
}

/// Whether a toleration tolerates a taint.
pub fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let fits = |required: &Option<String>, has: &str| {
        required.as_deref().is_none_or(|required| required.is_empty() || required == has)
    };
    let value = toleration.value.as_deref().unwrap_or_default();
    fits(&toleration.effect, &taint.effect)
        && fits(&toleration.key, &taint.key)
        && match toleration.operator.as_deref() {
            Some("Exists") => true,
            None | Some("" | "Equal") => value == taint.value.as_deref().unwrap_or_default(),
            Some(_) => false,
        }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn selectors_and_affinity_must_both_admit_the_node() {
        let labels =
            BTreeMap::from([("disk".to_owned(), "ssd".to_owned()), ("cores".to_owned(), "16".to_owned())]);
        for (operator, key, values, expected) in [
            ("In", "disk", vec!["hdd", "ssd"], true),
            ("NotIn", "disk", vec!["ssd"], false),
            ("NotIn", "gpu", vec!["yes"], true),
            ("Exists", "gpu", vec![], false),
            ("DoesNotExist", "gpu", vec![], true),
            ("Gt", "cores", vec!["8"], true),
            ("Lt", "cores", vec!["8"], false),
        ] {
            let term = json!({"matchExpressions": [{"key": key, "operator": operator, "values": values}]});
            let required =
                json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [{}, term]}});
            let spec = json!({"containers": [], "nodeSelector": {"disk": "ssd"}, "affinity": {"nodeAffinity": required}});
            let spec: PodSpec = crate::decode::from_value(&spec).unwrap();
            assert_eq!(admits(&spec, "n1", &labels), expected, "{key} {operator}");
            assert!(!admits(&spec, "n1", &BTreeMap::new()));
        }
    }

    #[test]
    fn tolerations_match_as_documented() {
        let taint = json!({"key": "disk", "value": "ssd", "effect": "NoSchedule"});
        let taint = crate::decode::from_value(&taint).unwrap();
        for (toleration, expected) in [
            (json!({"operator": "Exists"}), true),
            (json!({"key": "disk", "operator": "Exists"}), true),
            (json!({"key": "disk", "operator": "Equal", "value": "ssd", "effect": "NoSchedule"}), true),
            (json!({"key": "disk", "value": "ssd"}), true),
            (json!({"key": "disk", "value": "hdd"}), false),
            (json!({"key": "disk", "operator": "Exists", "effect": "NoExecute"}), false),
            (json!({"key": "cpu", "operator": "Exists"}), false),
        ] {
            let parsed = crate::decode::from_value(&toleration).unwrap();
            assert_eq!(tolerates(&parsed, &taint), expected, "{toleration}");
        }
    }
}
