//! A pod's QoS class (upstream's `ComputePodQOS`), which orders evictions and OOM kills.

use release::Gate;
use serde_json::Value;

use crate::json::JsonExt;
use crate::quantity::Quantity;

const COUNTED: [&str; 2] = ["cpu", "memory"];

/// `Guaranteed` if every container has limits of CPU and memory that equal its requests, `BestEffort`
/// if none asks for any, else `Burstable`. What the pod itself declares counts instead (KEP-2837).
pub(crate) fn class(spec: &Value) -> &'static str {
    let own = &spec["resources"];
    let has_own = match Gate::PodLevelResourcesFixKubeletQOSClass.is_enabled() {
        true => ["requests", "limits"].iter().any(|side| own[side].members().next().is_some()),
        false => own.is_object(),
    };
    let resources: Vec<_> = if has_own {
        vec![own]
    } else {
        let lists = ["initContainers", "containers"];
        lists
            .iter()
            .filter_map(|list| spec[*list].as_array())
            .flatten()
            .map(|container| &container["resources"])
            .collect()
    };
    let amount = |resources: &Value, side: &str, name: &str| {
        let text = resources[side][name].as_str();
        text.and_then(|text| Quantity::parse(text).ok()).filter(|amount| *amount > Quantity::default())
    };
    let mut sums = [[Quantity::default(); 2]; 2];
    let mut all_limited = true;
    for resources in &resources {
        for (index, name) in COUNTED.into_iter().enumerate() {
            let limit = amount(resources, "limits", name);
            all_limited &= limit.is_some();
            sums[0][index] = sums[0][index] + amount(resources, "requests", name).unwrap_or_default();
            sums[1][index] = sums[1][index] + limit.unwrap_or_default();
        }
    }
    let [requests, limits] = sums;
    match (requests, limits) {
        _ if requests.iter().chain(&limits).all(|sum| sum.is_zero()) => "BestEffort",
        _ if all_limited && requests == limits => "Guaranteed",
        _ => "Burstable",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn classes_follow_requests_and_limits() {
        let both = json!({"cpu": "1", "memory": "1Gi"});
        let cases = [
            (json!([{}]), "BestEffort"),
            (json!([{"requests": {"cpu": "0"}}]), "BestEffort"),
            (json!([{"requests": both, "limits": both}]), "Guaranteed"),
            (json!([{"requests": both, "limits": both}, {}]), "Burstable"),
            (json!([{"requests": {"cpu": "500m", "memory": "1Gi"}, "limits": both}]), "Burstable"),
            (json!([{"requests": {"cpu": "1"}}]), "Burstable"),
        ];
        for (resources, expected) in cases {
            let containers: Vec<_> =
                resources.as_array().unwrap().iter().map(|it| json!({"resources": it})).collect();
            assert_eq!(class(&json!({"containers": containers})), expected, "{resources}");
        }
    }
}
